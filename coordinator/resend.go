package coordinator

import (
	"context"
	"errors"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/delivery"
	"github.com/decree-tx/decree/coordinator/internal/drive"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

var errNoKey = errors.New("only a request to a service can get a new idempotency key")

// ResendDeliveries makes damaged deliveries to services pending again, under new idempotency keys if newKey is
// set. It also applies to pending deliveries, and releases those that wait for their transaction's databases.
// The change is replicated, and the call does not wait for the attempts. skipped is as for RetryDeliveries.
// After an error, some branches may have been resent. See also [IfUnchanged].
func (c *Coordinator) ResendDeliveries(ctx context.Context, ids []BranchID, newKey bool) (skipped []error, err error) {
	return c.eachBranch(ctx, ids, func(ctx context.Context, t *term, tx *txn.Transaction, branch int) error {
		action, wasOwed := newDeliveryAction(ctx, t, tx, branch), tx.Branches[branch-1].Owed()
		return betweenAttempts(ctx, func() error {
			tx, err := t.DecidedBranch(action.id)
			if err != nil {
				return err
			}
			if stored := tx.Branches[branch-1]; wasOwed && !stored.Owed() {
				return notOwed(stored)
			}
			return action.resend(ctx, tx, newKey)
		})
	})
}

// resend asks the driver for the branch's new record, and replicates it.
func (a deliveryAction) resend(ctx context.Context, tx *txn.Transaction, newKey bool) error {
	t, branch := a.t, a.id.Branch
	stored := tx.Branches[branch-1]
	switch err := stored.CheckResend(); {
	case errors.Is(err, txn.ErrSettled):
		return notOwed(stored)
	case err != nil:
		return err
	}
	q := t.queueFor(stored.Participant)
	command := txn.Resend{ID: tx.ID, Branch: branch, Record: stored.Record, Replaces: txn.RecordSum(stored.Record)}
	err := q.driver.Call(ctx, func(p participants.Participant) error {
		resender, ok := p.(participants.Resender)
		if !ok && newKey {
			return errNoKey
		} else if !ok {
			return nil
		}
		kind, b := q.storedDelivery(tx, branch)
		record, err := resender.Resend(kind, b, newKey)
		command.Record = string(record)
		return err
	})
	if err != nil {
		return err
	}
	answers, err := a.writeResend(q, command, stored, newKey)
	if err == nil {
		_, err = t.commands.await(ctx, answers)
	}
	if err == nil {
		t.Logger.Info("an operator resent a delivery", "txid", tx.ID, "branch", branch, "new_key", newKey)
	}
	return err
}

// writeResend proposes a Resend that was built from stored, and suspends the delivery until resendEnded. No attempt
// may overlap the command, because its receipt would end the resent branch before anything is sent. It takes mu.
func (a deliveryAction) writeResend(q *participantQueue, c txn.Resend, stored txn.Branch, newKey bool) (<-chan commandResult, error) {
	a.t.mu.Lock()
	defer a.t.mu.Unlock()
	tx, err := a.t.DecidedBranch(a.id)
	if err != nil {
		return nil, err
	}
	// An owed branch without a reason to wait has a receipt that is not logged yet.
	now, reason := tx.Branches[c.Branch-1], q.deliveryStatus(c.ID).Reason
	if now.Record != stored.Record || now.Owed() != stored.Owed() || now.Owed() && (reason == "" || reason == delivery.Response || reason == delivery.Log) {
		return nil, errAttempting
	}
	if err := a.seen.check(a.currentVersion(tx), newKey); err != nil {
		return nil, err
	}
	if err := a.t.commands.reserve(c); err != nil {
		return nil, err
	}
	q.deliveries.Suspend(c.ID)
	return a.t.commands.write(c), nil
}

// resendEnded handles the result of a Resend, and resumes the delivery whether or not it was applied. mu is held.
func (t *term) resendEnded(c txn.Resend, tx *txn.Transaction, err error) {
	if err == nil {
		t.queue(tx.Branches[c.Branch-1].Participant).deliveries.RetryNow(c.ID, time.Now())
	}
	d := t.live[c.ID]
	if d == nil {
		t.resumeResent(c.ID, fateOf(err))
		return
	}
	d.carryOut(d.OnOtherCommand(fateOf(err), tx), err)
	w := txn.Work{Kind: txn.CommitBranch, Branch: c.Branch}
	if !d.Decided() || !d.Wants(w) {
		return // A drive that has stopped is replaced, which resumes the delivery.
	}
	if d.Transaction().Decision() == txn.Abort {
		w.Kind = txn.AbortBranch
	}
	if q := t.queue(d.Branches()[c.Branch-1].Participant); q.deliveryStatus(c.ID).Reason == delivery.Log {
		q.addDelivery(d, w)
	}
}

// resumeResent starts a drive for a finished transaction that a Resend has reopened. If the command's outcome is
// unknown, it waits for a barrier first (R5). mu is held.
func (t *term) resumeResent(id txn.TxID, fate drive.Fate) {
	if fate != drive.Unclear {
		_, _, _ = t.lookup(id) // it starts a drive for an unfinished transaction, and there is nothing else to do
		return
	}
	t.Go(func() {
		if !t.AwaitBarrier() {
			return
		}
		t.mu.Lock()
		defer t.mu.Unlock()
		t.resumeResent(id, drive.Applied)
	})
}
