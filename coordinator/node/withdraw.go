package node

import (
	"context"
	"slices"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// recheckDamage looks again for one page of the commits that are reported as lost, because a restore may have
// brought them back. It returns the cursor of the next page, which is zero after the last one.
func (w *databaseWatch) recheckDamage(ctx context.Context, cursor txn.TxID) (txn.TxID, error) {
	page, next, _ := w.n.Machine.List(fsm.Query{Participant: w.name, Damaged: true, Before: cursor, Limit: participants.MaxCheckedCommits})
	page = slices.DeleteFunc(page, func(tx *txn.Transaction) bool {
		return w.branch(tx).Receipt != txn.HeuristicAbort || w.branch(tx).Resolved != txn.Undecided
	})
	if len(page) == 0 {
		return next, nil
	}
	statuses, err := w.n.Coordinator.CommitStatuses(ctx, w.name, w.ids(page))
	for i := 0; err == nil && i < len(page); i++ {
		if statuses[i] == participants.StatusCommitted {
			err = w.withdraw(ctx, page[i])
		}
	}
	return next, err
}

// withdraw removes the damage of a commit that is back, so that no operator applies it a second time.
func (w *databaseWatch) withdraw(ctx context.Context, tx *txn.Transaction) error {
	w.n.logger.Warn("a commit that was reported as lost is in the database again", "txid", tx.ID, "participant", w.name)
	var command txn.Command = txn.ReportLoss{ID: tx.ID, Branch: tx.Branch(w.name), Withdraw: true}
	// Only a Resolve releases the messages that wait for the branch. It also excludes the branch from later checks.
	if !tx.State.Finished() || w.n.Machine.Level() < fsm.LevelVerify {
		command = txn.Resolve{ID: tx.ID, Branch: tx.Branch(w.name), As: txn.Commit}
	}
	if _, err := w.n.Coordinator.Resolve(ctx, command); err != nil || w.n.Machine.Level() < fsm.LevelVerify {
		return err
	}
	return w.n.Coordinator.WatchCommits(ctx, w.name, w.ids([]*txn.Transaction{tx}), false)
}

func (w *databaseWatch) branch(tx *txn.Transaction) *txn.Branch {
	return &tx.Branches[tx.Branch(w.name)-1]
}

func (w *databaseWatch) ids(txs []*txn.Transaction) []coordinator.BranchID {
	ids := make([]coordinator.BranchID, len(txs))
	for i, tx := range txs {
		ids[i] = coordinator.BranchID{ID: tx.ID, Branch: tx.Branch(w.name)}
	}
	return ids
}
