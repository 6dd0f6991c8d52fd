package coordinator

import (
	"context"
	"fmt"

	"github.com/decree-tx/decree/coordinator/internal/delivery"
	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/fsm/txn"
)

// resolve proposes a txn.Resolve, or a command that wraps one, if its precondition holds.
func (t *term) resolve(ctx context.Context, command txn.Command) (*txn.Transaction, error) {
	c := leader.Unwrap[txn.Resolve](command)
	id := BranchID{ID: c.ID, Branch: c.Branch}
	tx, err := t.DecidedBranch(id)
	if err != nil {
		return t.propose(ctx, command) // The state machine rejects it, and records that in the audit trail.
	}
	if err := t.checkBatchResolved(tx, id.Branch); err != nil {
		return nil, err
	}
	action := newDeliveryAction(ctx, t, tx, id.Branch)
	var answers <-chan commandResult
	err = betweenAttempts(ctx, func() error {
		t.mu.Lock()
		defer t.mu.Unlock()
		if err := action.checkResolve(); err != nil {
			return err
		}
		if err := t.commands.reserve(command); err != nil {
			return err
		}
		answers = t.commands.write(command)
		return nil
	})
	if err != nil {
		return nil, err
	}
	return t.commands.await(ctx, answers)
}

// checkResolve checks the precondition of a Resolve. mu is held.
//
// It must stay possible to give up on a participant that is gone, although decree calls it all the time. So a call
// in flight delays the command only at a service that is up, and further attempts in doubt do not matter once the
// operator has seen one.
func (a deliveryAction) checkResolve() error {
	t, id := a.t, a.id
	tx, err := t.DecidedBranch(id)
	if err != nil {
		return err
	}
	b := tx.Branches[id.Branch-1]
	if b.Resolved != txn.Undecided || b.Receipt == txn.Done {
		return nil // The command is a repeat, or the state machine rejects it.
	}
	if b.Owed() && t.decidedDrive(id.ID) != nil {
		q := t.queue(b.Participant)
		reason := q.deliveryStatus(id.ID).Reason // empty while the receipt is being logged
		if reason == "" || reason == delivery.Response && q.callsService() && q.deliveries.Stats().Failures < delivery.DownAfter {
			return errAttempting
		}
	}
	return a.seen.check(a.currentVersion(tx), a.seen.attempts.count == 0)
}

// checkBatchResolved refuses to resolve a member's branch while decree may still commit its batch, which would
// repeat the changes that the operator has repaired.
func (t *term) checkBatchResolved(tx *txn.Transaction, branch int) error {
	name := tx.Branches[branch-1].Participant
	batch := t.BatchOf(tx, name)
	if batch == nil {
		return nil
	}
	if b := batch.Branches[batch.Branch(name)-1]; b.Receipt == txn.Done || b.Resolved != txn.Undecided {
		return nil
	}
	return fmt.Errorf("%w: the transaction committed in batch %s; resolve that batch's branch at %q, and then this one", leader.ErrBatchFirst, batch.ID, name)
}
