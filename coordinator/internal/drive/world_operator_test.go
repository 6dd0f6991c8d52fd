package drive_test

// The simulator's operator follows docs/operate/backup-and-recovery.md. After a restore, it decides the
// transactions in doubt from the participants' evidence and the clients' responses. It also resolves damage.
// Sometimes it makes a mistake, or two operators act at once.

import (
	"slices"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

const operatorInterval = 200 * time.Millisecond

func (w *world) operate() {
	w.after(operatorInterval/2+w.upTo(operatorInterval), w.operate)
	if w.leader == nil {
		return
	}
	if w.cluster.KeysLost() && w.rng.IntN(2) == 0 { // decree cluster accept-keys
		w.cluster.Restored.KeysAccepted = true
		w.logf("--- an operator accepts keys")
	}
	for _, id := range w.unresolved() {
		if d := w.operatorDecision(id); d != txn.Undecided {
			w.leader.arbitrate(id, d)
		}
	}
	for _, p := range w.txClients {
		tx := w.states[p.id]
		switch {
		case tx == nil || w.leader == nil:
		case tx.Troubled() && w.rng.IntN(2) == 0:
			w.resolveDamage(tx)
		case w.lost[p.id] == nil && w.chance(5): // the wrong txid
			w.leader.arbitrate(p.id, txn.Commit+txn.Decision(w.rng.IntN(2)))
		case w.faultsOff && w.ambiguous(p.id) && tx.State.Finished():
			// The log has no record of the branches of the txid's other content, which may still hold rows.
			w.leader.endReported(p.id)
		}
	}
}

// unresolved models decree tx unresolved. If a participant cannot list its prepared branches, its
// administrators report them.
func (w *world) unresolved() (list []txn.TxID) {
	for _, id := range w.open {
		if w.cluster.Held(w.states[id]) {
			list = append(list, id)
		}
	}
	for _, r := range w.resources {
		for _, k := range r.prepared {
			tx := w.states[k.txid]
			beyond := tx == nil && (w.cluster.Lost(k.txid) || k.txid.Time() < w.cluster.Horizon)
			unreached := !r.canList && tx != nil && tx.Tombstone()
			if (beyond || unreached) && !slices.Contains(list, k.txid) {
				list = append(list, k.txid)
			}
		}
	}
	return list
}

// operatorDecision returns the decision that a client received, or else the one that the participants prove.
// With neither, it returns Undecided until no message from before the restore can arrive, and then a safe
// decision. Clients come first because a read-only branch that received an operator's commit looks aborted
// after the next restore.
func (w *world) operatorDecision(id txn.TxID) txn.Decision {
	tx, proven, told := w.states[id], w.proven(id), w.reported[id]
	switch {
	case tx != nil && tx.State.Decided():
		return tx.Decision() // repeat it for a participant that was not reached
	case told != txn.Undecided:
		return told
	case proven != txn.Undecided:
		return proven
	case w.now < w.restored.Add(maxMessageDelay+callTimeout):
		return txn.Undecided
	case id.IsBatch(): // Even if it is prepared everywhere, a client may have received the abort of a member.
		return txn.Abort
	case slices.ContainsFunc(w.candidateBranches(id), func(k placedBranch) bool { return k.at.inBatch(k.branchID) }):
		return txn.Undecided // Batches are decided first.
	case tx != nil && tx.State == txn.Preparing && w.allPrepared(tx) && w.rng.IntN(2) == 0:
		return txn.Commit
	default:
		return txn.Abort
	}
}

// proven models coordinator.Unresolved.Decided and checks its evidence. If one branch committed and another
// aborted, the server draws no conclusion. This operator trusts the commit, because a participant never commits
// unilaterally (R7).
func (w *world) proven(id txn.TxID) txn.Decision {
	proven := txn.Undecided
	for _, k := range w.candidateBranches(id) {
		switch k.at.records[k.branchID].Status {
		case participants.StatusCommitted:
			w.checkEvidence(k, txn.Commit)
			return txn.Commit
		case participants.StatusAborted:
			w.checkEvidence(k, txn.Abort)
			proven = txn.Abort
		}
	}
	return proven
}

// placedBranch is a branch at its participant.
type placedBranch struct {
	branchID
	at *resource
}

// candidateBranches returns the branches to ask about: the known ones and, unless the transaction is sealed,
// every possible one.
func (w *world) candidateBranches(id txn.TxID) (list []placedBranch) {
	tx := w.states[id]
	for _, r := range w.resources {
		number := 0
		if tx != nil {
			number = tx.Branch(r.name)
		}
		for n := 1; n <= resources; n++ {
			if n == number || number == 0 && (tx == nil || tx.State != txn.Preparing) {
				list = append(list, placedBranch{branchID{id, n}, r})
			}
		}
	}
	return list
}

// checkEvidence checks that a participant's evidence agrees with the lost decision. A read-only branch is
// exempt: the restore lost its vote too, and an operator's commit leaves it marked as aborted.
func (w *world) checkEvidence(k placedBranch, d txn.Decision) {
	was := w.lost[k.txid]
	committed := was != nil && was.Decision() == txn.Commit
	switch {
	case w.reusedTxids[k.txid], d == txn.Abort && committed && w.onlyRead(k.branchID):
	case (d == txn.Commit) != committed && (d == txn.Commit || committed):
		w.violate("R15: %s shows a %s of %s, which was %s before the restore", k.at.name, d, w.name(k.txid), stateOf(was))
	}
}

func (w *world) allPrepared(tx *txn.Transaction) bool {
	for i, b := range tx.Branches {
		if record := w.resource(b.Participant).records[branchID{tx.ID, i + 1}]; record != (participants.Record{Status: participants.StatusPrepared, Digest: b.Digest}) {
			return false
		}
	}
	return true
}

// resolveDamage models decree tx resolve on the first damaged branch, run by one operator or two.
func (w *world) resolveDamage(tx *txn.Transaction) {
	n := slices.IndexFunc(tx.Branches, func(b txn.Branch) bool { return b.Receipt.Heuristic() && b.Resolved == txn.Undecided })
	for range 1 + w.rng.IntN(2) {
		w.leader.request(txn.Resolve{ID: tx.ID, Branch: n + 1, As: txn.Commit + txn.Decision(w.rng.IntN(2))}, func(answer) {})
	}
}

// arbitrate models Coordinator.Arbitrate.
func (l *leader) arbitrate(id txn.TxID, d txn.Decision) {
	l.request(txn.Arbitrate{ID: id, Decision: d}, func(a answer) {
		if a.err != nil || l.over() {
			return
		}
		l.lookup(id) // starts a drive for the delivery
		if a.tx.Tombstone() {
			l.endReported(id) // the orphan scan covers the participants that can list
		}
	})
}

// endReported ends a finished transaction's prepared branches at the participants that cannot list them.
func (l *leader) endReported(id txn.TxID) {
	for _, r := range l.w.resources {
		for n := 1; n <= resources && !r.canList; n++ {
			if k := (branchID{id, n}); r.records[k].Status == participants.StatusPrepared {
				l.endOrphan(r, k)
			}
		}
	}
}
