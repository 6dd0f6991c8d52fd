package coordinator

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// A member leaves no trace in a database while its batch is only prepared. Every kind of recovery in this file
// therefore settles the batch first.

// ErrBatchFirst rejects an operator's action on a transaction whose changes may be in an unsettled batch.
var ErrBatchFirst = errors.New("a batch must be settled first")

// batchingParticipants returns the participants whose registration allows batches.
func (t *term) batchingParticipants() (names []string) {
	for _, r := range t.View.Participants() {
		if t.Drivers.Batches(r) {
			names = append(names, r.Name)
		}
	}
	return names
}

// scanBatches ends the previous leader's orphaned batches, and reports whether any participant can have one.
func (s *orphanScanner) scanBatches() bool {
	t, names := s.t, s.t.batchingParticipants()
	leader.ForEach(t.Ctx, names, func(name string) {
		err := s.endEarly(t.queueFor(name), func(id txn.TxID) bool { return id.IsBatch() && !neverPresumed(t.View.Cluster(), id) })
		if err != nil { // The regular scan warns about it.
			t.Logger.Debug("cannot scan for orphaned batches", "participant", name, "error", err)
		}
	})
	return len(names) > 0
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
	return fmt.Errorf("%w: the transaction committed in batch %s; resolve that batch's branch at %q, and then this one", ErrBatchFirst, batch.ID, name)
}

// checkBatchesDecided refuses to decide a transaction without evidence while a prepared batch is unresolved. Only
// the outcome of that batch shows which transactions were its members (R15).
func (r resolver) checkBatchesDecided(ctx context.Context, commands []txn.Command) error {
	batch, found := r.unresolvedBatch(ctx)
	for _, c := range commands {
		id := c.Transaction()
		if !found || id.IsBatch() || !r.needsOperator(id) {
			continue
		}
		u, err := r.t.Evidence(ctx, id)
		if err != nil {
			return err
		}
		if !slices.ContainsFunc(u.Evidence, func(e Evidence) bool { return e.Status != participants.StatusUnknown }) {
			return fmt.Errorf("%w: transaction %s may be a member of batch %s; decide that batch on its own, and look at the evidence again when it is no longer prepared", ErrBatchFirst, id, batch)
		}
	}
	return nil
}

func (r resolver) unresolvedBatch(ctx context.Context) (id txn.TxID, found bool) {
	prepared, _ := r.preparedAt(ctx, r.t.batchingParticipants())
	for _, branches := range prepared {
		for _, b := range branches {
			// Even after an operator's commit, the members have no evidence until that is delivered.
			tx, known := r.t.View.Transaction(b.TxID)
			if b.TxID.IsBatch() && neverPresumed(r.t.View.Cluster(), b.TxID) && (!known || tx.Decision() != txn.Abort) {
				return b.TxID, true
			}
		}
	}
	return id, false
}

func (r resolver) needsOperator(id txn.TxID) bool {
	if tx, known := r.t.View.Transaction(id); known {
		return r.t.View.Cluster().Held(tx)
	}
	return neverPresumed(r.t.View.Cluster(), id)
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
