package batching

import (
	"cmp"
	"maps"
	"slices"
	"time"
)

// Batches run one at a time, so they can be slower than transactions that run side by side. A queue therefore keeps
// them only while they pay for themselves, and otherwise schedules its members as if there were no batches.
//
//	batching ──▶ comparing   its lease has ended; it returns if a few members are no quicker alone
//	batching ──▶ blocked     it waits for locks; it returns if a few members get them and commit
//	any mode ──▶ suspended   all members run alone; it returns if they delay each other

type mode uint8

const (
	batching mode = iota
	comparing
	blocked
	suspended
)

const (
	// growth lengthens a lease each time that batches win a comparison, and a pause each time that they are suspended.
	growth                   = 4
	firstLease, longestLease = 250 * time.Millisecond, 30 * time.Second
	firstPause, longestPause = 250 * time.Millisecond, 16 * time.Second
	// hotLease is the least lease after lock waits, because a comparison on a hot row may cause a deadlock.
	hotLease = 8 * time.Second
	// failingPause replaces a longer pause while members fail anyway.
	failingPause = 2 * time.Second
	// leaseMembers is the least number of members whose latency a comparison needs.
	leaseMembers = 16

	// A comparison begins with firstPermits members at once. Each quick one adds a permit, and lastPermits ends it.
	firstPermits, lastPermits = 2, 64

	// A blocked queue lets blockedPermits members run alone, and holds the others for a part of their timeout.
	blockedPermits = 4
	blockedPart    = 8
	longestBlock   = 2 * time.Second

	// Batches may lose this part of a timeout before they are suspended, within the bounds of minDebt and longestWait.
	debtPart = 32
	minDebt  = 30 * time.Millisecond

	// trialTimeout is the shortest timeout for which a new queue tries batches without evidence that they are needed.
	trialTimeout = 4 * time.Second

	// hotWaiters is how many members must wait for locks that keep changing hands.
	hotWaiters = 4
	// Members that end less than busyGap apart may be waiting for a CPU. That counts once they have exceeded twice the
	// lowest latency by busyExcess times as much.
	busyGap    = 2 * time.Millisecond
	busyExcess = 16
)

// The reasons for a suspension.
const (
	needless = "transactions were waiting for the previous batch, and finish sooner alone"
	slow     = "they fall behind: their statements are blocked or slow, or the database is slow"
	locked   = "they fall behind: their statements wait for locks"
	rejected = "they fall behind: they have to be repeated without their rejected members"
)

// cause is why members delay each other when they run alone.
type cause uint8

const (
	busy cause = iota
	hotRow
)

// evidence is what decides the mode of a queue.
type evidence struct {
	mode  mode
	since time.Time

	// These describe the batches.
	cause   cause         // for which they have returned
	lead    time.Duration // the time that they have earned, less what they have spent
	lease   time.Duration
	members int  // that have ended during the lease
	latency mean // of those members

	// These describe the members that run alone.
	waiters      int       // those that have waited for a lock, and have not ended
	handedOverAt time.Time // when the last of them has committed; zero while there are none
	refilled     bool      // since then, another member has begun to wait
	gap          mean      // the time from one end to the next, which is the inverse of their rate
	endedAt      time.Time
	fastest      time.Duration
	statement    time.Duration // as the last batch has measured it, or less if a member was quicker; 0 if unknown
	quick        int           // in this comparison
	excess       time.Duration // their latency above a limit

	// A trial of batches can delay members, so it waits while they are short of time, unless they fail anyway.
	riskyUntil, failingUntil time.Time
	pauses                   [2]pause // by cause

	shownUntil time.Time // by Suspended
	reason     string
	announce   bool
}

type pause struct {
	length time.Duration
	until  time.Time
}

// mean holds two decaying sums.
type mean struct{ sum, count float64 }

func (m mean) value() time.Duration { return time.Duration(m.sum / max(m.count, 1)) }

func (m *mean) add(d time.Duration, count, keep float64) {
	m.sum, m.count = m.sum*keep+float64(d), m.count*keep+count
}

// begin sets the first mode.
func (q *queue) begin(now time.Time) {
	if q.since, q.lease = now, firstLease; q.timeout < trialTimeout && !q.all.Eager {
		q.mode = suspended
	}
}

// mayRunAlone reports whether the mode lets one more member run alone.
func (q *queue) mayRunAlone() bool {
	switch q.mode {
	case comparing:
		return q.alone+q.inFlight < max(q.quick, firstPermits)
	case blocked:
		return q.alone < blockedPermits
	}
	return q.mode == suspended
}

// fallBack stops the batches. If they wait for locks, it first finds out whether all members would. Behind a hot row,
// each one that ran alone would later delay the batches by a whole commit.
func (q *queue) fallBack(reason string, now time.Time) {
	if q.mode == batching && (reason == locked || q.waiters > 0) {
		q.mode, q.since = blocked, now
		q.markDue()
	} else if q.mode < blocked {
		q.suspend(reason, now)
	}
}

func (q *queue) suspend(reason string, now time.Time) {
	p := &q.pauses[q.cause]
	if now.Sub(p.until) > longestPause {
		p.length = 0
	}
	p.length = min(max(growth*p.length, firstPause), longestPause)
	p.until = now.Add(p.length)
	q.mode, q.since, q.shownUntil, q.reason, q.announce, q.excess = suspended, now, p.until, reason, true, 0
	q.markDue()
}

func (q *queue) resume(why cause, now time.Time) {
	if q.mode == comparing {
		q.lease, q.pauses = min(growth*q.lease, longestLease), [2]pause{}
	} else {
		q.lease, q.lead, q.cause = 0, 0, why
	}
	if q.lease = max(q.lease, firstLease); why == hotRow {
		q.lease = max(q.lease, hotLease)
	}
	q.mode, q.since, q.shownUntil, q.latency, q.members = batching, now, now, mean{}, 0
	q.moved(now)
}

// resumeGroup resumes the batches for a hot row, together with the queues that may share it. The members of one
// would otherwise keep the batches of the others from the row.
func (q *queue) resumeGroup(now time.Time) {
	var group []*queue
	for _, other := range q.all.queues {
		overlaps := slices.ContainsFunc(other.names, func(name string) bool { return slices.Contains(q.names, name) })
		if other == q || (overlaps && other.waiters > 0) {
			group = append(group, other)
		}
	}
	for _, other := range group {
		if other.group = group; other.mode != batching {
			other.resume(hotRow, now)
		}
	}
}

// mayResume reports whether a suspended queue may try batches again.
func (q *queue) mayResume(why cause, now time.Time) bool {
	failing, waited, gap := now.Before(q.failingUntil), now.Sub(q.since), q.gap.value()
	switch {
	case failing && why == hotRow && waited >= failingPause && gap <= 3*q.commit:
		return true
	case now.Before(q.pauses[why].until), !failing && now.Before(q.riskyUntil):
		return false
	}
	// Batches save a busy CPU nothing if the statements take most of the time.
	return why == hotRow || q.statement <= min(q.perMember(), gap*3/4) || waited > longestPause
}

// review makes the changes of mode that depend on time, or on reports of lock waits.
func (q *queue) review(now time.Time) {
	stuck := len(q.waiting) > 0 && now.Sub(q.movedAt) >= q.waitLimit()
	switch q.mode {
	case batching:
		// Before the first batch, a member that is slow alone shows that the others should not share its fate.
		untried := !q.all.Eager && q.work.count == 0 && q.gap.count == 0 && q.cause != hotRow && q.inFlight == 0 && len(q.waiting) > 0
		if stuck || (untried && q.alone > 0 && !q.awaitsAlone(now)) {
			q.fallBack(slow, now)
		} else if q.running == nil && q.members >= leaseMembers && q.latency.count > 0 && now.Sub(q.since) >= q.lease {
			// The members of a comparison could deadlock with a running batch, and it needs a latency to compare with.
			q.mode, q.since, q.quick, q.excess = comparing, now, 0, 0
		}
	case comparing:
		if stuck && q.waiters > 0 {
			q.resume(hotRow, now)
		} else if stuck {
			q.suspend(slow, now)
		}
	case blocked:
		if now.Sub(q.since) >= min(q.timeout/blockedPart, longestBlock) {
			q.suspend(locked, now)
		}
	case suspended:
		if q.all.Eager && now.Sub(q.since) >= firstPause {
			q.resume(busy, now)
		}
	}
}

// perMember returns the time that a batch may spend on each member. That is what the member took alone, but at most a
// commit, because slower statements gain too little for the risk. Twice that is allowed once members have failed.
func (q *queue) perMember() time.Duration {
	most := q.commit
	if q.since.Sub(q.failingUntil) < 2*longestLease {
		most *= 2
	}
	return min(q.gap.value(), most)
}

// earns returns the time that a batch may spend on its passes. A short one does no harm, and is judged by comparisons.
func (q *queue) earns(members int) time.Duration {
	return max(time.Duration(members)*q.perMember(), q.maxWait/16, min(q.commit, q.maxWait/2))
}

func (q *queue) debt() time.Duration { return min(max(q.timeout/debtPart, minDebt), longestWait) }

// charge settles the time of a batch, which has prepared some members or none.
func (q *queue) charge(spent time.Duration, prepared int, reason string, now time.Time) {
	if prepared > 0 {
		spent -= q.earns(prepared)
	}
	q.lead = min(q.lead-spent, q.maxWait)
	switch {
	case q.lead >= -q.debt():
	case prepared > 0 && reason != rejected && q.statement <= q.commit/8:
		// The batch was only large. A comparison measures its members alone, without risking a backlog.
		q.since, q.members, q.lead = now.Add(-q.lease), leaseMembers, -q.debt()
	default:
		q.fallBack(reason, now)
	}
}

// Refused reports that admission has refused a member.
func (s *Queues) Refused(m *Member, now time.Time) {
	if q := s.queueOf(m); q != nil {
		q.failingUntil = now.Add(m.Timeout)
	}
}

// observe learns from a member that has ended.
func (q *queue) observe(m *Member, committed bool, now time.Time) {
	took, left := now.Sub(m.startedAt), m.Deadline.Sub(now)
	switch {
	case !committed && left <= 0:
		q.failingUntil = now.Add(m.Timeout)
	case left < m.Timeout*3/4:
		q.riskyUntil = now.Add(time.Second)
	}
	if m.state == alone && committed && (q.statement > 0 || !m.waited) && (q.mode != batching || q.work.count == 0) {
		q.statement = max(min(cmp.Or(q.statement, took), took-q.commit/2), 1)
	}
	switch {
	case q.mode == batching:
		if m.state >= inBatch && !m.joinedAt.Before(q.since) && (m.state != alone || m.startedAt.After(m.joinedAt)) {
			q.members++
			q.latency.add(now.Sub(m.joinedAt), 1, 255.0/256)
		}
	case m.state != alone:
	case q.mode != blocked:
		q.observeAlone(m, committed, now)
	case m.waited && committed:
		q.resumeGroup(now)
	case !m.waited && !m.startedAt.Before(q.since):
		q.suspend(locked, now)
	}
}

// observeAlone looks for evidence that the members of a comparison or a suspension delay each other.
func (q *queue) observeAlone(m *Member, committed bool, now time.Time) {
	took := now.Sub(m.startedAt)
	if q.mode == suspended || m.waited { // Otherwise, the permits limit the rate.
		q.gap.add(min(took, now.Sub(q.endedAt), 4*q.commit), 1, 63.0/64)
	}
	if q.endedAt = now; !committed {
		return
	}
	if q.fastest = min(cmp.Or(q.fastest, took), took); m.waited {
		q.refilled = q.refilled && now.Sub(q.handedOverAt) < 4*turn(q.commit)
		q.handedOverAt = now
	}
	switch {
	case m.waited && q.refilled && q.waiters >= hotWaiters && (q.mode == comparing || q.mayResume(hotRow, now)):
		q.resumeGroup(now) // The waiters of an outside lock would have ended together, and none would have followed.
	case m.startedAt.Before(q.since):
	case q.mode == comparing:
		q.compare(took, now)
	default:
		usual := 2 * q.fastest
		q.excess = min(max(q.excess+min(took-usual, usual), 0), busyExcess*usual)
		// Failures count too, because a database may not report the waits for a hot row.
		if q.excess == busyExcess*usual && (q.gap.value() < busyGap || now.Before(q.failingUntil)) && q.mayResume(busy, now) {
			q.resume(busy, now)
		}
	}
}

// compare judges the latency of a member that has run alone. The first ones must not even have waited for one commit,
// so that a hot row never gets more of them. Later, a few slow ones are tolerated.
func (q *queue) compare(took time.Duration, now time.Time) {
	limit := q.latency.value()
	if q.quick < 2*firstPermits {
		// Before the first batch, only the members that ran alone have shown how long a statement takes.
		limit = min(limit, q.commit+max(q.member(), q.statement))
	}
	if q.excess = max(q.excess+min(took-limit, limit/2), 0); q.excess > limit*time.Duration(q.quick/(2*firstPermits))/2 {
		q.resume(busy, now)
	} else if took <= limit {
		if q.quick++; q.quick == lastPermits {
			q.suspend(needless, now)
		}
	}
}

// Suspended names a set of databases whose submissions currently run alone although they allow batches.
type Suspended struct {
	Participants []string // sorted
	Reason       string   // text that follows "because"
}

// Suspended lists the sets of databases with a queue that has suspended its batches, and whose pause has not ended.
func (s *Queues) Suspended(now time.Time) (all []Suspended) {
	for _, key := range slices.Sorted(maps.Keys(s.queues)) {
		if q := s.queues[key]; now.Before(q.shownUntil) {
			all = append(all, Suspended{q.names, q.reason})
		}
	}
	return slices.CompactFunc(all, func(a, b Suspended) bool { return slices.Equal(a.Participants, b.Participants) })
}
