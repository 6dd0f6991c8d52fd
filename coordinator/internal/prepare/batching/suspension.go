package batching

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/drive"
	"github.com/decree-tx/decree/fsm/txn"
)

// Batches run one at a time, so they can be slower than transactions that run side by side. A queue suspends them
// if they fall behind, or if probe.go finds that their members wait for each other without need.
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
	// It can also save up the time of this many members, because the quick ones end before those that wait for locks.
	leadMembers = 32
	// During the warm-up, members may have to open connections or wake a database that was idle.
	warmUp = 500 * time.Millisecond

	// A suspension that has kept its lead is renewed for longer, once a short batch has shown that it is still needed.
	firstLength, renewedLength = time.Second, 4 * time.Second
	// lengthFactor makes a renewal last this many times as long as a transaction, so that the batch costs little.
	lengthFactor = 50
	// Renewals grow if at most one member in this many has waited for a lock, which also happens on random rows.
	rareWaits = 32
	// If more than one member in this many has waited for a lock, they may have waited for each other.
	fewWaits = 8
	// The pause after a suspension that has lost its lead grows each time.
	firstPause, longestInterval = 250 * time.Millisecond, 30 * time.Second
	// After a deadlock, passes are sequential and look slow until the lock waits end. A suspension would prolong that.
	deadlockPause = 8 * time.Second
)

// period is the evidence against a queue's batches. It starts again whenever the queue is idle.
type period struct {
	began             time.Time
	committing        time.Duration // including waits for the commits of other queues
	blocked, rejected time.Duration // in passes that had to be repeated
}

// needless is the reason for suspending batches that keep up.
const needless = "transactions were waiting for the previous batch, and may finish sooner alone"

// reason says why batches have fallen behind during a period of the given length.
func (p *period) reason(length time.Duration) string {
	switch {
	case p.blocked > length/commitPart:
		return "they fall behind: their statements wait for locks"
	case p.rejected > length/commitPart:
		return "they fall behind: their members are often rejected"
	}
	return "they fall behind: their statements are blocked or slow, or the database is slow"
}

// suspension is a queue's current or last suspension.
type suspension struct {
	began, until time.Time
	busySince    time.Time // when it began, or the queue was last idle
	waiterAt     time.Time // when it last compared a member that had waited for a lock
	reason       string
	permits      int
	lead         time.Duration // the time that it has gained on batches
	fastest      time.Duration // of its members
	member       time.Duration // the highest long-term cost of a member that it was compared with
	trend        trend         // including the suspensions that it has renewed
	renewable    bool
	members      int  // that it has compared
	waiters      int  // the members that have waited for a lock
	deadlocked   bool // it lost its lead while prepares were sequential
	announced    bool // by Next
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
	if s.waiters*rareWaits <= s.members {
		length = min(max(length, 4*s.until.Sub(s.began)), longestInterval)
	}
	if s.renewable || now.Sub(s.until) > 2*longestInterval {
		s.pause = 0
	}
	if !s.renewable {
		s.permits, s.lead, s.trend = 0, 0, trend{}
	}
	if s.trend.members == 0 { // The load is new, or has changed.
		length = firstLength
	}
	*s = suspension{
		began: now, until: now.Add(length), reason: reason, permits: max(s.permits, firstPermits), lead: max(s.lead/2, firstLead),
		busySince: now, draining: true, pause: s.pause, trend: s.trend,
	}
}

// review begins a suspension if one is due. It ends the period once that is long enough to hold several batches.
func (q *queue) review(now time.Time) {
	s, p := &q.suspension, &q.period
	elapsed := now.Sub(p.began)
	over := elapsed >= max(q.passTime()*3/4, min(commitPart*q.cost.commit, longestWait))
	switch {
	case s.draining:
		s.draining = now.Before(s.until) || q.alone > 1 && q.awaitsAlone(now)
		if q.probes.restart(s.until.Add(4 * s.pause)); s.renewable {
			q.probes.from, q.probes.pause = s.until, 0
		}
	case over && p.committing < elapsed/commitPart && !q.pausing(now):
		s.begin(p.reason(elapsed), now)
	case q.waitsNeedlessly(now):
		s.begin(needless, now)
	case !over:
		return
	default:
		s.renewable = false
	}
	*p = period{began: now}
}

// pausing reports whether a suspension has lost its lead recently, and would probably do so again.
func (q *queue) pausing(now time.Time) bool {
	s := &q.suspension
	changed := q.cost.slowerThan(s.member) || q.cost.wasteful()
	if s.deadlocked { // Passes now visit one database at a time.
		changed = q.cost.slowerThan(s.member * time.Duration(len(q.names)))
	}
	return !s.renewable && now.Sub(s.until) < s.pause && !changed
}

// waitsNeedlessly reports whether to suspend batches that keep up. If the load forms batches, one must have been
// measured since the last suspension. A renewal needs no probes.
func (q *queue) waitsNeedlessly(now time.Time) bool {
	s := &q.suspension
	if !q.cost.committedAt.After(s.until) {
		return q.inFlight+len(q.waiting) == 1 && q.probes.conclusive(now)
	}
	return s.renewable && s.reason == needless && now.Sub(s.until) < renewedLength || q.probes.conclusive(now)
}

// compare judges a member that has run alone. Only a commit counts, because any other member would have failed in a
// batch too. The members that end after their suspension still count, because they are its slowest.
func (q *queue) compare(m *Member, committed bool, now time.Time) {
	s := &q.suspension
	if m.aloneAt.Before(s.began) || !m.aloneAt.Before(s.until) || !s.draining || s.lead < 0 {
		return
	}
	// A row can become hot at any time, and must then work off all permits well within a timeout. The last batch may
	// overstate the time of a commit, because it has competed with the first members.
	commit := min(q.cost.commit, cmp.Or(2*s.fastest, q.cost.commit))
	most := int(min(firstPermits+2*q.maxWait/max(commit, 1), txn.MaxMembers))
	if s.members++; m.WaitedForLock {
		s.waiters++
	}
	if !committed || m.WaitedForLock && s.waitedOutside(commit, now) {
		s.permits = min(s.permits+1, most)
		return
	}
	latency := now.Sub(m.aloneAt)
	took := min(latency, now.Sub(q.cost.committedAt)) // It may have waited for the last batch.
	saved := q.saved(m, took)
	if saved < 0 && q.warmingUp(m, took) {
		s.permits = min(s.permits+1, most)
		return
	}
	s.member = max(s.member, q.cost.usualMember(), q.cost.usual.value())
	if s.lead = min(s.lead+saved, maxLead+leadMembers*q.cost.usualMember()); saved >= 0 {
		s.permits, s.fastest = min(s.permits+2, most), min(cmp.Or(s.fastest, latency), latency)
	} else {
		s.permits = s.permits/2 + 1
	}
	if s.renewable = s.lead > firstLead; s.lead < 0 {
		s.until, s.pause = now, q.nextPause()
		// Very slow statements get no longer pause, because they lose more in batches than in sequential prepares.
		if s.deadlocked = m.Sequential && q.cost.usualMember() < 2*q.cost.commit; s.deadlocked {
			s.pause = max(s.pause, deadlockPause)
		}
	} else if now.Before(s.until) {
		s.endIfChanged(m, took, now)
	}
}

// waitedOutside reports whether a member that has waited for a lock was probably behind another session, so that it
// would have left a batch and waited anyway. Such members end together, while those of a hot row commit one at a time.
func (s *suspension) waitedOutside(commit time.Duration, now time.Time) bool {
	if s.waiters*fewWaits <= s.members && now.Sub(s.waiterAt) < commit/2 {
		return true
	}
	s.waiterAt = now
	return false
}

// warmingUp reports whether a member was probably slow only because it was among the first. If it had waited that long
// for a lock, its database would have reported that. Quick statements are excluded, because batches suit them anyway.
func (q *queue) warmingUp(m *Member, took time.Duration) bool {
	return m.aloneAt.Sub(q.suspension.busySince) < warmUp && took >= drive.SlowPollInterval && !m.WaitedForLock && !q.cost.quick()
}

// nextPause grows slowly if slow statements have not waited for a lock. The lead may then have been lost on opening
// connections, which the next suspension can reuse.
func (q *queue) nextPause() time.Duration {
	s := &q.suspension
	pause := 8 * s.pause
	if s.waiters == 0 && s.reason != needless && !q.cost.quick() {
		pause = 2 * s.pause
	}
	return min(max(pause, firstPause), longestInterval)
}

// endIfChanged lets a batch be measured early if the latency has fallen sharply, or has doubled with lock waits.
// Compared with the cost of statements that used to be slow, even a long queue at a hot row would look quick.
func (s *suspension) endIfChanged(m *Member, took time.Duration, now time.Time) {
	switch factor := s.trend.add(took); {
	case factor > 2 && m.WaitedForLock:
		s.until, s.trend, s.permits = now, trend{}, 0
	case factor < 0.4 && now.Sub(s.busySince) > firstLength: // The quickest members of the first wave end first.
		s.until, s.trend = now, trend{}
	}
}

// saved returns a member's part of the time by which a batch of those running would have been slower.
func (q *queue) saved(m *Member, took time.Duration) time.Duration {
	if m.beside == 1 && !m.WaitedForLock { // It would have run alone anyway.
		return 0
	}
	n := time.Duration(m.beside)
	batch := q.cost.commit + n*min(q.cost.usualMember(), took)
	saved := batch - took
	if !m.WaitedForLock { // An unusually slow statement would have slowed the batch too, as would the locks of others.
		saved = max(saved+n*q.cost.lockDelay(), -batch)
	}
	if q.cost.wasteful() && !m.Sequential {
		saved = max(saved, q.cost.commit)
	}
	if saved >= 0 || q.suspension.reason != needless {
		return saved / n
	}
	// These batches kept up, so they must return before a backlog forms, here or at a row.
	if !m.WaitedForLock {
		saved /= n
	}
	return saved * time.Duration(1+len(q.waiting))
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
