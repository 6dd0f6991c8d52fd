// Package batching decides which submissions share a prepared transaction. It has no clock, lock or goroutine.
//
// Each set of databases has one [Queue]. The caller reports events with the time, and then carries out what
// [Queue.Next] returns. A submission moves through these states, and can end in any of them:
//
//	arrived ──▶ waiting ──▶ in a batch ──▶ removed
//	   │           │            │
//	   └───────────┴────────────┴──▶ alone
//
// Nothing waits for a batch to fill. A submission runs alone if its queue is idle, and those that arrive meanwhile
// form the next batch. batch.go decides what follows each pass, and choice.go suspends batches that do not pay.
package batching

import (
	"slices"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

const (
	// MaxBytes bounds the payloads of a batch, which may be sent several times (R14).
	MaxBytes = 256 << 10
	// maxInFlight lets one batch run while the previous one is decided and delivered.
	maxInFlight = 2
	// The bounds of MaxWait.
	shortestWait = 2 * participants.BatchLockTimeout
	longestWait  = 500 * time.Millisecond
	timeoutPart  = 4
	// MinTimeout is the shortest timeout with which a submission can afford to wait for a batch.
	MinTimeout = timeoutPart * shortestWait
)

type state uint8

const (
	arrived state = iota // it waits for admission
	waiting
	inBatch
	removed // it runs alone because it failed or was blocked in a batch
	alone   // it runs alone for another reason, and the next batch waits for it
	ended
)

// Member is a submission that may join a batch.
type Member struct {
	Owner   any // for the caller
	ID      txn.TxID
	Bytes   int
	MaxWait time.Duration

	state    state
	released bool // it has been in Acts.Release
	aloneAt  time.Time
}

// MaxWait returns how long a submission waits for a queue that does not move, and then for a clean pass. That
// leaves it time to run alone.
func MaxWait(timeout time.Duration) time.Duration { return min(timeout/timeoutPart, longestWait) }

// Queue forms the batches of one set of databases. The zero value is ready for use.
type Queue struct {
	waiting  []*Member
	maxWait  time.Duration // no longer than that of any waiting member
	movedAt  time.Time     // when the waiting members last came closer to their batch
	running  *Batch        // the batch that is not prepared yet
	inFlight int           // batches from their start to their delivery

	alone      int           // members in that state
	aloneUntil time.Time     // when they stop delaying the next batch, unless another one ends
	unlockedAt time.Time     // when a batch, or a member that ran alone, last ended
	commitTime time.Duration // of recent batches, from the prepare to the end
	orderUntil time.Time     // see Batch.InOrder
	choice     choice
}

// Acts is the work that Next has made due.
type Acts struct {
	Alone []*Member // they must prepare their own branches
	// Release lists members that no longer need their admission, because their batch needs only one.
	Release []*Member
	Start   *Batch
	WakeAt  time.Time // when to call Next again if no event comes first, or zero
}

// Arrive counts a submission from before its admission until End.
func (q *Queue) Arrive(now time.Time) { q.choice.arrive(now) }

// Admit reports whether an admitted submission waits for a batch. If not, it runs alone.
func (q *Queue) Admit(m *Member, now time.Time) (waits bool) {
	if q.choice.suspended || len(q.waiting) == 0 && q.inFlight == 0 && !q.awaitsAlone(now) {
		q.runAlone([]*Member{m}, now)
		return false
	}
	if len(q.waiting) == 0 {
		q.movedAt = now
	}
	m.state = waiting
	q.push(m)
	return true
}

func (q *Queue) push(m *Member) {
	if len(q.waiting) == 0 || m.MaxWait < q.maxWait {
		q.maxWait = m.MaxWait
	}
	q.waiting = append(q.waiting, m)
}

// End reports that a submission needs no more prepares. decided means a commit or a final rejection, because other
// aborts must not make a way look fast. End is idempotent.
func (q *Queue) End(m *Member, decided bool, now time.Time) {
	switch m.state {
	case ended:
		return
	case waiting:
		q.waiting = slices.DeleteFunc(q.waiting, func(other *Member) bool { return other == m })
	case alone:
		if q.commitTime == 0 && decided { // The first batch has no better estimate.
			q.commitTime = now.Sub(m.aloneAt)
		}
		if q.alone--; now.Before(q.aloneUntil) {
			q.aloneUntil, q.movedAt = now.Add(q.turn()), now
		}
		fallthrough
	case removed:
		q.unlockedAt = now
	}
	// The last batches before a suspension say nothing about running alone.
	q.choice.leave(decided && (m.state != inBatch || !q.choice.suspended), now)
	m.state = ended
}

// Idle reports whether no submission and no batch is in progress.
func (q *Queue) Idle() bool { return q.choice.present == 0 && q.inFlight == 0 }

// Suspended reports whether the last comparison found that batches are slower.
func (q *Queue) Suspended() bool { return q.choice.suspended != q.choice.trial }

// awaitsAlone reports whether members that run alone delay the next batch. On a hot row, it would only time out
// behind them. They count only while they keep ending, because they may be waiting for an outside lock.
func (q *Queue) awaitsAlone(now time.Time) bool { return q.alone > 0 && now.Before(q.aloneUntil) }

// turn returns the time within which the holder of a hot row should end. It is longer on slow disks and links.
func (q *Queue) turn() time.Duration {
	return min(max(3*q.commitTime, participants.BatchLockTimeout), longestWait)
}

func (q *Queue) runAlone(members []*Member, now time.Time) []*Member {
	for _, m := range members {
		m.state, m.aloneAt = alone, now
		q.alone++
		q.aloneUntil = now.Add(q.turn())
	}
	return members
}

// Next returns the work that is due. Call it after every event, and at Acts.WakeAt.
func (q *Queue) Next(now time.Time) (a Acts) {
	if len(q.waiting) == 0 {
		return a
	}
	free := q.running == nil && q.inFlight < maxInFlight && !q.awaitsAlone(now)
	switch {
	case q.choice.suspended, free && len(q.waiting) == 1 && q.inFlight == 0:
		a.Alone = q.runAlone(q.take(func(*Member) bool { return true }), now)
	case free && len(q.waiting) > 1:
		a.Start = q.start(now)
	case now.Sub(q.movedAt) >= q.maxWait:
		a.Alone = q.runAlone(q.take(func(m *Member) bool { return now.Sub(q.movedAt) >= m.MaxWait }), now)
	}
	if len(q.waiting) == 0 {
		return a
	}
	// The first member keeps its admission for the next batch. So do those that will not fit into that batch,
	// which bounds the queue.
	for _, m := range q.waiting[1:min(len(q.waiting), txn.MaxMembers)] {
		if !m.released {
			m.released, a.Release = true, append(a.Release, m)
		}
	}
	if a.WakeAt = q.movedAt.Add(q.maxWait); q.awaitsAlone(now) && q.aloneUntil.Before(a.WakeAt) {
		a.WakeAt = q.aloneUntil
	}
	return a
}

// take removes the waiting members that wanted selects.
func (q *Queue) take(wanted func(*Member) bool) (taken []*Member) {
	all := q.waiting
	q.waiting = nil
	for _, m := range all {
		if wanted(m) {
			taken = append(taken, m)
		} else {
			q.push(m)
		}
	}
	return taken
}

func (q *Queue) start(now time.Time) *Batch {
	count, bytes := 0, 0
	b, maxWait := &Batch{queue: q}, longestWait
	b.Members = q.take(func(m *Member) bool {
		count, bytes = count+1, bytes+m.Bytes
		return count == 1 || count <= txn.MaxMembers && bytes <= MaxBytes
	})
	// Messages of one log entry are published in txid order, so that must be the order of execution.
	slices.SortFunc(b.Members, func(a, b *Member) int { return slices.Compare(a.ID[:], b.ID[:]) })
	for _, m := range b.Members {
		m.state, maxWait = inBatch, min(maxWait, m.MaxWait)
	}
	b.Deadline, q.running, q.movedAt = now.Add(maxWait), b, now
	q.inFlight++
	q.choice.batchStarted(now)
	return b
}
