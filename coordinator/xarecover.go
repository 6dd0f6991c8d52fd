package coordinator

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/coordinator/internal/xarecovery"
	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// This file chooses the branches that applications finish at XA participants, which the leader cannot call. It takes the
// place of both the retries and the orphan scan. xaacknowledge.go records the results.

// XAScan is what one instance of an application has found at an XA participant.
type XAScan = xarecovery.Scan

// XAWork lists the transactions whose branches an instance must finish and then acknowledge.
type XAWork struct {
	Commit, Rollback []txn.TxID
	Horizon          txn.Time // no transaction that began before it needs its marker rows any more
}

// maxXAWork is small enough for an instance to finish before the branches are given to another.
const maxXAWork = 100

// RecoverXA records a scan, and returns the instance's work. It logs a presumed abort for an unknown transaction that
// no instance is running (R6). It never returns one that is undecided, or whose outcome has expired or was lost.
func (c *Coordinator) RecoverXA(ctx context.Context, participant string, scan XAScan) (XAWork, error) {
	t, ctx, done, err := leader.Enter(ctx, c.current())
	if err != nil {
		return XAWork{}, err
	}
	defer done()
	q, err := t.xaQueue(participant)
	if err != nil {
		return XAWork{}, err
	}
	scan.Error = leader.TruncateDetail(scan.Error)
	work, unknown := q.assignXA(scan)
	var presumptions sync.WaitGroup
	var mu sync.Mutex // guards work
	for _, id := range unknown {
		presumptions.Go(func() {
			// If this fails or the transaction is staged first, a later scan finds the branch again.
			if tx, err := t.propose(ctx, txn.Presume{ID: id}); err == nil && tx.Decision() == txn.Abort {
				mu.Lock()
				defer mu.Unlock()
				work.Rollback = append(work.Rollback, id)
			}
		})
	}
	presumptions.Wait()
	return work, nil
}

// xaQueue returns the queue of an XA participant. It takes mu.
func (t *term) xaQueue(participant string) (*participantQueue, error) {
	switch r, ok := t.View.Participant(participant); {
	case t.Halted:
		return nil, t.HaltedError()
	case !ok:
		return nil, fmt.Errorf("%w %q", ErrUnknownParticipant, participant)
	case !t.IsXA(participant):
		return nil, fmt.Errorf("%w: %q has the driver %s, but an XA resource needs a participant with the driver xa", ErrInvalid, participant, r.Driver)
	}
	return t.queueFor(participant), nil
}

// assignXA chooses an instance's work. The transactions in unknown are not in the log. It takes mu.
func (q *participantQueue) assignXA(scan XAScan) (work XAWork, unknown []txn.TxID) {
	t := q.t
	t.mu.Lock()
	defer t.mu.Unlock()
	now := time.Now()
	work.Horizon = q.beforeUnfinished(t.View.Cluster().Horizon)
	var overdue []txn.TxID
	q.unfinished.Ascend(func(id txn.TxID) bool {
		if q.deliveries.Status(id, now).Stalled {
			overdue = append(overdue, id)
		}
		return true
	})
	for _, id := range q.recovery.Report(scan, overdue, now) {
		switch kind, presume := q.nextXAStep(id); {
		case presume:
			unknown = append(unknown, id)
		case kind == txn.CommitBranch:
			work.Commit = append(work.Commit, id)
		case kind == txn.AbortBranch:
			work.Rollback = append(work.Rollback, id)
		default:
			continue
		}
		if q.recovery.Assign(id, now); len(unknown)+len(work.Commit)+len(work.Rollback) == maxXAWork {
			break
		}
	}
	if prepared, err := q.recovery.Prepared(now); err == nil {
		result := scanResult{at: q.recovery.Scanned}
		for id, why := range prepared {
			if why != "" {
				result.left.add(orphan{branchKey: branchKey{txid: id}}, why)
			}
		}
		result.orphans = len(result.left) + len(unknown)
		t.orphans.found[q.name] = result
	}
	q.dispatchDeliveries()
	return work, unknown
}

// nextXAStep says how to end a transaction's branch, or that its abort must be logged first. It returns neither if
// the branch has to wait. mu is held.
func (q *participantQueue) nextXAStep(id txn.TxID) (kind txn.WorkKind, presume bool) {
	d, tx, err := q.t.lookup(id)
	switch {
	case errors.Is(err, txn.ErrOtherGroup):
		q.recovery.Leave(id, leftToOtherGroup)
		return 0, false
	case errors.Is(err, txn.ErrExpired), errors.Is(err, txn.ErrLost):
		q.recovery.Leave(id, leftUnresolved)
		return 0, false
	case err != nil:
		return 0, errors.Is(err, txn.ErrUnknown)
	case d != nil && !d.Decided():
		return 0, false
	case d != nil:
		tx = d.Transaction()
	}
	switch n := tx.Branch(q.name); {
	case n == 0:
	case q.recovery.Messages && tx.Branches[n-1].Resolved == txn.Abort: // An operator has discarded the messages.
		return txn.AbortBranch, false
	case txn.Contradicted(tx, q.name, n):
		q.recovery.Leave(id, leftContradicted)
		return 0, false
	case tx.Branches[n-1].Receipt.Heuristic() && tx.Branches[n-1].Resolved == txn.Commit:
		q.recovery.Leave(id, leftRepaired)
		return 0, false
	case d != nil && d.Owes(n):
		if database := q.awaitedDatabase(d); database != "" {
			q.deliveries.Stall(id, fmt.Sprintf("waits for %s to commit, or for its damage to be resolved as committed", database))
			return 0, false
		}
		d.recording.Branch(n).DeliverySent(q.t.clock.Now())
	}
	// An XID names its participant, so no other one can claim the branch.
	return txn.Orphan(tx, q.name, max(tx.Branch(q.name), 1), true), false
}

// awaitedDatabase returns a participant that must commit before this one, so that a message does not arrive before
// its row. mu is held.
func (q *participantQueue) awaitedDatabase(d *txDrive) string {
	if q.recovery.Messages && d.Transaction().Decision() == txn.Commit {
		for _, n := range d.Uncommitted() {
			if other := q.t.queue(d.Branches()[n-1].Participant); !other.xa || !other.recovery.Messages {
				return other.name
			}
		}
	}
	return ""
}

// waitsForApplication reports whether an owed branch cannot end before the application has acknowledged one. The
// application first needs the decision, so it must not wait for such a branch. mu is held.
func (d *txDrive) waitsForApplication(branch int) bool {
	for _, n := range append(d.AwaitedBy(branch), branch) {
		if d.t.queue(d.Branches()[n-1].Participant).xa && d.Branches()[n-1].Owed() {
			return true
		}
	}
	return false
}

// firstXAScan is how long a new leader waits for a scan before it reports that there is none. Instances scan every
// two seconds.
const firstXAScan = 3 * time.Second

// listReported is listPrepared for an XA participant. A branch has the number 0 if the log does not have it.
func (q *participantQueue) listReported(ctx context.Context) (found []participants.Branch, err error) {
	for {
		q.t.mu.Lock()
		prepared, err := q.recovery.Prepared(time.Now())
		q.t.mu.Unlock()
		if err != nil && time.Since(q.t.Began) < firstXAScan && async.Sleep(ctx, leader.PollInterval) {
			continue
		}
		for id := range prepared {
			b := participants.Branch{TxID: id}
			if tx, known := q.t.View.Transaction(id); known {
				b.Number = tx.Branch(q.name)
			}
			found = append(found, b)
		}
		return found, err
	}
}
