// Package batching decides which submissions share a prepared transaction. It has no clock, lock or goroutine.
//
// Each set of databases has one queue for each length of timeout. The caller reports events with the time, and then
// carries out what [Queues.Next] returns. A submission moves through these states, and can end in any of them:
//
//	joins ──▶ waiting ──▶ in a batch ──▶ removed
//	  │          │            │
//	  │          ├────────────┼──▶ released, and joins again
//	  └──────────┴────────────┴──▶ alone
//
// Nothing waits for a batch to fill. A submission runs alone if its queue is idle, and those that arrive meanwhile
// form the next batch. batch.go decides what follows each pass, and mode.go whether a queue forms batches at all.
package batching

import (
	"maps"
	"math/bits"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/prepare/admission"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

const (
	// MaxBytes bounds the payloads of a batch, which may be sent several times (R14).
	MaxBytes = 256 << 10
	// maxQueues bounds the queues that exist at one time (R14).
	maxQueues = 1024
	// maxInFlight lets one batch run while the previous one is decided and delivered.
	maxInFlight = 2
	// minSeats keeps submissions flowing through a queue that is stuck, each of which keeps its seat for maxWait.
	minSeats = 32

	// The bounds of Member.maxWait.
	shortestWait = 2 * participants.BatchLockTimeout
	longestWait  = 500 * time.Millisecond
	timeoutPart  = 8
	// MinTimeout is the shortest timeout with which a submission can afford to wait for a batch.
	MinTimeout = 4 * shortestWait
)

type state uint8

const (
	ended state = iota
	released
	waiting
	inBatch
	removed // it runs alone because it failed or was blocked in a batch
	alone   // it runs alone for another reason, and the next batch waits for it
)

// Member is a submission that may join a batch.
type Member struct {
	Owner     any // for the caller
	ID        txn.TxID
	Databases []string // sorted
	Bytes     int
	Timeout   time.Duration
	Deadline  time.Time
	// Commit is about how long a prepare and its commit currently take at its databases, or 0. It is read by Join.
	Commit time.Duration
	// First is set for a member that was removed from a batch, and names the database to prepare first. It starts
	// where it failed, so that it takes no other locks if it fails again.
	First string

	key       string // of its queue
	queue     *queue
	state     state
	joinedAt  time.Time
	startedAt time.Time // alone or in a batch
	waited    bool      // for a lock, while it ran alone
}

// maxWait returns how long a member waits for a queue that does not move, and then for a clean pass. That leaves it
// time to run alone.
func (m *Member) maxWait() time.Duration {
	return min(max(m.Timeout/timeoutPart, shortestWait), longestWait)
}

// Queues forms the batches of one leader. The zero value is ready for use.
type Queues struct {
	WakeAt time.Time // when Wake must be called, or zero
	Eager  bool      // for tests: queues begin with batches whatever their timeout, and every suspension is short

	sleeping  []*queue            // those that have a wakeAt
	queues    map[string]*queue   // by Member.key
	batchesAt map[string][]*Batch // those in flight, by database, because queues may share its rows
	due       []*queue            // those that have had an event
}

type queue struct {
	all    *Queues
	names  []string
	due    bool
	wakeAt time.Time

	seats    admission.Seats
	waiting  []*Member
	leaving  []*Member     // for Next to return
	maxWait  time.Duration // no longer than that of any waiting member
	movedAt  time.Time     // when the waiting members last came closer to their batch
	running  *Batch        // the batch that is not prepared yet
	inFlight int           // batches from their start to their delivery

	alone      int       // members in that state
	aloneUntil time.Time // when they stop delaying the next batch, unless another one ends
	group      []*queue  // see resumeGroup
	orderUntil time.Time // see Batch.InOrder

	timeout, commit time.Duration // of the member that has joined last
	work            mean          // the time of the last few batches' passes, for each member
	evidence
}

// Seats returns the seats of a member's queue, which are enough for two batches, or nil if it has no queue.
func (s *Queues) Seats(m *Member) *admission.Seats {
	q := s.queueOf(m)
	if q == nil {
		return nil
	}
	q.resizeSeats()
	return &q.seats
}

func (q *queue) resizeSeats() { q.seats.Resize(max(2*q.size(), minSeats)) }

// Join returns the position at which an admitted submission waits for a batch, from 1, or 0 if it runs alone.
func (s *Queues) Join(m *Member, now time.Time) int {
	q := s.queueOf(m)
	if m.queue, m.state, m.joinedAt = q, ended, now; q == nil {
		return 0
	}
	if q.timeout, q.commit = m.Timeout, m.Commit; q.since.IsZero() {
		q.begin(now)
	}
	if q.markDue(); len(q.waiting) == 0 {
		if q.review(now); q.mayRunAlone() || q.inFlight == 0 && !q.awaitsAlone(now) && q.mode != blocked {
			q.runAlone(m, now)
			return 0
		}
		q.moved(now)
	}
	q.push(m)
	return len(q.waiting)
}

// queueOf returns nil if there are too many queues. Members share one only if their timeouts are within about a factor
// of two, because a backlog that is harmless for some would otherwise fail the others.
func (s *Queues) queueOf(m *Member) *queue {
	if m.key == "" {
		m.key = strings.Join(m.Databases, "\x00") + "\x00\x00" + strconv.Itoa(bits.Len64(uint64((m.Timeout-1)/time.Second)))
	}
	if q := s.queues[m.key]; q != nil {
		return q
	}
	if s.queues == nil {
		s.queues, s.batchesAt = map[string]*queue{}, map[string][]*Batch{}
	}
	if len(s.queues) == maxQueues {
		maps.DeleteFunc(s.queues, func(_ string, q *queue) bool { return q.idle() })
	}
	if len(s.queues) == maxQueues {
		return nil
	}
	q := &queue{all: s, names: m.Databases, maxWait: longestWait}
	s.queues[m.key] = q
	return q
}

func (q *queue) idle() bool { return len(q.waiting)+q.inFlight+q.alone == 0 }

func (q *queue) push(m *Member) {
	if len(q.waiting) == 0 || m.maxWait() < q.maxWait {
		q.maxWait = m.maxWait()
	}
	m.state, q.waiting = waiting, append(q.waiting, m)
}

// moved restarts the wait of the members, unless the running batch has been given longer.
func (q *queue) moved(now time.Time) {
	if q.running == nil || now.After(q.movedAt) {
		q.movedAt = now
	}
}

func (q *queue) markDue() {
	if !q.due {
		q.due, q.all.due = true, append(q.all.due, q)
	}
}

// Waiting reports whether the member waits for its batch to start.
func (m *Member) Waiting() bool { return m.state == waiting }

// Released reports whether the member has left a queue that has stopped its batches. It must be admitted, and then
// join again. Admission thereby bounds the members that run alone, and the others can still return to batches.
func (m *Member) Released() bool { return m.state == released }

// WaitsForLock reports that a member that runs alone waits for a lock. It is idempotent.
func (m *Member) WaitsForLock() {
	if q := m.queue; !m.waited && m.state >= removed {
		if m.waited = true; m.state == alone {
			q.waiters, q.refilled = q.waiters+1, !q.handedOverAt.IsZero()
		}
	}
}

// End reports that a submission needs no more prepares. It is idempotent.
func (m *Member) End(committed bool, now time.Time) {
	q := m.queue
	if m.state == ended {
		return
	}
	switch q.observe(m, committed, now); m.state {
	case waiting:
		q.waiting = slices.DeleteFunc(q.waiting, func(other *Member) bool { return other == m })
	case alone:
		q.alone--
		if q.turnEnded(now); m.waited {
			q.waiterEnded(now)
		}
	}
	if committed && m.state >= removed && (m.waited || now.Sub(m.startedAt) <= turn(q.commit)) {
		q.all.unlocked(q.names, q.commit, m.startedAt, m.waited, now)
	}
	m.state = ended
	q.markDue()
}

func (q *queue) waiterEnded(now time.Time) {
	if q.waiters--; q.waiters == 0 {
		q.handedOverAt, q.refilled = time.Time{}, false
	}
	for _, other := range q.group {
		if q.mode == batching && other.mode == batching {
			other.aloneUntil = now.Add(other.aloneTime())
			other.moved(now)
		}
	}
}

// awaitsAlone reports whether members that run alone delay the next batch. On a hot row, it would only time out
// behind them. They count only while they keep ending, because they may be waiting for an outside lock.
func (q *queue) awaitsAlone(now time.Time) bool {
	draining := func(other *queue) bool { return other.mode == batching && other.waiters > 1 }
	return now.Before(q.aloneUntil) && (q.alone > 0 || slices.ContainsFunc(q.group, draining))
}

func (q *queue) turnEnded(now time.Time) {
	if now.Before(q.aloneUntil) {
		q.aloneUntil = now.Add(q.aloneTime())
		q.moved(now)
	}
}

// turn returns the time within which the holder of a hot row should end. It is longer on slow disks and links.
func turn(commit time.Duration) time.Duration {
	return min(max(3*commit, participants.BatchLockTimeout), longestWait)
}

// aloneTime returns the time within which a member that runs alone should end. The first may have to open connections.
func (q *queue) aloneTime() time.Duration {
	if q.work.count == 0 {
		return max(turn(q.commit), q.debt())
	}
	return turn(q.commit)
}

// waitLimit returns how long members wait for a queue that does not move.
func (q *queue) waitLimit() time.Duration { return max(q.maxWait, q.aloneTime()) }

func (q *queue) runAlone(m *Member, now time.Time) {
	q.alone++
	m.state, m.startedAt, q.aloneUntil = alone, now, now.Add(q.aloneTime())
}

func (q *queue) release(members []*Member) {
	for _, m := range members {
		m.state = released
	}
	q.leaving = append(q.leaving, members...)
}

func (q *queue) leave(members []*Member, now time.Time) {
	for _, m := range members {
		q.runAlone(m, now)
	}
	q.leaving = append(q.leaving, members...)
}

// Due reports whether Next must be called.
func (s *Queues) Due() bool { return len(s.due) > 0 }

// Earlier returns the earlier of two times, of which zero means never.
func Earlier(a, b time.Time) time.Time {
	if a.IsZero() || !b.IsZero() && b.Before(a) {
		return b
	}
	return a
}

// Wake reports that time has passed.
func (s *Queues) Wake(now time.Time) {
	s.WakeAt = time.Time{}
	s.sleeping = slices.DeleteFunc(s.sleeping, func(q *queue) bool {
		if !now.Before(q.wakeAt) {
			q.wakeAt = time.Time{}
			q.markDue()
		}
		s.WakeAt = Earlier(s.WakeAt, q.wakeAt)
		return q.wakeAt.IsZero()
	})
}

// Next advances one queue that is due. It returns the members that run alone or are released, a batch to
// start or nil, and a suspension that has just begun or nil.
func (s *Queues) Next(now time.Time) (alone []*Member, start *Batch, began *Suspended) {
	q := s.due[0]
	if q.due, s.due = false, s.due[1:]; len(q.waiting) > 0 {
		start = q.advance(now)
	}
	if alone, q.leaving = q.leaving, nil; len(q.waiting) > 0 {
		if q.wakeAt.IsZero() {
			s.sleeping = append(s.sleeping, q)
		}
		if q.wakeAt = q.movedAt.Add(q.waitLimit()); q.mode == blocked {
			q.wakeAt = now.Add(participants.BatchLockTimeout)
		} else if q.awaitsAlone(now) {
			q.wakeAt = Earlier(q.wakeAt, q.aloneUntil)
		}
		s.WakeAt = Earlier(s.WakeAt, q.wakeAt)
	}
	if q.announce {
		q.announce, began = false, &Suspended{q.names, q.reason}
	}
	return alone, start, began
}

// advance lets waiting members leave, and returns a batch if one can start.
func (q *queue) advance(now time.Time) *Batch {
	// Members that are nearly out of time go last. Otherwise, a backlog could make all others as late as they are.
	late := func(m *Member) bool { return m.Deadline.Sub(now) < m.maxWait()+q.commit }
	if slices.ContainsFunc(q.waiting, late) {
		for _, m := range q.take(late) {
			q.push(m)
		}
	}
	all := func(*Member) bool { return true }
	if q.review(now); q.mode == suspended {
		q.release(q.take(all))
	}
	for ; len(q.waiting) > 0 && q.mayRunAlone(); q.waiting = q.waiting[1:] {
		q.leave(q.waiting[:1], now)
	}
	free := q.mode == batching && q.running == nil && q.inFlight < maxInFlight && !q.awaitsAlone(now)
	switch {
	case free && len(q.waiting) > 1:
		return q.start(now)
	case free && q.inFlight == 0:
		q.leave(q.take(all), now)
	}
	return nil
}

// take removes the waiting members that wanted selects.
func (q *queue) take(wanted func(*Member) bool) (taken []*Member) {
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
