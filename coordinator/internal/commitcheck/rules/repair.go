package rules

import (
	"slices"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// RepairFor returns what to do about acknowledged commits with these statuses.
func RepairFor(txs []*txn.Transaction, statuses []participants.Status) (r Repair) {
	for i, tx := range txs {
		switch statuses[i] {
		case participants.StatusCommitted:
			r.intact = append(r.intact, tx)
		case participants.StatusAborted:
			r.Lost = append(r.Lost, tx)
		case participants.StatusPrepared:
			r.Prepared = append(r.Prepared, tx)
		case participants.StatusPossiblyLost:
			r.PossiblyLost = append(r.PossiblyLost, tx)
		default:
			r.Unknown++
		}
	}
	return r
}

// ReportedLost reduces a page of damaged transactions to the commits that a restore could bring back.
func (d Database) ReportedLost(page []*txn.Transaction) []*txn.Transaction {
	return slices.DeleteFunc(page, func(tx *txn.Transaction) bool {
		return d.branch(tx).Receipt != txn.HeuristicAbort || d.branch(tx).Resolved != txn.Undecided
	})
}

// Withdrawals returns the step that removes the damage of the commits that are back, so that no operator applies
// them a second time.
func (d Database) Withdrawals(txs []*txn.Transaction, statuses []participants.Status) (step Withdraw) {
	for i, tx := range txs {
		if statuses[i] != participants.StatusCommitted || d.branch(tx).Receipt == txn.Done {
			continue
		}
		w := Withdrawal{Command: txn.ReportLoss{ID: tx.ID, Branch: tx.Branch(d.Name), Withdraw: true}}
		// Only a Resolve releases the messages that wait for the branch. It also excludes it from full checks.
		if !tx.State.Finished() {
			w.Command = txn.Resolve{ID: tx.ID, Branch: tx.Branch(d.Name), As: txn.Commit}
		}
		w.Then.Commits = d.commitsOf(tx)
		step = append(step, w)
	}
	return step
}

// Repairs tracks the commits at a database that the hold of a consistent read does not control: those that are
// sent again, and those that an operator has resolved as committed. A read that overlaps one must fail.
type Repairs struct {
	events   uint64
	inFlight int
	settled  uint64 // one more than events was when no resolved branch was found prepared
}

// Begin records that a commit is being sent again.
func (r *Repairs) Begin() { r.events++; r.inFlight++ }

// End records that such a call has returned.
func (r *Repairs) End() { r.events++; r.inFlight-- }

// Resolved records that an operator has resolved a branch as committed. It may still be prepared.
func (r *Repairs) Resolved() { r.events++ }

// Mark is called before a snapshot. Unless settled is true, the read must first check that no resolved branch is
// prepared, and then call Settle.
func (r *Repairs) Mark() (mark uint64, settled bool) { return r.events, r.settled > r.events }

// Settle records that no resolved branch was prepared after a mark.
func (r *Repairs) Settle(mark uint64) { r.settled = max(r.settled, mark+1) }

// Since reports whether such a commit may have taken effect since a mark.
func (r *Repairs) Since(mark uint64) bool { return r.events != mark || r.inFlight > 0 }
