package txn

import (
	"fmt"
	"slices"
)

// Adopt brings a transaction whose decision a restore has lost back into the log (R19). It commits the transaction,
// which a marker row must prove. It changes nothing if the transaction is decided or has expired.
type Adopt struct {
	ID TxID
	// Hold leaves the decision to an operator, and only keeps the transaction's key from running again.
	Hold bool
}

// Transaction implements [Command].
func (c Adopt) Transaction() TxID { return c.ID }

func adopt(at At, t *Transaction, c Adopt) (*Transaction, error) {
	switch {
	case t == nil && !at.Lost(c.ID):
		return nil, ErrNotLost
	case t == nil && c.ID.Time() < at.Expired(), t != nil && (c.Hold || t.State.Decided()):
		return t, nil
	case c.Hold: // Like an open interactive transaction, it may have any branches.
		return &Transaction{
			ID: c.ID, State: Active, Interactive: true, Recovered: true, Fingerprint: ContentFingerprint(true, nil), Staged: at.stamp(),
		}, nil
	}
	next, err := arbitrate(at, t, Arbitrate{ID: c.ID, Decision: Commit})
	if err == nil {
		next.Recovered = true
	}
	return next, err
}

// Placeholder reports whether the transaction is only a txid that [Adopt] holds for an operator.
func (t *Transaction) Placeholder() bool { return t.Recovered && t.State == Active }

// BlocksKey reports whether the transaction is a forgotten run of an owner's key that has or may have committed.
// Only the hashes in its txid show that, so its outcome must not be returned as the key's.
func (t *Transaction) BlocksKey(owner Owner, key string) bool {
	if !t.Recovered || t.Key() != "" || t.Decision() == Abort {
		return false
	}
	if !owner.Known() { // As in ResolveKey, the request could come from any owner.
		return t.ID.KeyHash() == KeyedID(owner, key, 0).KeyHash()
	}
	return matchesKey(t.ID, owner, key) || matchesKey(t.ID, Owner{}, key)
}

// ForgottenRunError is [ErrKeysLost] for a key that a transaction blocks; see [Transaction.BlocksKey].
type ForgottenRunError struct {
	ID        TxID
	Committed bool // otherwise an operator has yet to decide it
}

func (e ForgottenRunError) Error() string {
	if e.Committed {
		return fmt.Sprintf("transaction %s committed with this key before the cluster was restored, and its results were lost: "+
			"read them from the participants' data, and do not send the request again with another key", e.ID)
	}
	return fmt.Sprintf("transaction %s ran with this key before the cluster was restored, and its outcome was lost: "+
		"send the request again after an operator has decided it with decree tx decide", e.ID)
}

func (ForgottenRunError) Unwrap() error { return ErrKeysLost }

// KeyUnproven is the reason for aborting a run whose key turns out not to be covered by the scan. It says nothing
// about the key's outcome, so the client receives [ErrKeysLost] instead.
var KeyUnproven = Reason{Code: ReasonRefused, Detail: "its key may have been used before the restore, and no database can show whether it was"}

// Guards reports whether a run was admitted only because of the scan, so that it may commit only if
// [Scan.Covers] its branches.
func (s Scan) Guards(c Cluster, t *Transaction) bool {
	return s.Complete && t.Key() != "" && c.KeysLost() && !c.Held(t)
}

// Covers reports whether the scan would have found an earlier run with these branches. That requires a write to
// a database. A branch that is prepared last rules it out, because it can take effect in a run that was aborted.
func (s Scan) Covers(branches []Branch) bool {
	leavesRow := func(b Branch) bool {
		table, _ := s.Table(b.Participant)
		return table.Complete && b.Vote != VoteReadOnly
	}
	return s.Complete && slices.ContainsFunc(branches, leavesRow) && !slices.ContainsFunc(branches, func(b Branch) bool { return b.Last })
}
