package recovery

import (
	"slices"

	"github.com/decree-tx/decree/fsm/txn"
)

// Knowledge is what the leader knows of the log and the databases.
type Knowledge struct {
	Log       KeyLog
	Restarted txn.Time  // see txn.Recovery
	Witnesses []Witness // A database that is left out has no commit that the log lacks.
}

// KeyLog is a [Log] that also finds the runs of a key that a restore has forgotten.
type KeyLog interface {
	Log
	// ForgottenRun returns a transaction for which [txn.Transaction.BlocksKey] is true, or nil.
	ForgottenRun(owner txn.Owner, key string) *txn.Transaction
}

// Witness says which commits a database may have that the log lacks. It does not matter why the database is unread:
// one that is down, paused or replaced proves nothing.
type Witness struct {
	Name string
	Doubts
	// Prepared lists its branches of unknown transactions. One of them may be a lost commit that has left no row.
	Prepared []txn.TxID
}

// Doubts is zero for a database that has no commit that the log lacks.
type Doubts struct {
	Unchecked bool     // no Check has passed since the last full restart
	Unlisted  bool     // Witness.Prepared is not known yet
	Unscanned bool     // no Pass has read all of its rows since the last restore
	Unfenced  bool     // a Pass has, but the old cluster can still commit there
	Shared    bool     // another copy of this cluster commits there
	Stray     txn.TxID // the newest of its unknown commits that no operator has dismissed
}

// Question asks whether a txid or a key has committed. The caller has looked for the key's runs in the log.
type Question struct {
	ID    txn.TxID // ignored if there is a key
	Owner txn.Owner
	Key   string
	// Limited asks only about runs with the branches At, which is all that a request with that content can repeat. Its
	// txid must not be in the log. Otherwise a run may have used any database.
	Limited bool
	At      []txn.Branch
	// Unused means that the txid is prepared at a participant that no request has named since the last full restart.
	Unused bool
}

// Answer is the result of a [Question].
type Answer uint8

// Only NotCommitted allows an abort or another run.
const (
	Unknown Answer = iota
	NotCommitted
	Committed
)

// Verdict is an answer with its cause. Both causes are zero for a branch that another copy may have prepared.
type Verdict struct {
	Answer  Answer
	Run     *txn.Transaction // the commit, or the run of a key that waits for an operator
	Witness Witness          // the database that leaves the answer unknown
}

// Judge answers a question. Only new knowledge changes an answer; the passing of time does not.
//
// NotCommitted means that neither the log nor a database has a commit. If the txid is [txn.Cluster.Lost], a client may
// still have received one, so the state machine leaves its decision to an operator.
func (k Knowledge) Judge(q Question) Verdict {
	var tx *txn.Transaction
	if q.Key != "" {
		if tx = k.Log.ForgottenRun(q.Owner, q.Key); tx != nil && tx.Decision() != txn.Commit {
			return Verdict{Run: tx}
		}
	} else if !q.Limited {
		tx, _ = k.Log.Transaction(q.ID)
	}
	switch {
	case tx != nil && tx.Decision() == txn.Commit:
		return Verdict{Answer: Committed, Run: tx}
	case tx != nil && tx.Decision() == txn.Abort:
		return Verdict{Answer: NotCommitted}
	case tx == nil && q.Unused && q.ID.Time() > k.Restarted:
		return Verdict{}
	}
	for _, w := range k.Witnesses {
		if q.Limited && !slices.ContainsFunc(q.At, func(b txn.Branch) bool { return b.Participant == w.Name }) {
			continue
		}
		if k.mayHaveRow(w, q, tx) {
			return Verdict{Witness: w}
		}
		// A commit that was only prepared shows up through the loss of another one, which any database may prove.
		if q.Limited && k.predatesRestart(q, tx) && (w.Unlisted || w.mayHavePrepared(q)) {
			if i := slices.IndexFunc(k.Witnesses, func(w Witness) bool { return w.Unchecked }); i >= 0 {
				if !w.Unlisted {
					w = k.Witnesses[i]
				}
				return Verdict{Witness: w}
			}
		}
	}
	return Verdict{Answer: NotCommitted}
}

// mayHaveRow reports whether a database may prove a commit. tx is nil or undecided.
func (k Knowledge) mayHaveRow(w Witness, q Question, tx *txn.Transaction) bool {
	if w.Shared && tx == nil || (w.Shared || w.Unchecked) && k.predatesRestart(q, tx) {
		return true
	}
	if (w.Unscanned || w.Unfenced && q.Limited) && k.predatesRestore(q, tx) {
		return true
	}
	switch {
	case tx != nil || w.Stray == txn.TxID{}:
		return false
	case q.Key != "" || q.Limited && q.ID.Time() > k.Restarted:
		return q.hash() == w.Stray.KeyHash()
	}
	return !w.Stray.Before(q.ID) // Only the newest stray row is recorded.
}

// predatesRestart reports whether a rollback at the last full restart could have lost the commit.
func (k Knowledge) predatesRestart(q Question, tx *txn.Transaction) bool {
	newest := k.Restarted.Add(txn.MaxSkew) // A client's clock may be ahead.
	switch {
	case tx != nil:
		return tx.Staged.Epoch < k.Log.Cluster().Epoch && tx.Staged.At <= k.Restarted
	case q.Key != "":
		return k.Log.Cluster().Expired() <= newest
	}
	return q.ID.Time() <= newest
}

func (k Knowledge) predatesRestore(q Question, tx *txn.Transaction) bool {
	if tx != nil {
		return k.Log.Cluster().Held(tx)
	}
	return q.Key != "" || k.Log.Cluster().Lost(q.ID)
}

// mayHavePrepared is true for every question if a batch is prepared, because that hides the txids of its members.
func (w Witness) mayHavePrepared(q Question) bool {
	return slices.ContainsFunc(w.Prepared, func(id txn.TxID) bool { return id.IsBatch() || id.KeyHash() == q.hash() })
}

// hash is the part of a txid that all runs of the key or txid share.
func (q Question) hash() txn.KeyHash {
	if q.Key != "" {
		return txn.KeyedID(q.Owner, q.Key, 0).KeyHash()
	}
	return q.ID.KeyHash()
}
