package delivery

import (
	"cmp"
	"slices"
)

// maxLanesSearched bounds how many keys are followed to find the failing delivery that blocks another.
const maxLanesSearched = 4

// keyOrder sends the commits that share a key in the order of their decisions. Each key has a lane,
// and a commit may be sent when it is first in the lanes of all its keys. All lanes have the same
// relative order, so commits cannot wait for each other in a cycle.
type keyOrder struct {
	arrived []*entry            // have keys, but are not in their lanes yet
	lanes   map[string][]*entry // by key; the first entry of a lane has not ended
}

func (o *keyOrder) add(e *entry) {
	if len(e.Keys) > 0 {
		slices.Sort(e.Keys)
		e.Keys, o.arrived = slices.Compact(e.Keys), append(o.arrived, e)
	}
}

// isFirst reports whether no earlier commit shares a key with an entry, or can still turn out to.
func (o *keyOrder) isFirst(e *entry) bool {
	return len(e.Keys) == 0 || e.inLanes && !slices.ContainsFunc(e.Keys, func(key string) bool { return o.lanes[key][0] != e })
}

// NeedsSequence reports whether a commit with keys is waiting for Sequence.
func (s *Scheduler) NeedsSequence() bool { return len(s.order.arrived) > 0 }

// Sequence reports that the deliveries of all decisions before a log index have been added. Deliveries
// may be added in any order, so a commit with keys is blocked until Sequence has passed its index.
// Decisions in the same log entry are simultaneous, and are ordered by txid.
func (s *Scheduler) Sequence(before uint64) {
	o := &s.order
	if !slices.ContainsFunc(o.arrived, func(e *entry) bool { return e.Index < before }) {
		return
	}
	if o.lanes == nil {
		o.lanes = map[string][]*entry{}
	}
	slices.SortFunc(o.arrived, func(a, b *entry) int {
		return cmp.Or(cmp.Compare(a.Index, b.Index), slices.Compare(a.ID[:], b.ID[:]))
	})
	for len(o.arrived) > 0 && o.arrived[0].Index < before {
		e := o.arrived[0]
		if o.arrived[0], o.arrived = nil, o.arrived[1:]; e.state == ended {
			continue
		}
		for _, key := range e.Keys {
			o.lanes[key] = append(o.lanes[key], e)
		}
		e.inLanes = true
		s.recheck(e)
		if o.failingAhead(e, maxLanesSearched) != nil {
			s.stalled = append(s.stalled, e.ID)
		}
	}
}

// advanceLanes removes ended entries from the front of an entry's lanes, and rechecks the entries
// that are first now.
func (s *Scheduler) advanceLanes(done *entry) {
	var heads []*entry
	for _, key := range done.Keys {
		lane := s.order.lanes[key]
		if len(lane) == 0 || lane[0].state != ended {
			continue
		}
		for len(lane) > 0 && lane[0].state == ended {
			lane[0], lane = nil, lane[1:]
		}
		if len(lane) == 0 {
			delete(s.order.lanes, key)
		} else {
			s.order.lanes[key], heads = lane, append(heads, lane[0])
		}
	}
	for _, head := range heads {
		if s.recheck(head); head.Databases == Stalled || s.order.failingAhead(head, maxLanesSearched) != nil {
			s.stallLanes(head) // It waits for its databases, or for a failing entry in another lane.
		}
	}
}

// followers returns the commits that may be sent in one run behind an entry. They stay blocked, so
// those that the run does not commit keep their place.
func (s *Scheduler) followers(e *entry) (run []Call) {
	if len(e.Keys) != 1 || e.isAside() {
		return nil
	}
	for _, next := range s.order.lanes[e.Keys[0]][1:] {
		if len(run)+1 >= s.MaxRun || next.state == ended || len(next.Keys) > 1 || s.closedGate(next) != KeyOrder {
			break
		}
		run = append(run, Call{Delivery: &next.Delivery, entry: next})
	}
	return run
}

// failingAhead returns the failing entry that an entry waits for, directly or through other keys. It
// returns nil if there is none within depth lanes.
func (o *keyOrder) failingAhead(e *entry, depth int) *entry {
	if e == nil || depth == 0 {
		return nil
	}
	var waiting *entry
	for _, key := range e.Keys {
		switch lane := o.lanes[key]; {
		case len(lane) == 0 || lane[0] == e:
		case lane[0].retry != nil || lane[0].Databases == Stalled:
			return lane[0]
		case !o.isFirst(lane[0]):
			waiting = lane[0]
		}
	}
	return o.failingAhead(waiting, depth-1)
}

// stallLanes reports all entries that may be waiting for an entry that has failed or is stalled.
func (s *Scheduler) stallLanes(cause *entry) {
	keys, seen := slices.Clone(cause.Keys), map[string]bool{}
	for i := 0; i < len(keys); i++ {
		if seen[keys[i]] {
			continue
		}
		seen[keys[i]] = true
		for _, e := range s.order.lanes[keys[i]] {
			if s.stalled = append(s.stalled, e.ID); len(e.Keys) > 1 {
				keys = append(keys, e.Keys...)
			}
		}
	}
}
