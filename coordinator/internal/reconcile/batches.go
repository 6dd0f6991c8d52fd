package reconcile

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// A member leaves no trace in a database while its batch is only prepared. The scans and the
// operator's decisions therefore settle the batch first.

// batchingParticipants returns the participants whose registration allows batches.
func (j *Job) batchingParticipants() (names []string) {
	for _, r := range j.View.Participants() {
		if j.Drivers.Batches(r) {
			names = append(names, r.Name)
		}
	}
	return names
}

// ScanBatches ends the previous leader's orphaned batches, and reports whether any participant can have one.
func (j *Job) ScanBatches() bool {
	names := j.batchingParticipants()
	leader.ForEach(j.Ctx, names, func(name string) {
		err := j.endEarly(j.participant(name), func(id txn.TxID) bool { return id.IsBatch() && !neverPresumed(j.View.Cluster(), id) })
		if err != nil { // The regular scan warns about it.
			j.Logger.Debug("cannot scan for orphaned batches", "participant", name, "error", err)
		}
	})
	return len(names) > 0
}

// settleBatchesFirst is beforeDecisions, but also delivers a committed batch that is in the way, so that the operator
// need not repeat the request. beforeDecisions comes after each check, so it sees the rows of a batch that has just ended.
func (j *Job) settleBatchesFirst(ctx context.Context, commands []txn.Command, force bool) error {
	for delivered := map[txn.TxID]bool{}; ; {
		batch, refusal := j.checkBatchesDecided(ctx, commands)
		if err := j.beforeDecisions(ctx, commands, force); err != nil {
			return err
		}
		if !errors.Is(refusal, leader.ErrBatchFirst) || j.DecidedState(batch) == nil || delivered[batch] {
			return refusal
		}
		delivered[batch] = true
		j.endFound(ctx, []txn.TxID{batch})
	}
}

// checkBatchesDecided refuses to decide a transaction without evidence while a prepared batch is unresolved. Only
// the outcome of that batch shows which transactions were its members (R15).
func (j *Job) checkBatchesDecided(ctx context.Context, commands []txn.Command) (txn.TxID, error) {
	batch, found := j.unresolvedBatch(ctx)
	for _, c := range commands {
		id := c.Transaction()
		if !found || id.IsBatch() || !j.needsOperator(id) {
			continue
		}
		u, err := j.evidence(ctx, id)
		if err != nil {
			return batch, err
		}
		if !slices.ContainsFunc(u.Evidence, func(e Evidence) bool { return e.Status != participants.StatusUnknown }) {
			return batch, fmt.Errorf("%w: transaction %s may be a member of batch %s; decide that batch on its own, and look at the evidence again when it is no longer prepared", leader.ErrBatchFirst, id, batch)
		}
	}
	return batch, nil
}

func (j *Job) unresolvedBatch(ctx context.Context) (id txn.TxID, found bool) {
	prepared, _ := j.preparedAt(ctx, j.batchingParticipants())
	for _, branches := range prepared {
		for _, b := range branches {
			// Even after an operator's commit, the members have no evidence until that is delivered.
			tx, known := j.View.Transaction(b.TxID)
			if b.TxID.IsBatch() && neverPresumed(j.View.Cluster(), b.TxID) && (!known || tx.Decision() != txn.Abort) {
				return b.TxID, true
			}
		}
	}
	return id, false
}

func (j *Job) needsOperator(id txn.TxID) bool {
	if tx, known := j.View.Transaction(id); known {
		return j.View.Cluster().Held(tx)
	}
	return neverPresumed(j.View.Cluster(), id)
}

// compareUnresolved sorts batches before other transactions, and each kind by age.
func compareUnresolved(a, b Unresolved) int {
	switch {
	case a.ID.IsBatch() == b.ID.IsBatch():
		return slices.Compare(a.ID[:], b.ID[:])
	case a.ID.IsBatch():
		return -1
	default:
		return 1
	}
}
