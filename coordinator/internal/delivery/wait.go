package delivery

import (
	"cmp"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

// Reason says what a delivery is waiting for. The API and the command line show it as it is.
type Reason string

// The reasons. If several apply, a delivery has the first.
const (
	// It is in flight.
	Response Reason = "response"

	// It is blocked.
	Log         Reason = "log"         // the leader must learn whether a command for the transaction was logged
	Application Reason = "application" // only the application can reach the participant
	Prepare     Reason = "prepare"     // the branch's prepare is still in flight
	Batch       Reason = "batch"       // a batch that may hold the branch has not been acknowledged
	Database    Reason = "database"    // a database of the same transaction has not acknowledged the commit
	Read        Reason = "read"        // a consistent read is opening its snapshots
	KeyOrder    Reason = "key-order"   // an earlier commit with the same key has not ended

	// It is queued.
	SetAside Reason = "set-aside" // it keeps failing although the participant is up, and is retried slowly
	Pause    Reason = "pause"     // the participant is down or has asked for a pause
	Retry    Reason = "backoff"   // its last attempt failed, and the next one is not due yet
	Slot     Reason = "slot"      // it is due, but too many calls are in flight
)

// gates are the rules that block a delivery. To add a reason for waiting, add it here, and call recheck
// in the event that opens the gate.
var gates = [...]struct {
	reason Reason
	closed func(*Scheduler, *entry) bool
}{
	{Log, func(_ *Scheduler, e *entry) bool { return e.suspended }},
	{Application, func(s *Scheduler, _ *entry) bool { return s.AcknowledgeWithin > 0 }},
	{Prepare, func(_ *Scheduler, e *entry) bool { return e.Preparing }},
	{Batch, (*Scheduler).awaitsBatch},
	{Database, func(_ *Scheduler, e *entry) bool { return e.Databases != Committed }},
	{Read, (*Scheduler).isHeld},
	// This gate must be last: a follower may be sent if KeyOrder is its only closed gate.
	{KeyOrder, func(s *Scheduler, e *entry) bool { return !s.order.isFirst(e) }},
}

func (s *Scheduler) isHeld(e *entry) bool {
	return s.holds > 0 && e.Work.Kind == txn.CommitBranch && e.Index > s.holdPosition
}

// closedGate returns the reason of the first gate that blocks an entry, or "" if all are open.
func (s *Scheduler) closedGate(e *entry) Reason {
	for _, gate := range gates {
		if gate.closed(s, e) {
			return gate.reason
		}
	}
	return ""
}

func (s *Scheduler) reason(e *entry, now time.Time) Reason {
	switch at := s.dueAt(e); {
	case e.state == inFlight:
		return Response
	case s.closedGate(e) != "":
		return s.closedGate(e)
	case e.isAside():
		return SetAside
	case !at.After(now):
		return Slot
	case at.After(e.due):
		return Pause
	default:
		return Retry
	}
}

// Status describes one delivery.
type Status struct {
	Reason Reason
	Keys   []string // sorted; must not be modified
	// Failing is set from a failed attempt until the delivery ends or is resumed. LastError is that
	// attempt's error. Next is when the retry is due, or zero if none is queued.
	Failing   bool
	SetAside  bool
	LastError string
	Next      time.Time
	// InDoubt counts the failed attempts that may have taken effect.
	InDoubt uint32
	// Behind is the failing delivery that this one waits for because of its batch or its keys, or nil.
	Behind *Delivery
	// Stalled is set if the delivery is not expected to succeed soon: it has failed, it is behind one
	// that has, its databases are stalled, or its participant is down or has asked for a pause.
	Stalled bool
}

// Status describes a transaction's delivery. It is the zero Status if there is none.
func (s *Scheduler) Status(id txn.TxID, now time.Time) Status {
	e := s.entries[id]
	if e == nil {
		return Status{}
	}
	status := Status{Reason: s.reason(e, now), Keys: e.Keys, Failing: e.retry != nil, SetAside: e.isAside(), LastError: e.lastError, InDoubt: e.inDoubt}
	if status.Failing && e.state == queued {
		status.Next = s.dueAt(e)
	}
	if ahead := cmp.Or(s.failingBatch(e), s.order.failingAhead(e, maxLanesSearched)); ahead != nil {
		status.Behind = &ahead.Delivery
	}
	status.Stalled = s.isStalled(e, now)
	return status
}

func (s *Scheduler) isStalled(e *entry, now time.Time) bool {
	return e.failed || e.Databases == Stalled || s.health.unresponsive(now) || s.failingBatch(e) != nil || s.order.failingAhead(e, maxLanesSearched) != nil
}

// CountStalled returns the number of deliveries whose Status is Stalled. Unlike Stats, it may visit every delivery.
func (s *Scheduler) CountStalled(now time.Time) (n int) {
	if s.health.unresponsive(now) {
		return len(s.entries)
	}
	for _, e := range s.entries {
		if s.isStalled(e, now) {
			n++
		}
	}
	return n
}

// Stats describes all deliveries to the participant.
type Stats struct {
	Calls    int // in flight
	Waiting  int // deliveries that are blocked or queued
	Queued   int // deliveries that are queued and not set aside
	SetAside int // deliveries that are set aside, including those in flight

	Failures       int       // consecutive failures that were attributed to the participant
	FailingSince   time.Time // of the first of them
	LastError      string    // of the last of them
	SetAsideError  string    // of the last failure of a set-aside delivery
	ThrottledUntil time.Time // the end of the last pause that the participant asked for
}

// Limit returns the current limit on the calls in flight.
func (s *Scheduler) Limit() int { return cmp.Or(s.pace.limit.Current(), s.Slots) }

// Stats returns the current counts.
func (s *Scheduler) Stats() Stats {
	h := &s.health
	stats := Stats{
		Calls: s.calls, Waiting: len(s.entries) - s.sending, Queued: len(s.regular), SetAside: len(s.aside) + s.asideCalls,
		Failures: h.failures, ThrottledUntil: h.throttledUntil,
	}
	if h.failures > 0 {
		stats.FailingSince, stats.LastError = h.failingSince, h.lastError
	}
	if stats.SetAside > 0 {
		stats.SetAsideError = h.asideError
	}
	return stats
}
