package reconcile

import (
	"errors"
	"slices"

	"github.com/decree-tx/decree/coordinator/internal/recovery"
	"github.com/decree-tx/decree/fsm/txn"
)

// abortInterrupted aborts the transactions that the cluster had accepted just before it halted, as far as they cannot have
// committed (R19). The others stay held for an operator.
func (j *Job) abortInterrupted() {
	state := j.recoveryState()
	if state.Scan.Halt == (txn.Stamp{}) {
		return
	}
	for tx := range j.View.Open {
		if !j.View.Cluster().Held(tx) || tx.Staged.Epoch != state.Scan.Halt.Epoch || !j.mayJudge(tx) {
			continue
		}
		branches, answered := j.askDatabases(tx)
		if !answered {
			continue
		}
		if !recovery.NeverCommitted(tx, state, branches) {
			j.markers.leftHeld[tx.ID] = true
		} else if _, err := j.propose(j.Ctx, txn.AbortHeld{ID: tx.ID}); err != nil {
			return // The next run tries again.
		} else {
			j.Logger.Info("aborted a transaction that the halt had interrupted", "txid", tx.ID)
		}
	}
	for tx := range j.View.Open { // This includes the aborts of an earlier run whose outcome was unknown (R5).
		if tx.Staged.Epoch == state.Scan.Halt.Epoch && tx.State.Decided() {
			_ = j.term.Resume(tx.ID) // It fails only if the term has ended.
		}
	}
}

// mayJudge reports whether the old cluster can no longer finish a transaction at any of its participants. It takes mu.
func (j *Job) mayJudge(tx *txn.Transaction) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	return !j.markers.leftHeld[tx.ID] && !slices.ContainsFunc(tx.Branches, func(b txn.Branch) bool {
		return !b.Missing() && (j.belongsToOldCluster(b.Participant) || j.awaitsScan(j.participant(b.Participant), j.View.Cluster()))
	})
}

// askDatabases returns the branches of a transaction that its databases have, and whether all of them have answered.
func (j *Job) askDatabases(tx *txn.Transaction) (branches []txn.FoundBranch, answered bool) {
	for _, b := range tx.Branches {
		if !j.HasMarkers(b.Participant) {
			continue
		}
		for _, e := range j.evidenceAt(j.Ctx, b.Participant, tx.ID, tx) {
			if e.Err != nil && !errors.Is(e.Err, errNoEvidence) {
				return nil, false
			}
			if found, ok := recovery.Found(b.Participant, e.Branch, e.Status); ok {
				branches = append(branches, found)
			}
		}
	}
	return branches, true
}
