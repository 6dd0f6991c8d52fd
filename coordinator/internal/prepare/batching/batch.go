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
	// firstSize limits a batch while the time of its statements is unknown.
	firstSize = 16
	// orderFor is how long passes visit the databases one at a time after a lock timeout.
	orderFor = 2 * time.Second
)

// Batch is a batch from its first pass to its delivery.
type Batch struct {
	Databases   []string
	Members     []*Member     // of the current pass, sorted by txid
	Deadline    time.Time     // may move later; after it, the caller cancels the pass and calls Dissolve
	LockTimeout time.Duration // of the current pass

	queue        *queue
	maxWait      time.Duration
	size         int // at its start
	failedPasses int
	busyUntil    time.Time     // see Queues.unlocked
	work, queued time.Duration // the time that passes have spent on statements, and behind other batches
	blocked      time.Duration // in passes that have met an outside lock
	passAt       time.Time     // when the current pass began
	workAt       time.Time     // when it began, or may have got a lock
	preparedAt   time.Time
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

// passTime returns how long the passes of a batch should take.
func (q *queue) passTime() time.Duration { return q.maxWait * 2 / 3 }

// member returns the time that each member adds to a batch, which is positive.
func (q *queue) member() time.Duration { return max(q.work.value(), 1) }

func (q *queue) size() int {
	if q.work.count == 0 {
		return firstSize
	}
	return int(min(q.passTime()/q.member(), txn.MaxMembers))
}

func (q *queue) start(now time.Time) *Batch {
	b := &Batch{Databases: q.names, queue: q, maxWait: q.maxWait, passAt: now, workAt: now, LockTimeout: participants.BatchLockTimeout}
	count, bytes, size := 0, 0, q.size()
	b.Members = q.take(func(m *Member) bool {
		count, bytes = count+1, bytes+m.Bytes
		return count <= 2 || count <= size && bytes <= MaxBytes
	})
	// Messages of one log entry are published in txid order, so that must be the order of execution.
	slices.SortFunc(b.Members, func(a, b *Member) int { return slices.Compare(a.ID[:], b.ID[:]) })
	for _, m := range b.Members {
		m.state, m.startedAt = inBatch, now
	}
	for _, name := range q.names {
		q.all.batchesAt[name] = append(q.all.batchesAt[name], b)
	}
	b.size = len(b.Members)
	q.running = b
	b.setDeadline(now)
	q.inFlight++
	return b
}

// setDeadline lets a batch spend what it can afford. A large one may exceed maxWait, because its passes may have to
// be repeated or made in order.
func (b *Batch) setDeadline(now time.Time) {
	q, n := b.queue, time.Duration(len(b.Members))
	expected, quick := min(n*q.member(), q.passTime()), n*min(2*q.member(), q.commit/4)
	allowed := min(max(b.maxWait, 3*expected), q.lead+q.debt()+max(q.earns(len(b.Members)), quick))
	if b.queued > 0 {
		allowed += b.LockTimeout
	}
	b.Deadline, q.movedAt = now.Add(allowed), now.Add(max(allowed-b.maxWait, 0))
}

// unlocked records the commit of a member or batch. It may have been ahead of the passes that began later in the
// queue for a row, whose next holder will then keep it for a while. PostgreSQL restarts a lock timeout for each
// holder, so even a pass that is not reported as blocked may have waited until now.
func (s *Queues) unlocked(databases []string, commit time.Duration, began time.Time, waited bool, now time.Time) {
	for _, name := range databases {
		for _, b := range s.batchesAt[name] {
			// Waiters race for a row, so one that began later can also win, but not for long.
			if (began.Before(b.passAt) || waited && now.Sub(b.passAt) < 2*b.maxWait) && b.preparedAt.IsZero() {
				b.workAt, b.busyUntil = now, now.Add(turn(commit)/2+b.queue.member())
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
				m.state, m.startedAt, m.First, removals = removed, now, b.Databases[first], append(removals, m)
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
		q.charge(b.spent(now), len(b.Members), b.reason(), now)
		return Prepare
	}
	b.passAt, b.workAt = now, now
	if !now.Before(b.Deadline) || len(b.Members) < 2 || b.failedPasses == maxFailedPasses {
		return Dissolve
	}
	return Repeat
}

// addWork counts the current pass, from when it may have got its lock.
func (b *Batch) addWork(now time.Time) { b.work += now.Sub(b.workAt) }

func (b *Batch) updateCost() {
	q := b.queue
	q.work.add(b.work, float64(b.size), 0.5)
	q.statement = q.work.value()
	q.resizeSeats()
}

// spent returns the time that counts against the batches of the queue. Turns behind other batches are free.
func (b *Batch) spent(now time.Time) time.Duration {
	if now.Before(b.queue.failingUntil) && b.wasBehindOthers() { // Members alone would only lengthen that queue.
		return b.work
	}
	return b.work + b.blocked
}

// wasBehindOthers reports whether the batch may have waited for the commit of another batch or member.
func (b *Batch) wasBehindOthers() bool { return b.queued > 0 || !b.busyUntil.IsZero() }

// reason says why the batch has fallen behind.
func (b *Batch) reason() string {
	switch {
	case b.blocked > b.work, b.wasBehindOthers() && b.work < b.queue.commit:
		return locked
	case b.failedPasses > 0:
		return rejected
	}
	return slow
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

// Dissolve makes the undecided members of a batch that will not commit them run alone, or releases them.
func (b *Batch) Dissolve(now time.Time) {
	q, prepared := b.queue, !b.preparedAt.IsZero()
	switch {
	case prepared:
	case now.Before(b.Deadline):
		q.charge(b.spent(now), 0, b.reason(), now)
	default:
		if b.addWork(now); b.work > b.blocked+b.queued { // Its statements, and not lock waits, have used up the time.
			b.updateCost()
		}
		q.fallBack(b.reason(), now)
	}
	if b.dropOthers(); !prepared && q.mode >= blocked {
		q.release(b.Members)
	} else {
		q.leave(b.Members, now)
	}
	q.markDue()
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
		q.all.unlocked(q.names, q.commit, b.passAt, b.workAt.Sub(b.passAt) > took+b.work, now)
		q.turnEnded(now)
		q.moved(now)
	}
}
