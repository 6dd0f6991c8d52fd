// Package batching decides which submissions share a prepared transaction. It has no clock, lock or goroutine.
//
// Each set of databases has one queue. The caller reports events with the time, and then carries out what
// [Queues.Next] returns. A submission moves through these states, and can end in any of them:
//
//	joins ──▶ waiting ──▶ in a batch ──▶ removed
//	  │          │            │
//	  └──────────┴────────────┴──▶ alone
//
// Nothing waits for a batch to fill. A submission runs alone if its queue is idle, and those that arrive meanwhile
// form the next batch. batch.go decides what follows each pass, and suspension.go handles batches that do not help.
package batching

import (
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/prepare/admission"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

const (
	// MaxBytes bounds the payloads of a batch, which may be sent several times (R14).
	MaxBytes = 256 << 10
	// maxQueues bounds the sets of databases whose submissions are batched at one time (R14).
	maxQueues = 1024
	// maxInFlight lets one batch run while the previous one is decided and delivered.
	maxInFlight = 2
	// minSeats keeps submissions flowing through a queue that is stuck, each of which keeps its seat for MaxWait.
	minSeats = 32

	// The bounds of MaxWait.
	shortestWait = 2 * participants.BatchLockTimeout
	longestWait  = 500 * time.Millisecond
	timeoutPart  = 4
	// MinTimeout is the shortest timeout with which a submission can afford to wait for a batch.
	MinTimeout = timeoutPart * shortestWait
)

type state uint8

const (
	ended state = iota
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
	MaxWait   time.Duration
	Deadline  time.Time
	// First is set for a member that was removed from a batch, and names the database to prepare first. It starts
	// where it failed, so that it takes no other locks if it fails again.
	First         string
	WaitedForLock bool // set by the caller if a database reports that
	Sequential    bool // set by the caller if a deadlock has made prepares at its databases sequential

	queue   *queue
	state   state
	aloneAt time.Time
	beside  int // the members that were running alone at that time, including itself
	probe   bool
}

// MaxWait returns how long a submission waits for a queue that does not move, and then for a clean pass. That
// leaves it time to run alone.
func MaxWait(timeout time.Duration) time.Duration { return min(timeout/timeoutPart, longestWait) }

// Queues forms the batches of one leader. The zero value is ready for use.
type Queues struct {
	WakeAt time.Time // when Wake must be called, or zero

	sleeping  []*queue            // those that have a wakeAt
	queues    map[string]*queue   // by the names of their databases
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
	orderUntil time.Time // see Batch.InOrder
	cost       cost
	period     period
	probes     probes
	suspension suspension
}

// Seats returns the seats of a member's queue, which are enough for two batches, or nil if it has no queue.
func (s *Queues) Seats(m *Member) *admission.Seats {
	q := s.queueAt(m.Databases)
	if q == nil {
		return nil
	}
	q.seats.Resize(max(2*q.size(), minSeats))
	return &q.seats
}

// Join returns the position at which an admitted submission waits for a batch, from 1, or 0 if it runs alone.
func (s *Queues) Join(m *Member, now time.Time) int {
	q := s.queueAt(m.Databases)
	if m.queue = q; q == nil {
		return 0
	}
	if q.markDue(); len(q.waiting) == 0 {
		if q.idle() {
			q.suspension.busySince = now
			q.period, q.probes.delayed = period{began: now}, max(q.probes.delayed-1, 0)
		}
		if q.takePermit(now) || q.inFlight == 0 && !q.awaitsAlone(now) {
			q.runAlone(m, now)
			return 0
		}
		q.moved(now)
	}
	q.push(m)
	q.probes.delayed++
	return len(q.waiting)
}

// queueAt returns nil if there are too many queues.
func (s *Queues) queueAt(names []string) *queue {
	key := strings.Join(names, "\x00")
	if q := s.queues[key]; q != nil {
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
	q := &queue{all: s, names: names, maxWait: longestWait}
	s.queues[key] = q
	return q
}

func (q *queue) idle() bool { return len(q.waiting)+q.inFlight+q.alone == 0 }

func (q *queue) push(m *Member) {
	if len(q.waiting) == 0 || m.MaxWait < q.maxWait {
		q.maxWait = m.MaxWait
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

// End reports that a submission needs no more prepares. It is idempotent.
func (m *Member) End(committed bool, now time.Time) {
	q, took := m.queue, now.Sub(m.aloneAt)
	switch m.state {
	case ended:
		return
	case waiting:
		q.waiting = slices.DeleteFunc(q.waiting, func(other *Member) bool { return other == m })
	case alone:
		if m.probe && committed {
			q.probeCommitted(m, now)
		}
		q.compare(m, committed, now)
		if committed && m.beside == 1 && q.cost.committedAt.IsZero() { // The first batch has no better estimate.
			q.cost.commit = took * 3 / 2
		}
		q.alone--
		q.turnEnded(now)
	}
	if committed && m.state >= removed {
		q.unlocked(m.aloneAt, m.WaitedForLock, now)
	}
	if q.cost.streak++; !committed {
		q.cost.streak = 0
	}
	m.state = ended
	q.markDue()
}

// awaitsAlone reports whether members that run alone delay the next batch. On a hot row, it would only time out
// behind them. They count only while they keep ending, because they may be waiting for an outside lock.
func (q *queue) awaitsAlone(now time.Time) bool { return q.alone > 0 && now.Before(q.aloneUntil) }

func (q *queue) turnEnded(now time.Time) {
	if now.Before(q.aloneUntil) {
		q.aloneUntil = now.Add(q.turn())
		q.moved(now)
	}
}

// turn returns the time within which the holder of a hot row should end. It is longer on slow disks and links.
func (q *queue) turn() time.Duration {
	return min(max(3*q.cost.commit, participants.BatchLockTimeout), longestWait)
}

func (q *queue) runAlone(m *Member, now time.Time) {
	q.alone++
	m.state, m.aloneAt, m.beside, q.aloneUntil = alone, now, q.alone, now.Add(q.turn())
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

// Next advances one queue that is due. It returns the members that must prepare their own branches, a batch to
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
		if q.wakeAt = q.movedAt.Add(q.maxWait); q.awaitsAlone(now) {
			q.wakeAt = Earlier(q.wakeAt, q.aloneUntil)
		}
		s.WakeAt = Earlier(s.WakeAt, q.wakeAt)
	}
	if p := &q.suspension; p.draining && !p.announced {
		p.announced, began = true, &Suspended{q.names, p.reason}
	}
	return alone, start, began
}

// advance lets waiting members leave, and returns a batch if one can start.
func (q *queue) advance(now time.Time) *Batch {
	// Members that are nearly out of time go last. Otherwise, a backlog could make all others as late as they are.
	late := func(m *Member) bool { return m.Deadline.Sub(now) < m.MaxWait+q.cost.commit }
	if slices.ContainsFunc(q.waiting, late) {
		for _, m := range q.take(late) {
			q.push(m)
		}
	}
	for q.review(now); len(q.waiting) > 0 && q.takePermit(now); q.waiting = q.waiting[1:] {
		q.leave(q.waiting[:1], now)
	}
	free := q.running == nil && q.inFlight < maxInFlight && !q.awaitsAlone(now)
	switch {
	case free && len(q.waiting) > 1:
		return q.start(now)
	case free && q.inFlight == 0:
		q.leave(q.take(func(*Member) bool { return true }), now)
	case now.Sub(q.movedAt) >= q.maxWait:
		q.leave(q.take(func(m *Member) bool { return now.Sub(q.movedAt) >= m.MaxWait }), now)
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
