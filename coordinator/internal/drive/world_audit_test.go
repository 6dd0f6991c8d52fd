package drive_test

// This file has the checks that run after the simulation has settled.

import (
	"bytes"
	"cmp"
	"maps"
	"slices"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// audit checks that every transaction is finished (R10), that exactly its branches applied its decision, once
// each (R1, R11), and that no branch is left prepared (R6, R8, R13).
func (w *world) audit() {
	if len(w.open) > 0 {
		id := w.open[0]
		w.violate("R10: %d transactions are not finished, among them %s, which is %s: %v",
			len(w.open), w.name(id), w.states[id].State, txn.Pending(w.states[id]))
	}
	for _, id := range w.allKnown() {
		tx := w.actualOutcome(id)
		if tx == nil || !tx.State.Decided() {
			continue // lost before its decision
		}
		if tx.Decision() == txn.Commit {
			w.stats.committed++
		} else {
			w.stats.aborted++
		}
		w.auditDeadlock(tx)
		if tx.Damage() != txn.ReceiptNone {
			w.stats.damaged++
		}
		for i := range tx.Branches {
			w.checkBranch(tx, i+1)
		}
	}
	for _, r := range w.resources {
		r.audit()
	}
}

// allKnown returns every txid that was ever in the log, sorted.
func (w *world) allKnown() []txn.TxID {
	known := maps.Clone(w.last)
	maps.Copy(known, w.lost)
	return slices.SortedFunc(maps.Keys(known), func(a, b txn.TxID) int { return bytes.Compare(a[:], b[:]) })
}

// checkBranch checks that a branch applied the decision to the right content, or is marked as damaged. A
// participant may have forgotten a branch that is older than its horizon.
func (w *world) checkBranch(tx *txn.Transaction, number int) {
	b := tx.Branches[number-1]
	r := w.resource(b.Participant)
	k := branchID{tx.ID, number}
	want := participants.StatusAborted
	if tx.Decision() == txn.Commit {
		want = participants.StatusCommitted
	}
	record := r.records[k]
	switch {
	case w.ambiguous(tx.ID):
	case record.Status == participants.StatusUnknown && want == participants.StatusAborted && w.lost[tx.ID] != nil: // the restore lost the abort's delivery
	case b.Receipt.Heuristic():
	case b.Vote == txn.VoteReadOnly && tx.Decision() == txn.Commit:
		if w.lost[tx.ID] == nil && !r.returned(k, string(tx.Result(number)), true) {
			w.violate("R8: branch %d of %s has read %q, but clients received %q", number, w.name(tx.ID), r.results[k], tx.Result(number))
		}
	case record.Status == participants.StatusUnknown && r.fence.Expired(tx.ID):
		if tx.Decision() == txn.Commit && r.effects[k] != 1 {
			w.violate("R1: %s is %s, and branch %d at %s took effect %d times", w.name(tx.ID), tx.State, number, r.name, r.effects[k])
		}
	case record.Status != want || want == participants.StatusCommitted && record.Digest != b.Digest:
		w.violate("R1: %s is %s, and branch %d at %s is %s", w.name(tx.ID), tx.State, number, r.name, record.Status)
	case want == participants.StatusCommitted && w.lost[tx.ID] == nil && !r.endedManually[k] && !r.returned(k, string(tx.Result(number)), false):
		w.violate("R8: branch %d of %s has answered %q, but clients received %q", number, w.name(tx.ID), r.results[k], tx.Result(number))
	}
}

// audit checks that a participant has no prepared branches, and committed only the right ones, once each.
func (r *resource) audit() {
	for _, k := range r.prepared {
		if r.w.last[k.txid] == nil && k.txid.Time() < r.w.cluster.Horizon || r.w.ambiguous(k.txid) {
			r.w.stats.leftPrepared++ // the txid may have expired, or its content is ambiguous
			continue
		}
		r.w.violate("R13: %s still holds branch %d of %s prepared, which is %s", r.name, k.number, r.w.name(k.txid), stateOf(r.w.last[k.txid]))
	}
	done := make([]branchID, 0, len(r.effects))
	for k := range r.effects {
		done = append(done, k)
	}
	slices.SortFunc(done, func(a, b branchID) int {
		return cmp.Or(bytes.Compare(a.txid[:], b.txid[:]), cmp.Compare(a.number, b.number))
	})
	for _, k := range done {
		tx := r.w.actualOutcome(k.txid)
		if r.endedManually[k] || r.w.ambiguous(k.txid) {
			continue
		}
		decided := tx != nil && tx.Decision() == txn.Commit && tx.Branch(r.name) == k.number
		if decided {
			b := tx.Branches[k.number-1]
			decided = b.Vote != txn.VoteReadOnly && b.Digest == r.committedDigest[k]
		}
		if r.effects[k] != 1 || !decided {
			r.w.violate("R11: branch %d of %s took effect %d times at %s; the transaction is %s",
				k.number, r.w.name(k.txid), r.effects[k], r.name, stateOf(tx))
		}
	}
}
