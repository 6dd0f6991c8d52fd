package txn

import (
	"fmt"
	"slices"
)

// Adopt brings what the participants show of a transaction into the log after a restore (R19). It commits a transaction
// whose decision was lost, which a marker row must prove. It never changes a decision, and ignores an expired txid.
type Adopt struct {
	ID TxID
	// Hold decides nothing. An unknown transaction is left to an operator, and its key cannot run again until then.
	Hold bool
	// Found are added to a transaction whose branches are not all known. A prepared one is then owed the decision like any
	// other, and one that has ended against the decision is damaged. A commit under an abort damages any transaction.
	Found []FoundBranch
}

// Transaction implements [Command].
func (c Adopt) Transaction() TxID { return c.ID }

func adopt(at At, t *Transaction, c Adopt) (_ *Transaction, err error) {
	switch {
	case t == nil && !at.Lost(c.ID):
		return nil, ErrNotLost
	case t == nil && c.ID.Time() < at.Expired(), t != nil && c.Hold && !t.State.Decided() && !at.Held(t):
		return t, nil
	case t == nil && c.Hold: // Like an open interactive transaction, it may have any branches.
		t = &Transaction{
			ID: c.ID, State: Active, Interactive: true, Recovered: true, Fingerprint: ContentFingerprint(true, nil), Staged: at.stamp(),
		}
	case t == nil || !c.Hold && !t.State.Decided():
		if t, err = arbitrate(at, t, Arbitrate{ID: c.ID, Decision: Commit}); err != nil {
			return nil, err
		}
		t.Recovered = true
	}
	return withFound(at, t, c.Found), nil
}

// arbitrate applies an operator's decision. Unless the transaction was sealed, its list of branches may be
// incomplete, so it becomes a tombstone. The decision then applies to every prepared branch that is found later
// (see [Adopt] and [Orphan]).
func arbitrate(at At, t *Transaction, c Arbitrate) (*Transaction, error) {
	switch {
	case t == nil && !at.Lost(c.ID) && c.ID.Time() >= at.Horizon:
		return nil, ErrNotLost
	case t == nil:
		t = &Transaction{ID: c.ID, Staged: at.stamp()}
	case t.State.Decided():
		return t, nil // R1: the first decision wins
	case !at.Held(t):
		return nil, ErrNotLost
	}
	state := Committing
	if c.Decision == Abort {
		state = Aborting
	}
	next := withDecision(at, t, state)
	if t.State != Preparing {
		next.Fingerprint = Fingerprint{}
	}
	for i := range next.Branches {
		if b := &next.Branches[i]; !b.Missing() {
			b.Vote = VoteNone // a no vote from before the restore must not block the decision
		}
	}
	if c.Decision == Abort {
		skipDeferred(next)
		next.Reason = Reason{Code: ReasonOperator, Detail: c.Detail}
	}
	return finishIfDelivered(at, next), nil
}

// AbortHeld aborts a held transaction that the leader has shown never to have committed (R19). Unlike after an
// operator's abort, its key may run again. It never changes a decision.
type AbortHeld struct{ ID TxID }

// Transaction implements [Command].
func (c AbortHeld) Transaction() TxID { return c.ID }

func abortHeld(at At, t *Transaction) (*Transaction, error) {
	switch {
	case t == nil:
		return nil, ErrUnknown
	case t.State.Decided():
		return t, nil
	case !at.Held(t):
		return nil, ErrNotLost
	}
	next := withDecision(at, t, Aborting)
	next.Reason = Reason{Code: ReasonUnavailable, Detail: "the cluster halted before it had decided the transaction"}
	next.Reason.Final = lastMayHaveActed(t, next.Reason)
	return finishIfDelivered(at, next), nil
}

// Placeholder reports whether the transaction is only a txid that [Adopt] holds for an operator.
func (t *Transaction) Placeholder() bool { return t.Recovered && t.State == Active }

// BlocksKey reports whether the transaction is a forgotten run of an owner's key that has or may have committed, in
// whole or in part. Only the hashes in its txid show that, so its outcome must not be returned as the key's.
func (t *Transaction) BlocksKey(owner Owner, key string) bool {
	if aborted := t.Decision() == Abort; !t.Recovered || aborted && t.Damage() == ReceiptNone || !aborted && t.Key() != "" {
		return false
	}
	return t.hashesMatch(owner, key)
}

func (t *Transaction) hashesMatch(owner Owner, key string) bool {
	if !owner.Known() { // As in ResolveKey, the request could come from any owner.
		return t.ID.KeyHash() == KeyedID(owner, key, 0).KeyHash()
	}
	return matchesKey(t.ID, owner, key) || matchesKey(t.ID, Owner{}, key)
}

// IsRunOf reports whether the transaction is a run of an owner's key, or of any owner's if that is zero. If a restore has
// lost the key, it compares the hashes in the txid.
func (t *Transaction) IsRunOf(owner Owner, key string) bool {
	if t.Key() == "" {
		return t.Recovered && t.hashesMatch(owner, key)
	}
	return t.Key() == key && (!owner.Known() || t.Owner == owner)
}

// ForgottenRunError is [ErrKeysLost] for a key that a transaction blocks (see [Transaction.BlocksKey]), or whose commit
// has lost its results.
type ForgottenRunError struct {
	ID        TxID
	Committed bool
	Damaged   bool // it was aborted, but has committed in part; without either, an operator has yet to decide it
}

// KeyError returns the error for a key that the transaction blocks.
func (t *Transaction) KeyError() ForgottenRunError {
	return ForgottenRunError{ID: t.ID, Committed: t.Decision() == Commit, Damaged: t.Decision() == Abort}
}

func (e ForgottenRunError) Error() string {
	if e.Damaged {
		return fmt.Sprintf("transaction %s ran with this key and was aborted, but a participant has committed its part: "+
			"do not send the request again with another key; an operator must repair the transaction (see decree tx show %[1]s)", e.ID)
	}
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
