// Package delivery schedules the commits and aborts that a leader owes to one participant.
//
// A [Scheduler] has no clock, lock or goroutine. The caller reports events, then calls
// [Scheduler.Dispatch] with the time, and carries out the [Acts] that it returns. Each delivery is
// in exactly one state:
//
//	Add ──▶ blocked ──▶ queued ──▶ in flight ──▶ ended
//	                      ▲            │
//	                      └── failure ─┘
//
// A blocked delivery must not be sent, because that would break a guarantee. The gates in wait.go
// are the only rules that block one. A queued delivery may be sent, and waits for its time and a
// slot (queue.go). After a failure, retry.go decides when it is due again.
//
// The scheduler keeps these invariants:
//
//   - A delivery ends only when the participant acknowledges it or the caller removes it (R10).
//   - A commit is sent only after all earlier commits that share a key with it have ended, or in one
//     run behind them (order.go).
//   - A deferred commit is not sent before the databases of its transaction have committed.
//   - The commit of a member is not sent while its batch is owed a commit (batch.go).
//   - During a hold, no commit that was decided after the hold's position is sent (R16).
//   - While a delivery is queued, a call is in flight or Acts.WakeAt is set, so none is forgotten.
package delivery

import (
	"cmp"
	"slices"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

// Config holds the limits for one participant. The caller may change them between events.
type Config struct {
	Slots   int           // the most calls that may be in flight; see pace.go
	Timeout time.Duration // of one call
	MaxRun  int           // how many commits of one key a call may carry; 0 means 1
	Backoff Backoff
	// AcknowledgeWithin is set if the application makes the deliveries. None is sent, and each is stalled after this time.
	AcknowledgeWithin time.Duration
}

// Delivery is the commit or abort of one branch. A transaction has at most one at a participant.
type Delivery struct {
	ID    txn.TxID
	Work  txn.Work
	Index uint64   // of the decision in the log
	Keys  []string // commits that share a key are sent in the order of their decisions

	// Deferred is set for a branch that is never prepared, such as a message.
	Deferred bool
	// Inherited is set if an earlier leader made the decision. That leader may have tried the delivery
	// already, so it is queued as a retry.
	Inherited bool
	// Preparing is set if the delivery needs the result of a prepare that is still in flight.
	Preparing bool
	// Databases is the state of the commits that a deferred branch must follow.
	Databases Databases
	// Batch is the batch that holds the branch's changes, until EndBatch. It is zero if there is none.
	Batch txn.TxID
}

// Databases says whether the databases of a transaction have committed.
type Databases uint8

// The states.
const (
	Committed  Databases = iota // all have, or the delivery does not depend on them
	Committing                  // some have not answered yet
	Stalled                     // one is not expected to commit soon, or has lost the commit
)

type state uint8

const (
	blocked state = iota
	queued
	inFlight
	ended
)

// entry is a delivery that the scheduler has accepted.
type entry struct {
	Delivery
	state     state
	suspended bool // see Suspend
	inLanes   bool // see Sequence

	due      time.Time // zero for a first attempt
	serial   uint64    // orders entries that are due at the same time
	position int       // in its queue, while it is queued

	attempts  int
	failed    bool   // an attempt has failed, even if that was before a Suspend
	retried   bool   // an operator has asked for the next attempt
	inDoubt   uint32 // see Status.InDoubt
	lastError string
	retry     *retryState // nil until an attempt fails
}

// Scheduler decides when each delivery to one participant is sent. Set Config before the first
// event. It is not safe for concurrent use.
type Scheduler struct {
	Config

	entries map[txn.TxID]*entry   // all that have not ended
	members map[txn.TxID][]*entry // by the batch that they wait for
	serial  uint64

	regular, aside       queue // the queued entries
	calls, asideCalls    int   // in flight; a call keeps its slot even if its entry is removed
	sending              int   // entries that are in flight
	holds                int
	holdPosition         uint64
	order                keyOrder
	health               health
	pace                 pace
	abortedBatches       []*entry       // see awaitsBatch
	awaited              []awaitedEntry // oldest first
	outgoing             []Call         // reused by Dispatch
	stalled, lastStalled []txn.TxID
}

// Acts is the work that Dispatch has made due. Its slices are valid until the next Dispatch.
type Acts struct {
	// Calls must be made, and each must be reported to Finish exactly once.
	Calls []Call
	// Stalled lists the transactions for which Status.Stalled may have become true, in no particular order.
	Stalled []txn.TxID
	// WakeAt is when Dispatch must be called again if no event comes first. It is zero if there is no need.
	WakeAt time.Time
	// Backlog is the number of queued deliveries if the participant has no capacity for more calls, and otherwise 0.
	Backlog int
}

// Call is one attempt at a delivery.
type Call struct {
	*Delivery
	// Followers are the next commits of the same key. The driver may commit them in the same call.
	Followers []Call
	// Retried is set for the first attempt after RetryNow.
	Retried bool

	entry *entry
	aside bool      // it uses one of the slots for set-aside deliveries
	paced pacedCall // unless aside is set
}

// Add accepts a delivery, and takes ownership of its Keys. If the transaction's delivery is
// suspended, Add resumes it as a first attempt, in its old place among its keys.
func (s *Scheduler) Add(d Delivery, now time.Time) {
	e := s.entries[d.ID]
	if e == nil {
		if s.entries == nil {
			s.entries = map[txn.TxID]*entry{}
		}
		e = &entry{Delivery: d, serial: s.nextSerial()}
		s.entries[d.ID] = e
		s.order.add(e)
		s.trackBatches(e)
		s.pace.added(d)
		if s.AcknowledgeWithin > 0 {
			s.awaited = append(s.awaited, awaitedEntry{e, now.Add(s.AcknowledgeWithin)})
		}
	}
	s.SetDatabases(d.ID, d.Databases)
	e.suspended = false
	if e.state == blocked {
		e.retry, e.due = nil, time.Time{}
		if d.Inherited {
			e.due = now
		}
		s.place(e)
	}
	if s.health.unresponsive(now) || e.Databases == Stalled || s.failingBatch(e) != nil {
		s.stalled = append(s.stalled, e.ID)
	}
}

// Suspend blocks a transaction's delivery until it is added again. The delivery keeps its place among
// its keys, and a call in flight continues.
func (s *Scheduler) Suspend(id txn.TxID) {
	if e := s.entries[id]; e != nil {
		e.suspended = true
		s.recheck(e)
	}
}

// Remove ends a transaction's delivery, if it has one, because the branch is no longer owed anything.
func (s *Scheduler) Remove(id txn.TxID) {
	delete(s.health.votedYes, id)
	if e := s.entries[id]; e != nil {
		s.end(e)
		s.advanceLanes(e)
	}
}

// PrepareEnded reports that a prepare at the participant has returned. The vote is txn.VoteNone if
// the call failed.
func (s *Scheduler) PrepareEnded(id txn.TxID, vote txn.Vote) {
	s.health.voted(id, vote)
	if e := s.entries[id]; e != nil && e.Preparing {
		e.Preparing = false
		s.recheck(e)
	}
}

// SetDatabases updates a delivery's Databases, and reports whether that changed it.
func (s *Scheduler) SetDatabases(id txn.TxID, to Databases) bool {
	e := s.entries[id]
	if e == nil || e.Databases == to {
		return false
	}
	if e.Databases = to; to == Stalled {
		s.stalled = append(s.stalled, id)
		s.stallLanes(e)
	}
	s.recheck(e)
	return true
}

// Hold blocks the commits that are decided after a log position, until EndHold has been called once for
// each Hold. Holds that overlap must have the same position.
func (s *Scheduler) Hold(position uint64) { s.holds, s.holdPosition = s.holds+1, position }

// EndHold ends one hold.
func (s *Scheduler) EndHold() {
	s.holds--
	s.recheckBlocked()
}

func (s *Scheduler) recheckBlocked() {
	var waiting []*entry
	for _, e := range s.entries {
		if e.state == blocked {
			waiting = append(waiting, e)
		}
	}
	slices.SortFunc(waiting, func(a, b *entry) int { return cmp.Compare(a.serial, b.serial) })
	for _, e := range waiting {
		s.place(e)
	}
}

// Dispatch returns the calls that may be made now. Call it at Acts.WakeAt, and after every event
// other than Hold and Suspend, which only block.
func (s *Scheduler) Dispatch(now time.Time) Acts {
	clear(s.outgoing)
	s.pace.setMax(s.Slots, now)
	overdueAt := s.markOverdue(now)
	s.stallMembers()
	s.releaseAborts()
	a := Acts{Calls: s.outgoing[:0], Stalled: s.stalled, WakeAt: overdueAt}
	s.stalled, s.lastStalled = s.lastStalled[:0], s.stalled
	for {
		e, at := s.next(now)
		if e == nil {
			break
		}
		if at.After(now) {
			a.WakeAt = at
			break
		}
		if s.recheck(e); e.state == queued { // a gate may have closed while it was queued
			a.Calls = append(a.Calls, s.send(e, now))
		}
	}
	if !s.pace.allows(false) {
		a.Backlog = len(s.regular)
	}
	s.outgoing = a.Calls
	return a
}

func (s *Scheduler) send(e *entry, now time.Time) Call {
	s.setState(e, inFlight)
	e.attempts++
	c := Call{Delivery: &e.Delivery, Followers: s.followers(e), Retried: e.retried, entry: e, aside: e.isAside()}
	e.retried = false
	if s.calls++; c.aside {
		s.asideCalls++
	} else {
		c.paced = s.pace.begin(e.due.IsZero(), now)
	}
	return c
}

// place blocks an entry if one of the gates is closed to it, and queues it otherwise.
func (s *Scheduler) place(e *entry) {
	if s.closedGate(e) != "" {
		s.setState(e, blocked)
	} else {
		s.setState(e, queued)
	}
}

// recheck is place for an entry that is waiting, after an event that may have opened or closed a gate.
func (s *Scheduler) recheck(e *entry) {
	if e.state == blocked || e.state == queued {
		s.place(e)
	}
}

func (s *Scheduler) end(e *entry) {
	if e.state != ended {
		s.setState(e, ended)
		delete(s.entries, e.ID)
	}
}

// setState is the only function that changes an entry's state. It keeps the queues in step.
func (s *Scheduler) setState(e *entry, to state) {
	if e.state == to {
		return
	}
	switch e.state {
	case queued:
		s.queueOf(e).remove(e)
	case inFlight:
		s.sending--
	}
	switch e.state = to; to {
	case queued:
		e.serial = s.nextSerial()
		s.queueOf(e).push(e)
	case inFlight:
		s.sending++
	}
}

func (s *Scheduler) nextSerial() uint64 {
	s.serial++
	return s.serial
}
