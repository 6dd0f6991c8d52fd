package coordinator

import (
	"context"
	"errors"
	"fmt"

	"github.com/decree-tx/decree/coordinator/internal/commitcheck"
	"github.com/decree-tx/decree/coordinator/internal/drivers"
	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// This file asks databases for their commits, commits prepared branches again, and logs losses as damage.

// The evidence of a commit that a database does not have, or may not have.
const (
	lostCommit         = "the database acknowledged the commit, but no longer has it"
	possiblyLostCommit = "the database was being restored at the time of the commit; check whether its changes are still there"
)

// CheckCommits asks a participant whether it still has the commits that it acknowledged for up to
// participants.MaxCheckedCommits transactions. It commits the branches that are only prepared, and
// records the missing ones as damage. After an error, the call can be repeated.
func (c *Coordinator) CheckCommits(ctx context.Context, participant string, txs []*txn.Transaction) (CommitCheck, error) {
	before, _ := c.view.Participant(participant)
	statuses, err := c.CommitStatuses(ctx, participant, commitcheck.BranchesAt(participant, txs...))
	if err != nil {
		return CommitCheck{}, err
	}
	if after, _ := c.view.Participant(participant); after.Revision != before.Revision {
		return CommitCheck{}, drivers.ErrReopened // The answer may be from another marker table.
	}
	return c.repairCommits(ctx, participant, commitcheck.RepairFor(txs, statuses))
}

func (c *Coordinator) repairCommits(ctx context.Context, participant string, repair commitcheck.Repair) (found CommitCheck, err error) {
	t, ctx, done, err := leader.Enter(ctx, c.current())
	if err != nil {
		return found, err
	}
	defer done()
	for _, tx := range repair.Prepared {
		switch err := t.queueFor(participant).commitAgain(ctx, tx, tx.Branch(participant)); {
		case leader.DamageIn(err) != nil:
			repair.Lost = append(repair.Lost, tx)
		case err != nil:
			return found, err
		default:
			found.Completed++
		}
	}
	missing := len(repair.Lost)
	if repair.Lost, err = t.queueFor(participant).completeBatches(ctx, repair.Lost); err != nil {
		return found, err
	}
	found.Completed += missing - len(repair.Lost)
	found.Lost, found.PossiblyLost, found.Unknown = len(repair.Lost), len(repair.PossiblyLost), repair.Unknown
	if _, err = c.eachBranch(ctx, commitcheck.BranchesAt(participant, repair.Lost...), reportLoss); err != nil {
		return found, err
	}
	_, err = c.eachBranch(ctx, commitcheck.BranchesAt(participant, repair.PossiblyLost...), reportPossibleLoss)
	return found, err
}

// CommitStatuses asks as CheckCommits does, but changes nothing. The error wraps errors.ErrUnsupported if the
// participant is not a participants.CommitChecker.
func (c *Coordinator) CommitStatuses(ctx context.Context, participant string, ids []BranchID) ([]participants.Status, error) {
	t, ctx, done, err := leader.Enter(ctx, c.current())
	if err != nil {
		return nil, err
	}
	defer done()
	return t.queueFor(participant).commitStatuses(ctx, ids)
}

func (q *participantQueue) commitStatuses(ctx context.Context, ids []BranchID) ([]participants.Status, error) {
	return q.branchStatuses(ctx, ids, false)
}

// branchStatuses passes undecided on as [participants.Branch.Undecided].
func (q *participantQueue) branchStatuses(ctx context.Context, ids []BranchID, undecided bool) (statuses []participants.Status, err error) {
	q.t.mu.Lock()
	b := q.branch(txn.TxID{}, 0, txn.Branch{})
	q.t.mu.Unlock()
	branches := make([]participants.Branch, len(ids))
	for i, id := range ids {
		b.TxID, b.Number, b.Undecided = id.ID, id.Branch, undecided
		branches[i] = b
	}
	err = q.t.pool.AskDatabase(ctx, q.name, func(ctx context.Context, p participants.Participant) (err error) {
		checker, ok := p.(participants.CommitChecker)
		if !ok {
			return fmt.Errorf("the driver cannot look for lost commits: %w", errors.ErrUnsupported)
		}
		statuses, err = checker.CheckCommits(ctx, branches)
		return err
	})
	if err == nil && len(statuses) != len(branches) {
		err = fmt.Errorf("the driver returned %d statuses for %d branches", len(statuses), len(branches))
	}
	return statuses, err
}

func (q *participantQueue) commitAgain(ctx context.Context, tx *txn.Transaction, branch int) error {
	defer q.beginRepair()()
	_, b := q.storedDelivery(tx, branch)
	ctx, cancel := context.WithTimeout(ctx, q.t.DeliveryTimeout)
	defer cancel()
	defer q.watchCommit(BranchID{ID: tx.ID, Branch: branch})
	return q.use(ctx, func(p participants.Participant) error { return p.Commit(ctx, b) })
}

// watchCommit follows an attempt to commit a branch again. Even if the response was lost, that may now be the
// database's newest commit, and so the first one that it would lose. It takes mu.
func (q *participantQueue) watchCommit(id BranchID) {
	q.t.mu.Lock()
	defer q.t.mu.Unlock()
	if q.driver.ChecksCommits() {
		q.commits.Add(id)
	}
}

func reportLoss(ctx context.Context, t *term, tx *txn.Transaction, branch int) error {
	damage := Damage{TxID: tx.ID, Participant: tx.Branches[branch-1].Participant, Branch: branch, Receipt: txn.HeuristicAbort, Evidence: lostCommit}
	return t.logLoss(ctx, damage, "damaged transaction: a database has lost a commit")
}

func reportPossibleLoss(ctx context.Context, t *term, tx *txn.Transaction, branch int) error {
	damage := Damage{TxID: tx.ID, Participant: tx.Branches[branch-1].Participant, Branch: branch, Receipt: txn.HeuristicHazard, Evidence: possiblyLostCommit}
	return t.logLoss(ctx, damage, "damaged transaction: a restore may have erased a commit")
}

func (t *term) logLoss(ctx context.Context, d Damage, message string) error {
	if _, err := t.propose(ctx, txn.ReportLoss{ID: d.TxID, Branch: d.Branch, Possible: d.Receipt == txn.HeuristicHazard}); err != nil {
		var busy *BusyError
		if errors.As(err, &busy) { // eachBranch would skip the branch, and the loss would go unreported
			return fmt.Errorf("%w: %w", ErrOutcomeUnknown, err)
		}
		return err
	}
	t.Logger.Error(message, "txid", d.TxID, "participant", d.Participant, "branch", d.Branch)
	t.ReportDamage(d)
	return nil
}
