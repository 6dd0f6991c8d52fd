package recovery

import (
	"slices"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// ProbedBranches is the most branch numbers that a participant is asked about beyond those that the log has. Few
// transactions have more participants.
const ProbedBranches = 16

// Found converts what a participant shows of a branch. It returns false if that proves nothing, or if the log could not
// store it. Applications write marker rows themselves, so a number may be out of range.
func Found(participant string, number int, status participants.Status) (f txn.FoundBranch, ok bool) {
	f = txn.FoundBranch{Participant: participant, Number: number}
	switch status {
	case participants.StatusCommitted:
		f.Ended = txn.Commit
	case participants.StatusAborted:
		f.Ended = txn.Abort
	case participants.StatusPrepared:
	default:
		return f, false
	}
	return f, number >= 1 && number <= txn.MaxBranches
}

// PossibleNumbers returns the numbers that a participant's branch may have in a transaction with at most the given number
// of branches. It returns none if the log has that branch.
func PossibleNumbers(tx *txn.Transaction, participant string, branches int) (numbers []int) {
	if tx.Branch(participant) != 0 {
		return nil
	}
	for i, b := range tx.Branches {
		if b.Missing() {
			numbers = append(numbers, i+1)
		} else {
			branches--
		}
	}
	for n := range min(max(branches, 1), ProbedBranches, txn.MaxBranches-len(tx.Branches)) {
		numbers = append(numbers, len(tx.Branches)+1+n)
	}
	return numbers
}

// NeverCommitted reports whether a transaction may be aborted that was staged in the epoch of txn.Scan.Halt and is still
// undecided. The scan must have finished its databases, and found is what they have of its branches.
//
// The halted log has no decision for it, so the question is whether the history that was lost before the halt had the same
// txid. The leader generates the txid of a run with a key, so that history cannot have it. A client may have sent its own
// txid again, so the databases must show that no branch has committed or could still commit.
func NeverCommitted(tx *txn.Transaction, r txn.Recovery, found []txn.FoundBranch) bool {
	if tx.Key() != "" {
		return !slices.ContainsFunc(found, func(f txn.FoundBranch) bool { return f.Ended == txn.Commit })
	}
	uncovered := func(b txn.Branch) bool {
		table, _ := r.Scan.Table(b.Participant)
		return !table.Complete
	}
	return !tx.Interactive && tx.ID.Time() >= r.LostSince.Add(-txn.MaxSkew) && !slices.ContainsFunc(tx.Branches, uncovered) &&
		!slices.ContainsFunc(found, func(f txn.FoundBranch) bool { return f.Ended != txn.Abort })
}
