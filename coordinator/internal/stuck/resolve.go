package stuck

import (
	"context"
	"fmt"

	"github.com/decree-tx/decree/coordinator/internal/delivery"
	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/fsm/txn"
)

// resolve proposes a txn.Resolve, or a command that wraps one, if its precondition holds.
func (j *Job) resolve(ctx context.Context, command txn.Command) (*txn.Transaction, error) {
	c := leader.Unwrap[txn.Resolve](command)
	id := txn.BranchID{ID: c.ID, Branch: c.Branch}
	tx, err := j.DecidedBranch(id)
	if err != nil {
		return j.term.Propose(ctx, command) // The state machine rejects it, and records that in the audit trail.
	}
	if err := j.checkBatchResolved(tx, id.Branch); err != nil {
		return nil, err
	}
	seen := j.precondition(ctx, tx, id.Branch)
	err = betweenAttempts(ctx, func() (err error) {
		tx, err = j.term.ProposeIf(ctx, command, id, func(tx *txn.Transaction, s State) error {
			return j.checkResolve(tx.Branches[id.Branch-1], s, seen)
		})
		return err
	})
	return tx, err
}

// checkResolve checks the precondition of a Resolve.
//
// It must stay possible to give up on a participant that is gone, although decree calls it all the time. So a call
// in flight delays the command only at a service that is up, and further attempts in doubt do not matter once the
// operator has seen one.
func (j *Job) checkResolve(b txn.Branch, s State, seen Version) error {
	if b.Resolved != txn.Undecided || b.Receipt == txn.Done {
		return nil // The command is a repeat, or the state machine rejects it.
	}
	// The reason is empty while the receipt is being logged.
	attempting := s.Reason == "" || s.Reason == delivery.Response && s.CallsService && s.Participant.Failures < delivery.DownAfter
	if b.Owed() && s.Transaction != nil && attempting {
		return errAttempting
	}
	return seen.check(versionOf(b, j.inDoubt(s)), seen.attempts.count == 0)
}

// checkBatchResolved refuses to resolve a member's branch while decree may still commit its batch, which would
// repeat the changes that the operator has repaired.
func (j *Job) checkBatchResolved(tx *txn.Transaction, branch int) error {
	name := tx.Branches[branch-1].Participant
	batch := j.BatchOf(tx, name)
	if batch == nil {
		return nil
	}
	if b := batch.Branches[batch.Branch(name)-1]; b.Receipt == txn.Done || b.Resolved != txn.Undecided {
		return nil
	}
	return fmt.Errorf("%w: the transaction committed in batch %s; resolve that batch's branch at %q, and then this one", leader.ErrBatchFirst, batch.ID, name)
}

// Resolve logs an operator's statement of a branch's outcome, and returns the new state. The command is a
// txn.Resolve or wraps one. Delivery to that branch then stops (R10), and clients no longer wait for a call
// in flight. Errors are txn.ErrUndecided, txn.ErrResolved, txn.ErrSettled, [ErrChanged], [leader.ErrBatchFirst] and those of the log.
func (a API) Resolve(ctx context.Context, command txn.Command) (*txn.Transaction, error) {
	j, ctx, done, err := leader.Enter(ctx, a())
	if err != nil {
		return nil, err
	}
	defer done()
	return j.resolve(ctx, command)
}
