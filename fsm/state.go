package fsm

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/google/btree"

	"github.com/decree-tx/decree/fsm/txn"
)

// state holds the replicated data and the indices derived from it. It is not safe for concurrent
// use; see Machine for the locking rules.
type state struct {
	// These fields are replicated and saved in snapshots.
	cluster      txn.Cluster
	recovery     txn.Recovery
	clusterID    string
	level        Level
	policy       Retention     // zero until the first SetRetention
	index        uint64        // the last applied entry, even if it was rejected
	revision     uint64        // the last revision assigned to a participant
	participants []Participant // sorted by name; copied on write
	audits       audits
	transactions transactionTable // the transactions in memory
	stored       storedSummary    // a summary of the transactions on disk

	// These fields are derived, and are rebuilt on restore.
	unfinished int                     // the number of unfinished transactions
	damaged    *btree.BTreeG[txn.TxID] // with a heuristic branch that is not resolved; never collected
	retention  *btree.BTreeG[expiry]   // finished and undamaged, in the order in which they expire
	openAt     map[string]int          // unfinished transactions by participant; never iterated
	keyed      *btree.BTreeG[txn.TxID] // with an idempotency key, or recovered; see lastRun

	damagedBytes map[string]int // see Machine.DamagedBytes; also derived, and never iterated

	// store is this node's history store. Without one, finished transactions stay in memory.
	store historyStore
}

// degree gives the B-trees nodes of up to 63 items. Wider nodes have a cost, because the first
// write after a snapshot copies one node on each level.
const degree = 32

func newState() *state {
	return &state{
		level:        levelFirst,
		transactions: newTransactionTable(),
		damaged:      btree.NewG(degree, txn.TxID.Before),
		retention:    btree.NewG(degree, expiry.before),
		openAt:       make(map[string]int),
		damagedBytes: make(map[string]int),
		keyed:        btree.NewG(degree, txn.LessByKey),
	}
}

// put replaces prev with next and updates the indices. prev is nil for a new transaction.
func (s *state) put(prev, next *txn.Transaction) {
	if prev == nil || expires(prev) {
		// It was forgotten, is an abort that adopts branches, or has lost a commit.
		if inMemory := s.evict(next.ID); prev != nil && !inMemory {
			s.stored.remove(prev.Finished.At)
		}
	}
	if next.Recovered || next.Key() != "" && (prev == nil || expires(prev)) {
		s.keyed.ReplaceOrInsert(next.ID)
	}
	s.transactions.put(next)
	if prev != nil && !prev.State.Finished() {
		s.unfinished--
		s.countOpen(prev, -1)
	}
	if !next.State.Finished() {
		s.unfinished++
		s.countOpen(next, +1)
	}
	s.countDamagedBytes(prev, -1)
	s.countDamagedBytes(next, +1)
	if expires(next) {
		s.retention.ReplaceOrInsert(expiryOf(next))
	}
	switch {
	case next.Troubled():
		s.damaged.ReplaceOrInsert(next.ID)
	case prev != nil && prev.Troubled():
		s.damaged.Delete(next.ID)
	}
}

func (s *state) countDamagedBytes(t *txn.Transaction, sign int) {
	if t == nil || !t.State.Finished() {
		return
	}
	for i := range t.Branches {
		if b := &t.Branches[i]; len(b.Payload) > 0 {
			if s.damagedBytes[b.Participant] += sign * len(b.Payload); s.damagedBytes[b.Participant] == 0 {
				delete(s.damagedBytes, b.Participant)
			}
		}
	}
}

func (s *state) countOpen(t *txn.Transaction, by int) {
	for i := range t.Branches {
		if t.Branches[i].Resolved != txn.Undecided || t.Branches[i].Missing() {
			continue // An operator has resolved the branch, so its participant is not needed.
		}
		name := t.Branches[i].Participant
		if n := s.openAt[name] + by; n != 0 {
			s.openAt[name] = n
		} else {
			delete(s.openAt, name)
		}
	}
}

// find returns a participant's index in s.participants, or the index at which to insert it.
func (s *state) find(name string) (place int, ok bool) {
	return slices.BinarySearchFunc(s.participants, name, func(p Participant, name string) int {
		return cmp.Compare(p.Name, name)
	})
}

// putParticipant registers p. An identical registration keeps its revision, so that nodes do not
// reopen the participant. While unfinished transactions use the participant, it cannot be pointed
// at a different resource, because their prepared branches are in the old one. An operator can
// override that check with replaces.
func (s *state) putParticipant(p Participant, replaces bool) (Participant, error) {
	place, ok := s.find(p.Name)
	if ok {
		old := s.participants[place]
		if old.Driver == p.Driver && old.Identity == p.Identity && old.Mode == p.Mode && string(old.Config) == string(p.Config) {
			return old, nil
		}
		if n := s.openAt[p.Name]; n > 0 && old.Mode != p.Mode {
			return Participant{}, fmt.Errorf("%w, and the new configuration changes its mode (to %s from %s): wait until they have finished", inUse(p.Name, n), p.Mode, old.Mode)
		}
		if n := s.openAt[p.Name]; n > 0 && !replaces && old.Identity != "" && old.Identity != p.Identity {
			return Participant{}, fmt.Errorf("%w, and the new configuration points to a different resource (%q instead of %q): if the old resource is permanently lost, use the replace option", inUse(p.Name, n), p.Identity, old.Identity)
		}
		p.Paused = old.Paused
		if old.Driver == p.Driver && old.Identity == p.Identity {
			p.Lineage = old.Lineage
		} else if old.Driver == p.Driver && old.Lineage.Scope != 0 { // The new database may be a copy of the old one.
			p.Lineage = Lineage{Since: old.Lineage.Since, Scope: old.Lineage.Scope, Horizon: old.Lineage.Horizon, Refreshed: old.Lineage.Refreshed}
		}
	} else if len(s.participants) >= MaxParticipants {
		return Participant{}, ErrTooManyParticipants
	}
	if s.level.inheritsPauses() && !p.IsPaused() && (!ok || s.participants[place].Identity != p.Identity) {
		p.Paused = PauseOf(s.participants, p.Identity)
	}
	s.revision++
	p.Revision = s.revision
	participants := slices.Clone(s.participants) // Readers and snapshots share the old slice.
	if ok {
		participants[place] = p
	} else {
		participants = slices.Insert(participants, place, p)
	}
	s.participants = participants
	return p, nil
}

func (s *state) deleteParticipant(name string) error {
	place, ok := s.find(name)
	switch {
	case !ok:
		return unknownParticipant(name)
	case s.openAt[name] > 0:
		return inUse(name, s.openAt[name])
	}
	s.participants = slices.Concat(s.participants[:place], s.participants[place+1:])
	return nil
}

// registered checks that each branch's participant is registered and has the branch's mode.
func (s *state) registered(branches []txn.Branch) error {
	var missing []string
	for i := range branches {
		switch place, ok := s.find(branches[i].Participant); {
		case !ok:
			missing = append(missing, branches[i].Participant)
		case s.participants[place].Mode != branches[i].Mode:
			return ErrRegisteredAnew
		}
	}
	if len(missing) == 0 {
		return nil
	}
	return unknownParticipant(strings.Join(missing, ", "))
}
