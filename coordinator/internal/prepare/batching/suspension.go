package batching

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

// Batches run one at a time, so they can be slower than transactions that run side by side. A queue suspends them
// only if they limit the rate: they fall behind, or all clients are waiting for them.
//
// A hot row must survive a wrong suspension. Each member therefore needs a permit to run alone, and the others still
// form batches. Permits multiply only while members finish sooner than a batch of those running would have.

const (
	// Batches fall behind if a queue that is never idle spends less than this part of its time on commits. Larger
	// batches could then gain little.
	commitPart   = 4
	firstPermits = 3
	// A suspension starts with a lead that covers opening connections, and can save up enough for a short stall.
	firstLead, maxLead = 50 * time.Millisecond, 250 * time.Millisecond

	// A suspension that has kept its lead is renewed for longer, once a short batch has shown that it is still needed.
	firstLength, renewedLength = time.Second, 4 * time.Second
	// lengthFactor makes a renewal last this many times as long as a transaction, so that the batch costs little.
	lengthFactor = 50
	// The pause after a suspension that has lost its lead grows eightfold each time.
	firstPause, longestInterval = 250 * time.Millisecond, 30 * time.Second
)

// period is the evidence against a queue's batches. It starts again whenever the queue is idle.
type period struct {
	began, countedAt time.Time
	committing       time.Duration // including waits for the commits of other queues
	// Arrivals at a fixed rate reach their peak only for a moment. Workers stay there, because none is left to arrive.
	present, peak int
	atPeak        time.Duration
}

func (p *period) count(present int, now time.Time) {
	if present > p.peak {
		p.peak, p.atPeak = present, 0
	} else if p.present == p.peak && p.peak > 0 {
		p.atPeak += now.Sub(p.countedAt)
	}
	p.present, p.countedAt = present, now
}

// suspension is a queue's current or last suspension.
type suspension struct {
	began, until time.Time
	reason       string
	permits      int
	lead         time.Duration // the time that it has gained on batches
	fastest      time.Duration // of its members
	renewable    bool
	draining     bool // its members still keep batches from starting
	pause        time.Duration
}

// takePermit lets the first members wait for the running batch, with which they could deadlock.
func (q *queue) takePermit(now time.Time) bool {
	s := &q.suspension
	if s.permits == 0 || !now.Before(s.until) || q.running != nil && s.lead <= firstLead {
		return false
	}
	s.permits--
	return true
}

func (s *suspension) begin(reason string, now time.Time) {
	length := min(max(renewedLength, lengthFactor*s.fastest), longestInterval)
	if s.renewable || now.Sub(s.until) > 2*longestInterval {
		s.pause = 0
	}
	if !s.renewable || now.Sub(s.until) > renewedLength {
		length, s.permits, s.lead = firstLength, 0, 0
	}
	*s = suspension{
		began: now, until: now.Add(length), reason: reason, permits: max(s.permits, firstPermits), lead: max(s.lead/2, firstLead),
		draining: true, pause: s.pause,
	}
}

// review ends the period once it is long enough to hold several batches, and suspends those that limit the rate.
func (q *queue) review(now time.Time) {
	s, p := &q.suspension, &q.period
	elapsed := now.Sub(p.began)
	switch {
	case s.draining:
		s.draining = now.Before(s.until) || q.alone > 1 && q.awaitsAlone(now)
	case elapsed < max(q.passTime()*3/4, min(commitPart*q.cost.commit, longestWait)):
		return
	case !s.renewable && now.Sub(s.until) < s.pause:
	case p.committing < elapsed/commitPart:
		s.begin("they fall behind: their statements are slow, are rejected often or wait for locks", now)
	case p.atPeak > elapsed/2:
		s.begin("all clients were waiting for them, and may finish sooner alone", now)
	default:
		s.renewable = false
	}
	*p = period{began: now}
}

// compare judges the time that a member took alone, since the last batch that it may have waited for. Only a commit
// counts, because any other member would have failed in a batch too.
func (q *queue) compare(m *Member, committed bool, now time.Time) {
	s, took, n := &q.suspension, min(now.Sub(m.aloneAt), now.Sub(q.cost.committedAt)), time.Duration(m.beside)
	// The time of a pass can include lock waits. A member's statements take no longer than a run without those.
	work := min(q.cost.member(), took)
	if m.WaitedForLock {
		work = min(work, s.fastest)
	}
	switch gain := q.cost.commit + n*work - took; {
	case m.aloneAt.Before(s.began) || !now.Before(s.until):
	case !committed:
		s.permits = min(s.permits+1, txn.MaxMembers)
	default:
		if s.lead = min(s.lead+gain/n, maxLead); gain >= 0 {
			s.permits, s.fastest = min(s.permits+2, txn.MaxMembers), min(cmp.Or(s.fastest, took), took)
		} else {
			s.permits = s.permits/2 + 1
		}
		if s.renewable = s.lead > firstLead; s.lead < 0 {
			s.until, s.pause = now, min(max(8*s.pause, firstPause), longestInterval)
		}
	}
}

// Suspended names a set of databases whose submissions currently run alone although they allow batches.
type Suspended struct {
	Participants []string // sorted
	Reason       string   // text that follows "because"
}

// Suspended lists the queues whose batches are suspended.
func (s *Queues) Suspended(now time.Time) (all []Suspended) {
	for _, key := range slices.Sorted(maps.Keys(s.queues)) {
		if q := s.queues[key]; now.Before(q.suspension.until) {
			all = append(all, Suspended{q.names, q.suspension.reason})
		}
	}
	return all
}
