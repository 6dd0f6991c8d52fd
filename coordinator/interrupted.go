package coordinator

import (
	"errors"
	"slices"

	"github.com/decree-tx/decree/coordinator/internal/recovery"
	"github.com/decree-tx/decree/fsm/txn"
)

// abortInterrupted aborts the transactions that the cluster had accepted just before it halted, as far as they cannot have
// committed (R19). The others stay held for an operator.
func (s *markerScan) abortInterrupted() {
	t, state := s.t, s.t.recoveryState()
	if state.Scan.Halt == (txn.Stamp{}) {
		return
	}
	for tx := range t.View.Open {
		if !t.View.Cluster().Held(tx) || tx.Staged.Epoch != state.Scan.Halt.Epoch || !s.mayJudge(tx) {
			continue
		}
		branches, answered := s.askDatabases(tx)
		if !answered {
			continue
		}
		if !recovery.NeverCommitted(tx, state, branches) {
			s.leftHeld[tx.ID] = true
		} else if _, err := t.propose(t.Ctx, txn.AbortHeld{ID: tx.ID}); err != nil {
			return // The next run tries again.
		} else {
			t.Logger.Info("aborted a transaction that the halt had interrupted", "txid", tx.ID)
		}
	}
	for tx := range t.View.Open { // This includes the aborts of an earlier run whose outcome was unknown (R5).
		if tx.Staged.Epoch == state.Scan.Halt.Epoch && tx.State.Decided() {
			_, _, _ = t.findFor(t.Ctx, tx.ID) // It starts a drive, and fails only if the term has ended.
		}
	}
}

// mayJudge reports whether the old cluster can no longer finish a transaction at any of its participants. It takes mu.
func (s *markerScan) mayJudge(tx *txn.Transaction) bool {
	s.t.mu.Lock()
	defer s.t.mu.Unlock()
	return !s.leftHeld[tx.ID] && !slices.ContainsFunc(tx.Branches, func(b txn.Branch) bool {
		return !b.Missing() && (s.belongsToOldCluster(b.Participant) || s.t.queue(b.Participant).awaitsScan(s.t.View.Cluster()))
	})
}

// askDatabases returns the branches of a transaction that its databases have, and whether all of them have answered.
func (s *markerScan) askDatabases(tx *txn.Transaction) (branches []txn.FoundBranch, answered bool) {
	for _, b := range tx.Branches {
		if !s.t.HasMarkers(b.Participant) {
			continue
		}
		for _, e := range (resolver{s.t}).evidenceAt(s.t.Ctx, b.Participant, tx.ID, tx) {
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
