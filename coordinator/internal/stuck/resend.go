package stuck

import (
	"context"
	"errors"

	"github.com/decree-tx/decree/coordinator/internal/delivery"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

var errNoKey = errors.New("only a request to a service can get a new idempotency key")

// ResendDeliveries makes damaged deliveries to services pending again, under new idempotency keys if newKey is
// set. It also applies to pending deliveries, and releases those that wait for their transaction's databases.
// The change is replicated, and the call does not wait for the attempts. skipped is as for RetryDeliveries.
// After an error, some branches may have been resent. See also [IfUnchanged].
func (a API) ResendDeliveries(ctx context.Context, ids []txn.BranchID, newKey bool) (skipped []error, err error) {
	return a.eachBranch(ctx, ids, func(ctx context.Context, j *Job, tx *txn.Transaction, branch int) error {
		seen, wasOwed := j.precondition(ctx, tx, branch), tx.Branches[branch-1].Owed()
		return betweenAttempts(ctx, func() error {
			tx, err := j.DecidedBranch(txn.BranchID{ID: tx.ID, Branch: branch})
			if err != nil {
				return err
			}
			if stored := tx.Branches[branch-1]; wasOwed && !stored.Owed() {
				return notOwed(stored)
			}
			return j.resend(ctx, tx, branch, seen, newKey)
		})
	})
}

// resend asks the driver for the branch's new record, and replicates it.
func (j *Job) resend(ctx context.Context, tx *txn.Transaction, branch int, seen Version, newKey bool) error {
	stored := tx.Branches[branch-1]
	switch err := stored.CheckResend(); {
	case errors.Is(err, txn.ErrSettled):
		return notOwed(stored)
	case err != nil:
		return err
	}
	command := txn.Resend{ID: tx.ID, Branch: branch, Record: stored.Record, Replaces: txn.RecordSum(stored.Record)}
	err := j.pool.Get(stored.Participant).Call(ctx, func(p participants.Participant) error {
		resender, ok := p.(participants.Resender)
		if !ok && newKey {
			return errNoKey
		} else if !ok {
			return nil
		}
		kind, b := j.term.Request(tx, branch)
		record, err := resender.Resend(kind, b, newKey)
		command.Record = string(record)
		return err
	})
	if err != nil {
		return err
	}
	_, err = j.term.ProposeIf(ctx, command, txn.BranchID{ID: tx.ID, Branch: branch}, func(tx *txn.Transaction, s State) error {
		// An owed branch without a reason to wait has a receipt that is not logged yet.
		now := tx.Branches[branch-1]
		if now.Record != stored.Record || now.Owed() != stored.Owed() || now.Owed() && (s.Reason == "" || s.Reason == delivery.Response || s.Reason == delivery.Log) {
			return errAttempting
		}
		return seen.check(versionOf(now, j.inDoubt(s)), newKey)
	})
	if err == nil {
		j.Logger.Info("an operator resent a delivery", "txid", tx.ID, "branch", branch, "new_key", newKey)
	}
	return err
}
