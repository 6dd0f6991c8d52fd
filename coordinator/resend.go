package coordinator

import (
	"context"
	"errors"

	"github.com/decree-tx/decree/fsm/async"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

var errNoKey = errors.New("only a request to a service can get a new idempotency key")

// ResendDeliveries makes damaged deliveries to services pending again, under new idempotency keys if newKey is
// set. It also applies to pending deliveries, and releases those that wait for their transaction's databases.
// The change is replicated, and the call does not wait for the attempts. skipped is as for RetryDeliveries.
// After an error, some branches may have been resent.
func (c *Coordinator) ResendDeliveries(ctx context.Context, ids []BranchID, newKey bool) (skipped []error, err error) {
	return c.eachBranch(ctx, ids, func(ctx context.Context, t *term, tx *txn.Transaction, branch int) error {
		stored := tx.Branches[branch-1]
		switch err := stored.CheckResend(); {
		case errors.Is(err, txn.ErrSettled):
			return notOwed(stored)
		case err != nil:
			return err
		}
		q := t.queueFor(stored.Participant)
		command := txn.Resend{ID: tx.ID, Branch: branch, Record: stored.Record, Replaces: txn.RecordSum(stored.Record)}
		err := q.driver.call(ctx, func(p participants.Participant) error {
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
		if err == nil {
			_, err = t.propose(ctx, command)
		}
		if err == nil {
			t.logger.Info("an operator resent a delivery", "txid", tx.ID, "branch", branch, "new_key", newKey)
			t.retryNow(stored.Participant, tx.ID)
		}
		return err
	})
}

// resumeResent starts a drive for a finished transaction that a Resend has reopened. If the command's outcome is
// unknown, it waits for a barrier first (R5). mu is held.
func (t *term) resumeResent(id txn.TxID, fate txn.Fate) {
	if fate != txn.Unclear {
		_, _, _ = t.lookup(id) // it starts a drive for an unfinished transaction, and there is nothing else to do
		return
	}
	t.work.Go(func() {
		for attempt := 0; t.log.Barrier(t.ctx) != nil; attempt++ {
			if !async.Sleep(t.ctx, t.backoff(attempt)) {
				return
			}
		}
		t.mu.Lock()
		defer t.mu.Unlock()
		t.resumeResent(id, txn.Applied)
	})
}
