package coordinator

import (
	"context"
	"errors"
	"fmt"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// lostInFailover is the evidence of a commit that a promoted standby does not have.
const lostInFailover = "the database acknowledged the commit, but the server that took over in a failover does not have it"

// CommitCheck counts what [Coordinator.CheckCommits] found.
type CommitCheck struct {
	Lost      int // now reported as damage
	Completed int // found prepared, and committed again
	Unknown   int // the participant no longer has proof either way
}

// CheckCommits asks a participant whether it still has the commits that it acknowledged for up to
// participants.MaxCheckedCommits transactions. It commits the branches that are only prepared, and
// records the missing ones as damage. After an error, the call can be repeated.
func (c *Coordinator) CheckCommits(ctx context.Context, participant string, txs []*txn.Transaction) (found CommitCheck, err error) {
	t, ctx, done, err := c.enterTerm(ctx)
	if err != nil {
		return found, err
	}
	defer done()
	t.mu.Lock()
	q := t.queue(participant)
	branches := make([]participants.Branch, len(txs))
	for i, tx := range txs {
		n := tx.Branch(participant)
		branches[i] = q.branch(tx.ID, n, tx.Branches[n-1])
	}
	t.mu.Unlock()
	statuses, err := q.checkCommits(ctx, branches)
	if err != nil {
		return found, err
	}
	var lost []BranchID
	for i, b := range branches {
		switch statuses[i] {
		case participants.StatusCommitted:
		case participants.StatusAborted:
			lost = append(lost, BranchID{b.TxID, b.Number})
		case participants.StatusPrepared:
			switch err := q.commitAgain(ctx, b); {
			case damageIn(err) != nil:
				lost = append(lost, BranchID{b.TxID, b.Number})
			case err != nil:
				return found, err
			default:
				found.Completed++
			}
		default:
			found.Unknown++
		}
	}
	found.Lost = len(lost)
	_, err = c.eachBranch(ctx, lost, reportLoss)
	return found, err
}

func (q *participantQueue) checkCommits(ctx context.Context, branches []participants.Branch) (statuses []participants.Status, err error) {
	ctx, cancel := context.WithTimeout(ctx, q.t.cfg.DeliveryTimeout)
	defer cancel()
	err = q.driver.call(ctx, func(p participants.Participant) (err error) {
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

func (q *participantQueue) commitAgain(ctx context.Context, b participants.Branch) error {
	ctx, cancel := context.WithTimeout(ctx, q.t.cfg.DeliveryTimeout)
	defer cancel()
	return q.driver.call(ctx, func(p participants.Participant) error { return p.Commit(ctx, b) })
}

func reportLoss(ctx context.Context, t *term, tx *txn.Transaction, branch int) error {
	if _, err := t.propose(ctx, txn.ReportLoss{ID: tx.ID, Branch: branch}); err != nil {
		var busy *BusyError
		if errors.As(err, &busy) { // eachBranch would skip the branch, and the loss would go unreported
			return fmt.Errorf("%w: %w", ErrOutcomeUnknown, err)
		}
		return err
	}
	participant := tx.Branches[branch-1].Participant
	t.logger.Error("damaged transaction: a commit was lost in a database failover", "txid", tx.ID, "participant", participant, "branch", branch)
	if report := t.cfg.OnDamage; report != nil {
		t.mu.Lock()
		defer t.mu.Unlock()
		report(Damage{tx.ID, participant, branch, txn.HeuristicAbort, lostInFailover})
	}
	return nil
}
