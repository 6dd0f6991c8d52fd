package batching

import (
	"slices"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

const (
	// maxFailedPasses bounds the work that is repeated because members fail.
	maxFailedPasses = 3
	// orderFor is how long passes visit the databases one at a time after a lock timeout.
	orderFor = 2 * time.Second
)

// Batch is a batch from its first pass to its delivery.
type Batch struct {
	Databases   []string
	Members     []*Member     // of the current pass, sorted by txid
	Deadline    time.Time     // may move later; after it, the caller cancels the pass and calls Dissolve
	LockTimeout time.Duration // of the current pass
	Crowded     bool          // set by the caller if passes may wait for a connection, so that their time means nothing

	queue        *queue
	maxWait      time.Duration
	size         int // at its start
	failedPasses int
	busyUntil    time.Time     // see queue.unlocked
	work, queued time.Duration // the time that passes have spent on statements, and behind other batches
	blocked      time.Duration // in passes that have met an outside lock
	passAt       time.Time     // when the current pass began
	workAt       time.Time     // when it began, or may have got a lock
	preparedAt   time.Time
	full         bool // it had no time for all waiting members
	probes       int  // see queue.planProbes
	ended        bool
}

// Step is what follows a pass.
type Step uint8

// The steps. All but Prepare begin with a rollback in every database.
const (
	Dissolve Step = iota
	Repeat
	Prepare
)

// passTime returns how long the passes of a batch should take. A batch that only shows whether a suspension is still
// needed is shorter.
func (q *queue) passTime() time.Duration {
	if q.suspension.renewable {
		return q.maxWait / 6
	}
	return q.maxWait * 2 / 3
}

func (q *queue) size() int { return int(min(q.passTime()/q.cost.member(), txn.MaxMembers)) }

func (q *queue) start(now time.Time) *Batch {
	b := &Batch{Databases: q.names, queue: q, maxWait: q.maxWait, passAt: now, workAt: now}
	b.LockTimeout = max(participants.BatchLockTimeout, min(q.cost.commit, q.maxWait/3)) // The previous batch may still commit.
	count, bytes, size := 0, 0, q.size()
	if b.probes = q.planProbes(min(size, len(q.waiting)), now); b.probes > 0 {
		size = min(size, len(q.waiting)-b.probes)
	}
	b.Members = q.take(func(m *Member) bool {
		count, bytes = count+1, bytes+m.Bytes
		return count <= 2 || count <= size && bytes <= MaxBytes
	})
	// Messages of one log entry are published in txid order, so that must be the order of execution.
	slices.SortFunc(b.Members, func(a, b *Member) int { return slices.Compare(a.ID[:], b.ID[:]) })
	for _, m := range b.Members {
		m.state = inBatch
	}
	for _, name := range q.names {
		q.all.batchesAt[name] = append(q.all.batchesAt[name], b)
	}
	b.size, b.full = len(b.Members), len(q.waiting) > 0 && size == q.size() && size < txn.MaxMembers
	q.running = b
	b.setDeadline(now)
	q.inFlight++
	return b
}

// setDeadline gives a large batch up to twice MaxWait, because its passes may have to be repeated or made in order.
func (b *Batch) setDeadline(now time.Time) {
	expected := min(time.Duration(len(b.Members))*b.queue.cost.member(), b.queue.passTime())
	if b.Deadline = now.Add(max(b.maxWait, 3*expected)); b.queued > 0 {
		b.Deadline = b.Deadline.Add(b.LockTimeout)
	}
	b.queue.movedAt = b.Deadline.Add(-b.maxWait)
}

// unlocked records the commit of a member or batch. It may have been ahead of the passes that began later in the
// queue for a row, whose next holder will then keep it for a while. PostgreSQL restarts a lock timeout for each
// holder, so even a pass that is not reported as blocked may have waited until now.
func (q *queue) unlocked(began time.Time, waited bool, now time.Time) {
	for _, name := range q.names {
		for _, b := range q.all.batchesAt[name] {
			// Waiters race for a row, so one that began later can also win, but not for long.
			if (began.Before(b.passAt) || waited && now.Sub(b.passAt) < 2*b.maxWait) && b.preparedAt.IsZero() {
				if b.queue != q {
					b.queue.period.committing += now.Sub(b.workAt)
				}
				b.workAt, b.busyUntil = now, now.Add(q.turn()/2+q.cost.member())
				b.setDeadline(now)
			}
		}
	}
}

// mayQueueAt reports whether the current pass may have waited for another batch or member, and not an outside lock.
func (b *Batch) mayQueueAt(database string, now time.Time) bool {
	return now.Before(b.busyUntil) || slices.ContainsFunc(b.queue.all.batchesAt[database], func(other *Batch) bool { return other.passAt.Before(b.passAt) })
}

// InOrder reports whether a pass must visit the databases one at a time, by name. The last lock timeout may have
// been a deadlock across databases.
func (b *Batch) InOrder(now time.Time) bool { return b.queued > 0 || now.Before(b.queue.orderUntil) }

// AfterPass takes each database's result, in name order. Results may be missing after one with a blocked member.
// A member that it removes must run alone, because only that run can reject it (R18).
func (b *Batch) AfterPass(passes []participants.Pass, now time.Time) Step {
	q, ran, took := b.queue, len(b.Members), now.Sub(b.passAt)
	var removals []*Member
	remove := func(members []int, first int) {
		for _, i := range members {
			if m := b.Members[i]; m.state == inBatch {
				m.state, m.aloneAt, m.First, removals = removed, now, b.Databases[first], append(removals, m)
			}
		}
	}
	blocked, queued := false, false
	for database, p := range passes {
		remove(p.Failed, database)
		if len(p.Blocked) == 0 {
			continue
		}
		blocked = true
		if queued = b.mayQueueAt(b.Databases[database], now); !queued || b.queued >= b.maxWait {
			remove(p.Blocked, 0) // It uses the same order as the batches.
			b.queued, q.orderUntil = 0, now.Add(orderFor)
		}
	}
	if len(removals) > 0 && removals[0].First != removals[len(removals)-1].First {
		for _, m := range removals {
			m.First = b.Databases[0] // They could deadlock with each other.
		}
	}
	q.leaving = append(q.leaving, removals...)
	q.markDue()
	switch {
	case queued: // With the short timeout, it would lose its turn at the row again.
		b.LockTimeout = min(4*b.LockTimeout, b.maxWait*3/4)
		b.queued += took
		b.setDeadline(now)
	case blocked:
		b.blocked += took
	default:
		b.addWork(now)
		b.failedPasses += min(len(removals), 1)
	}
	if b.dropOthers(); len(b.Members) == ran && !blocked { // R18: only a clean pass is prepared
		b.preparedAt, q.movedAt = now, now
		b.updateCost()
		q.sendProbes(b.probes, now)
		return Prepare
	}
	if blocked {
		q.period.blocked += took
		q.probes.postpone(now)
	} else {
		q.period.rejected += took
	}
	if b.passAt, b.workAt = now, now; len(b.Members) < 2 || b.failedPasses == maxFailedPasses || !now.Before(b.Deadline) {
		return Dissolve
	}
	return Repeat
}

// addWork counts the current pass, without the time for which it may have waited for other batches.
func (b *Batch) addWork(now time.Time) {
	q, work := b.queue, now.Sub(b.workAt)
	if s := &q.suspension; s.waiters == 0 && !b.passAt.Before(s.began) && b.passAt.Before(s.until) {
		// The members that have ended meanwhile probably held none of its rows, so it is no quicker than the last one.
		work = max(work, min(now.Sub(b.passAt), time.Duration(len(b.Members))*q.cost.member()))
	}
	if waited := min(work, b.LockTimeout); b.queued > 0 {
		work, b.queued = work-waited, b.queued+waited
	}
	b.work += work
}

func (b *Batch) updateCost() {
	if !b.Crowded {
		b.queue.cost.add(b.work, b.blocked, b.size, b.failedPasses)
	}
}

// dropOthers drops the members that were removed or have ended.
func (b *Batch) dropOthers() {
	b.Members = slices.DeleteFunc(b.Members, func(m *Member) bool { return m.state != inBatch })
}

// Prepared reports that every database has voted yes, so that the next batch may run.
func (b *Batch) Prepared() {
	if b.queue.markDue(); b.queue.running == b {
		b.queue.running = nil
	}
}

// Dissolve makes the undecided members of a batch that will not commit them run alone.
func (b *Batch) Dissolve(now time.Time) {
	if b.preparedAt.IsZero() && !now.Before(b.Deadline) {
		if b.addWork(now); b.work > b.maxWait/2 { // Its statements, and not lock waits, have used up the time.
			b.updateCost()
		}
	}
	b.dropOthers()
	b.queue.leave(b.Members, now)
	b.queue.markDue()
}

// End reports that the batch holds no more locks, or that its delivery is stalled. It is idempotent.
func (b *Batch) End(now time.Time) {
	if b.ended {
		return
	}
	q := b.queue
	b.Prepared()
	b.ended = true
	q.inFlight--
	for _, name := range q.names {
		q.all.batchesAt[name] = slices.DeleteFunc(q.all.batchesAt[name], func(other *Batch) bool { return other == b })
	}
	if took := now.Sub(b.preparedAt); !b.preparedAt.IsZero() {
		if !b.full {
			q.period.committing += took + b.queued
		}
		if b.Crowded { // The wait for a connection is also the same for any size.
			took = now.Sub(b.passAt)
		}
		q.cost.commit, q.cost.committedAt = min(max(took, q.cost.commit*3/4), 2*took), now
		q.unlocked(b.passAt, b.workAt.Sub(b.passAt) > took+b.work, now)
		q.turnEnded(now)
		q.moved(now)
	}
}
