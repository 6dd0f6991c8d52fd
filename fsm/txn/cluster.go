package txn

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"github.com/decree-tx/decree/fsm/group"
)

// MaxSkew is how far a txid's timestamp may be ahead of cluster time. It allows for clients' clock skew, but
// rejects an id from the far future, which would outlive the retention period (R11).
const MaxSkew = 5 * time.Minute

// Errors with which a command can be rejected. A rejected command changes no state.
var (
	ErrStaleEpoch      = errors.New("the proposer is no longer the leader")
	ErrExpired         = errors.New("the transaction id is older than the retention horizon")
	ErrFuture          = errors.New("the transaction id's timestamp is too far in the future")
	ErrUnknown         = errors.New("no such transaction")
	ErrContentMismatch = errors.New("the transaction id was already used with different content")
	ErrEmpty           = errors.New("the transaction has no branches")
	ErrKeysLost        = errors.New("keys used after the backup were lost when the cluster was restored: " +
		"once clients have stopped retrying earlier requests, run decree cluster accept-keys to accept new keys")
	ErrKeyOutcomeLost = errors.New("a transaction with this key may have committed after the backup from which the cluster was restored: " +
		"check the participants' data to find out")
	ErrTooManyBranches = fmt.Errorf("the transaction has more than %d branches", MaxBranches)
	ErrDuplicateBranch = errors.New("the participant already has a branch in this transaction")
	ErrSealed          = errors.New("the transaction no longer accepts branches")
	ErrNotPrepared     = errors.New("the transaction has not been prepared")
	ErrUndecided       = errors.New("the transaction is not decided")
	ErrNoSuchBranch    = errors.New("no such branch")
	ErrResolved        = errors.New("an operator has already resolved the branch with a different outcome")
	ErrSettled         = errors.New("the branch does not need resolving: it applied the decision or had nothing to apply")
	ErrVotedTwice      = errors.New("a branch cast two different votes")
	ErrAgainstVote     = errors.New("the decision contradicts a replicated vote")
	// ErrOtherGroup rejects a command about a txid of another group. Only that group's cluster may run the
	// transaction or presume it aborted.
	ErrOtherGroup = errors.New("the transaction id belongs to another group")
	// ErrLost rejects a command about a transaction whose decision a restore may have lost. A new decision
	// could contradict the lost one.
	ErrLost = errors.New("the transaction's outcome may have been lost when the cluster was restored; an operator must resolve it with decree tx decide")
	// ErrNotLost rejects an operator's decision about a transaction that the cluster can decide itself.
	ErrNotLost = errors.New("the transaction's decision was not lost, so the cluster will decide it")
)

// Cluster is the replicated state that all transactions share.
type Cluster struct {
	Epoch   uint64 // the current leader's Raft term; entries from other epochs are rejected (R3)
	Now     Time   // cluster time; never decreases
	Horizon Time   // unknown txids older than this have expired; never decreases
	// Forgotten is the time before which finished transactions and their keys have been deleted. It never
	// decreases and never passes Horizon. Zero means that Horizon is used instead.
	Forgotten Time

	Group group.Group // the txids that this cluster owns; never changes once set

	Restored Restored // set after a restore from a backup, or a recovery from a lost majority
	// Halted is set while there is evidence that the log has lost commits (R19). No transaction changes or expires.
	Halted bool
}

// HaltedError rejects a request to a halted cluster. It wraps [ErrLost], or [ErrKeysLost] for a request with a key.
type HaltedError struct{ Keyed bool }

func (HaltedError) Error() string {
	return "the cluster has halted because its log has lost commits; an operator must run decree status and follow its instructions"
}

func (e HaltedError) Unwrap() error {
	if e.Keyed {
		return ErrKeysLost
	}
	return ErrLost
}

// Restored describes which decisions may have been lost when the cluster went back to an older state (R15). It
// is zero if that has never happened.
type Restored struct {
	Epoch uint64 // above every earlier epoch; undecided transactions staged before it are in doubt
	Until Time   // unknown txids up to this time may have been decided
	// KeysAccepted is set once an operator has confirmed that unknown keys may be treated as new.
	KeysAccepted bool
}

// Header is included in every log entry.
type Header struct {
	Epoch   uint64 // the proposer's epoch
	Time    Time   // the proposer's cluster time, advanced by its monotonic clock
	Horizon Time   // raises the horizon; 0 leaves it unchanged
}

// Lead starts a new epoch, which must be greater than the current one. This rejects a late epoch entry from a
// deposed leader.
func (c Cluster) Lead(h Header) (Cluster, error) {
	if h.Epoch <= c.Epoch {
		return c, fmt.Errorf("%w: epoch %d, the cluster is at %d", ErrStaleEpoch, h.Epoch, c.Epoch)
	}
	c.Epoch = h.Epoch
	return c.advanceTime(h), nil
}

// Admit checks that an entry comes from the leader of the current epoch, and advances cluster time and the
// horizon. A rejected entry changes nothing.
func (c Cluster) Admit(h Header) (Cluster, error) {
	if h.Epoch != c.Epoch {
		return c, fmt.Errorf("%w: epoch %d, the cluster is at %d", ErrStaleEpoch, h.Epoch, c.Epoch)
	}
	return c.advanceTime(h), nil
}

func (c Cluster) advanceTime(h Header) Cluster {
	c.Now = max(c.Now, h.Time)
	if !c.Halted {
		c.Horizon = max(c.Horizon, h.Horizon)
	}
	return c
}

// Reopen marks the state as restored (R15). It starts the epoch r.Epoch, which must be greater than any that
// was used before, and puts unknown txids up to r.Until in doubt. Those that an earlier restore put in doubt
// remain so.
func (c Cluster) Reopen(r Restored) (Cluster, error) {
	switch {
	case r.Epoch <= c.Epoch:
		return c, fmt.Errorf("%w: epoch %d, but the state has already reached epoch %d", ErrStaleEpoch, r.Epoch, c.Epoch)
	case r.Until < c.Now:
		return c, fmt.Errorf("the restore time %s is earlier than the state's time %s: check the system clock", r.Until.Std(), c.Now.Std())
	}
	r.Until = max(r.Until, c.Restored.Until)
	c.Epoch, c.Restored, c.Halted = r.Epoch, r, false
	return c, nil
}

// Lost reports whether an unknown txid may have been decided before a restore or halt. If so, the cluster must neither
// run it nor presume it aborted.
func (c Cluster) Lost(id TxID) bool {
	return c.Halted || c.Restored != (Restored{}) && id.Time() <= c.Restored.Until
}

// KeysLost reports whether an unknown key may have been used before a restore. It becomes false when an
// operator accepts keys, or when such a key would have expired anyway.
func (c Cluster) KeysLost() bool {
	return c.Halted || c.RetainsRestore() && !c.Restored.KeysAccepted
}

// RetainsRestore reports whether the retention still covers what a restore may have lost.
func (c Cluster) RetainsRestore() bool {
	return c.Restored != (Restored{}) && c.Expired() <= c.Restored.Until
}

// Expired returns the time before which finished transactions may have been deleted.
func (c Cluster) Expired() Time { return cmp.Or(c.Forgotten, c.Horizon) }

// Held reports whether an undecided transaction may have been decided before a restore. If so, the leader does
// not drive it, and only an operator may decide it.
func (c Cluster) Held(t *Transaction) bool {
	return !t.State.Decided() && (t.Staged.Epoch < c.Restored.Epoch || t.Recovered || c.Halted)
}

// CheckGroup returns a [GroupError] if a txid belongs to another group. Each group is a separate cluster, so
// any outcome that this one reported could contradict the real one (R1, R6).
func (c Cluster) CheckGroup(id TxID) error {
	if c.Group.Takes(id) {
		return nil
	}
	return &GroupError{ID: id, Asked: c.Group}
}

// GroupError wraps [ErrOtherGroup] and names the group that owns the txid.
type GroupError struct {
	ID    TxID
	Asked group.Group // the group that rejected the txid
}

func (e *GroupError) Error() string {
	return fmt.Sprintf("%v (group %d of %d), but this cluster is group %d; nothing was changed",
		ErrOtherGroup, group.Number(e.ID, e.Asked.Of), e.Asked.Of, e.Asked.Number)
}

func (e *GroupError) Unwrap() error { return ErrOtherGroup }

// LostIDError is ErrLost for a txid that the cluster has no record of. Only the client knows whether the
// transaction is new or was first sent before the restore, so the message covers both (R15).
type LostIDError struct {
	Until Time // unknown txids up to this time are rejected
	Now   Time
	Keyed bool // decree generated the txid for a request with a key
}

func (e LostIDError) Error() string {
	const ifOld = "if it was first sent before the restore, it may have committed, and an operator must check it with decree tx unresolved TXID and resolve it with decree tx decide"
	until := e.Until.Std().Add(time.Second).Format(time.RFC3339) // rounded up
	if e.Keyed {
		return "the cluster was restored and accepts no new transactions until " + until + "; send the request again after that time, with the same key"
	}
	if e.Now <= e.Until {
		return "the cluster was restored and accepts no new txids until " + until + ", because it cannot distinguish them from lost ones; " +
			"if this transaction is new, start it again after that time with a new txid; " + ifOld
	}
	return "the cluster was restored and has no record of this txid, which dates from before " + until + "; " +
		"if this transaction is new, check the client's clock and start it again with a new txid; " + ifOld
}

func (LostIDError) Unwrap() error { return ErrLost }

// CheckID returns nil if an unknown txid may start a transaction. It returns ErrOtherGroup for another group's
// txid, ErrExpired for one before the horizon, ErrLost for one that a restore may have lost, and ErrFuture for
// one more than [MaxSkew] ahead of cluster time.
func (c Cluster) CheckID(id TxID) error {
	if err := id.Validate(); err != nil {
		return err
	}
	if err := c.CheckGroup(id); err != nil {
		return err
	}
	if c.Halted {
		return HaltedError{}
	}
	if id.Time() < c.Horizon {
		return fmt.Errorf("%w: created at %s, horizon is %s", ErrExpired, id.Time().Std(), c.Horizon.Std())
	}
	if c.Lost(id) {
		return LostIDError{Until: c.Restored.Until, Now: c.Now}
	}
	if id.Time() > c.Now.Add(MaxSkew) {
		return fmt.Errorf("%w: created at %s, cluster time is %s", ErrFuture, id.Time().Std(), c.Now.Std())
	}
	return nil
}
