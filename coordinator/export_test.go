package coordinator

import (
	"context"
	"fmt"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// This file shows the tests of two-phase commit the parts of a term that no caller can observe.

const (
	FinishVoteTimeout  = finishVoteTimeout
	MaxCallerCommands  = maxCallerCommands
	MaxExpiredPerBatch = maxExpiredPerBatch
	MaxOwedBytes       = maxOwedBytes
	MaxUnstagedWait    = maxUnstagedWait
	OpeningDelay       = leader.OpeningDelay
	ShortHoldsFor      = shortHoldsFor
	StagingHold        = stagingHold
)

var (
	PayloadBytes = leader.PayloadBytes
	SequenceOf   = sequenceOf
)

// lockedTerm returns the current term with its lock held.
func (c *Coordinator) lockedTerm() *term {
	t := c.current()
	t.mu.Lock()
	return t
}

// Leaks describes the counters of the term that are not zero.
func (c *Coordinator) Leaks() (leaks []string) {
	t := c.lockedTerm()
	defer t.mu.Unlock()
	if len(t.live) != 0 || t.bytes != 0 || t.commands.inFlight != 0 || len(t.receipts.since) != 0 || len(t.stopped.waiting) != 0 {
		leaks = append(leaks, fmt.Sprintf("the term still counts %d transactions, %d bytes, %d commands, %d receipts, %d stopped",
			len(t.live), t.bytes, t.commands.inFlight, len(t.receipts.since), len(t.stopped.waiting)))
	}
	for name, q := range t.queues {
		if q.unfinished.Len() != 0 || q.preparing() != 0 || q.deliveries.Stats().Calls+q.deliveries.Stats().Waiting != 0 {
			leaks = append(leaks, fmt.Sprintf("the queue of %s holds %d transactions, %d prepares, deliveries %+v",
				name, q.unfinished.Len(), q.preparing(), q.deliveries.Stats()))
		}
	}
	return leaks
}

// Driven counts the transactions that the term drives.
func (c *Coordinator) Driven() int {
	t := c.lockedTerm()
	defer t.mu.Unlock()
	return len(t.live)
}

// QueuedReceipts counts the transactions whose receipts wait for a log entry.
func (c *Coordinator) QueuedReceipts() int {
	t := c.lockedTerm()
	defer t.mu.Unlock()
	return len(t.receipts.since)
}

// LateTimer returns the timer of a batch that the term drives.
func (c *Coordinator) LateTimer(batch txn.TxID) *time.Timer {
	t := c.lockedTerm()
	defer t.mu.Unlock()
	return t.live[batch].batch.lateTimer
}

// PreparesInFlight returns how many prepares a participant's queue counts, and how many asynchronous ones it lists.
func (c *Coordinator) PreparesInFlight(participant string) (counted, started int) {
	t := c.lockedTerm()
	defer t.mu.Unlock()
	q := t.queue(participant)
	return q.preparing(), q.startedPrepares.len()
}

// ExpirePrepares expires a participant's asynchronous prepares several times without releasing the lock. It
// returns how many were in flight before each time.
func (c *Coordinator) ExpirePrepares(participant string, now time.Time, times int) (inFlight []int) {
	t := c.lockedTerm()
	defer t.mu.Unlock()
	q := t.queue(participant)
	for range times {
		inFlight = append(inFlight, q.startedPrepares.len())
		q.expireCalls(&q.startedPrepares, now)
	}
	return inFlight
}

func (s *startedCalls) len() (n int) {
	for c := s.first; c != nil; c = c.startedCall.next {
		n++
	}
	return n
}

// BetweenRuns reports whether a keyed request is waiting to start its next run.
func (c *Coordinator) BetweenRuns(owner txn.Owner, key string) bool {
	k := c.requests.find(owner, key)[0]
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.pause != nil
}

// TestTerm is a term that a test can still call after it has ended.
type TestTerm struct{ t *term }

// Term returns the current term.
func (c *Coordinator) Term() TestTerm { return TestTerm{c.current()} }

// ProposeCommand proposes a command as a caller's request does.
func (t TestTerm) ProposeCommand(ctx context.Context, c txn.Command) (*txn.Transaction, error) {
	return t.t.propose(ctx, c)
}

// JournalOf returns the journal that a call to a branch would get.
func (t TestTerm) JournalOf(id txn.TxID, branch int, keeps bool) participants.Journal {
	t.t.mu.Lock()
	defer t.t.mu.Unlock()
	return t.t.journalOf(id, branch, keeps)
}

// EnlistIn finds a transaction's drive, and returns the rest of an Enlist call.
func (t TestTerm) EnlistIn(ctx context.Context, id txn.TxID) (func(context.Context, txn.Branch) (*txn.Transaction, error), error) {
	d, _, err := t.t.findFor(ctx, id)
	return d.enlist, err
}

// Queues counts the participants' queues. The term must have ended.
func (t TestTerm) Queues() int { return len(t.t.queues) }
