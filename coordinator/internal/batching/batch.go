package batching

import (
	"slices"
	"time"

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
	Members  []*Member // of the current pass, sorted by txid
	Deadline time.Time // for a clean pass; after that, the caller cancels the pass and calls Dissolve

	queue        *Queue
	failedPasses int
	preparedAt   time.Time
	queued       bool // its last pass was blocked, but no member was to blame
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

// Removal is a member that must run alone. Only that run can reject it (R18).
type Removal struct {
	*Member
	// First is the database to prepare first. A member starts where it failed, so that it takes no other locks if
	// it fails again. After a lock timeout, it uses the same order as the batches.
	First int
}

// InOrder reports whether a pass must visit the databases one at a time, by name. The last lock timeout may have
// been a deadlock across databases.
func (b *Batch) InOrder(now time.Time) bool { return now.Before(b.queue.orderUntil) }

// AfterPass takes each database's result, in name order. Results may be missing after one with a blocked member.
func (b *Batch) AfterPass(passes []participants.Pass, now time.Time) (next Step, removals []Removal) {
	q := b.queue
	remove := func(members []int, first int) {
		for _, i := range members {
			if m := b.Members[i]; m.state == inBatch {
				m.state, removals = removed, append(removals, Removal{m, first})
			}
		}
	}
	failed, blocked := false, false
	// A member is not to blame if it may have waited for this queue's own work.
	blamed := q.inFlight == 1 && now.Sub(q.unlockedAt) > q.turn()/2
	for database, p := range passes {
		failed, blocked = failed || len(p.Failed) > 0, blocked || len(p.Blocked) > 0
		remove(p.Failed, database)
		if blamed {
			remove(p.Blocked, 0)
		}
	}
	if len(removals) > 0 && removals[0].First != removals[len(removals)-1].First {
		for i := range removals {
			removals[i].First = 0 // They could deadlock with each other.
		}
	}
	if blocked {
		q.orderUntil = now.Add(orderFor)
	} else if failed {
		b.failedPasses++
	}
	if b.queued && !blocked {
		q.choice.window.slowLock = true
	}
	b.queued = blocked && !blamed
	ran := len(b.Members)
	b.dropOthers()
	switch {
	case len(b.Members) == ran && !blocked: // R18: only a clean pass is prepared
		b.preparedAt = now
		return Prepare, nil
	case len(b.Members) < 2, b.failedPasses == maxFailedPasses, !now.Before(b.Deadline):
		return Dissolve, removals
	default:
		return Repeat, removals
	}
}

// dropOthers drops the members that were removed or have ended.
func (b *Batch) dropOthers() {
	b.Members = slices.DeleteFunc(b.Members, func(m *Member) bool { return m.state != inBatch })
}

// Prepared reports that every database has voted yes, so that the next batch may run.
func (b *Batch) Prepared() {
	if b.queue.running == b {
		b.queue.running = nil
	}
}

// Dissolve returns the undecided members of a batch that will not commit them. They must run alone.
func (b *Batch) Dissolve(now time.Time) []*Member {
	b.dropOthers()
	return b.queue.runAlone(b.Members, now)
}

// End reports that the batch holds no more locks, or that its delivery is stalled. It is idempotent.
func (b *Batch) End(now time.Time) {
	if !b.ended {
		b.Prepared()
		b.ended, b.queue.unlockedAt = true, now
		b.queue.inFlight--
		if !b.preparedAt.IsZero() {
			b.queue.commitTime = max(now.Sub(b.preparedAt), b.queue.commitTime*3/4)
		}
	}
}
