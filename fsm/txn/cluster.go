package txn

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"github.com/decree-tx/decree/fsm/group"
)

// MaxSkew is how far a txid's time may lie ahead of cluster time: clients' clocks
// differ, but an id from the far future would outlive retention (rule R11).
const MaxSkew = 5 * time.Minute

// Errors that a command can be answered with. None of them changed any state.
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
	// ErrOtherGroup answers whatever would make a transaction of a txid that is another
	// cluster's, or presume one aborted: nobody but that cluster may say what became of it.
	ErrOtherGroup = errors.New("the transaction id belongs to another group")
	// ErrLost answers whatever would decide a transaction whose decision may have been
	// made before a restore, and lost by it: to presume anything could flip it.
	ErrLost = errors.New("the transaction's outcome may have been lost when the cluster was restored; an operator must resolve it with decree tx decide")
	// ErrNotLost refuses an operator's decision of what the cluster decides itself.
	ErrNotLost = errors.New("the transaction's decision was not lost, so the cluster will decide it")
)

// Cluster is the replicated context that every transaction shares.
type Cluster struct {
	Epoch   uint64 // the Raft term of the leader that may drive (rule R3)
	Now     Time   // cluster time; never goes back
	Horizon Time   // unknown txids before it are expired; never goes back
	// Forgotten is the time before which finished transactions and their keys are gone. It never
	// goes back and never passes Horizon. Zero means that they go with the horizon.
	Forgotten Time

	Group group.Group // which txids are the cluster's; once told it never changes

	Restored Restored // where this state came out of a backup, or lost a majority
}

// Restored says which decisions may have been made and lost, since the state that they
// were applied to was given up for an older one (rule R15). The zero Restored is that
// of a cluster to which this never happened.
type Restored struct {
	Epoch uint64 // above all that were seen before; what was staged under a lesser one and is undecided may be decided
	Until Time   // a txid up to here, unknown now, may have been decided
	// KeysAccepted is an operator's word that keys which are not known here are new.
	KeysAccepted bool
}

// Header travels with every log entry.
type Header struct {
	Epoch   uint64 // the proposer's
	Time    Time   // the proposer's, by its monotonic clock
	Horizon Time   // raises the horizon; 0 leaves it
}

// Lead opens an epoch. Only a greater term may do so: an epoch entry that comes
// late, from a leader that has been replaced, is refused.
func (c Cluster) Lead(h Header) (Cluster, error) {
	if h.Epoch <= c.Epoch {
		return c, fmt.Errorf("%w: epoch %d, the cluster is at %d", ErrStaleEpoch, h.Epoch, c.Epoch)
	}
	c.Epoch = h.Epoch
	return c.advanceTime(h), nil
}

// Admit checks that an entry comes from the leader of the current epoch, and
// moves cluster time and horizon. A refused entry changes nothing.
func (c Cluster) Admit(h Header) (Cluster, error) {
	if h.Epoch != c.Epoch {
		return c, fmt.Errorf("%w: epoch %d, the cluster is at %d", ErrStaleEpoch, h.Epoch, c.Epoch)
	}
	return c.advanceTime(h), nil
}

func (c Cluster) advanceTime(h Header) Cluster {
	c.Now = max(c.Now, h.Time)
	c.Horizon = max(c.Horizon, h.Horizon)
	return c
}

// Reopen begins the life of a state that is older than what was decided (rule R15): in
// a new epoch, which must be above all that were seen, and with every decision up to a
// time in doubt. What an earlier restore lost stays lost.
func (c Cluster) Reopen(r Restored) (Cluster, error) {
	switch {
	case r.Epoch <= c.Epoch:
		return c, fmt.Errorf("%w: epoch %d, but the state has already reached epoch %d", ErrStaleEpoch, r.Epoch, c.Epoch)
	case r.Until < c.Now:
		return c, fmt.Errorf("the restore time %s is earlier than the state's time %s: check the system clock", r.Until.Std(), c.Now.Std())
	}
	r.Until = max(r.Until, c.Restored.Until)
	c.Epoch, c.Restored = r.Epoch, r
	return c, nil
}

// Lost reports whether a txid that the log does not know may have been decided before
// a restore. Then it is neither presumed nor run.
func (c Cluster) Lost(id TxID) bool {
	return c.Restored != (Restored{}) && id.Time() <= c.Restored.Until
}

// KeysLost reports whether a key that the log does not know may have been used before a
// restore. After the retention it would be forgotten in any case.
func (c Cluster) KeysLost() bool {
	return c.retainsRestore() && !c.Restored.KeysAccepted
}

// retainsRestore reports whether the retention still covers what a restore may have lost.
func (c Cluster) retainsRestore() bool {
	return c.Restored != (Restored{}) && cmp.Or(c.Forgotten, c.Horizon) <= c.Restored.Until
}

// Held reports whether a transaction that is undecided here may have been decided
// before a restore. Then it is neither driven nor decided, except by an operator.
func (c Cluster) Held(t *Transaction) bool {
	return !t.State.Decided() && t.Staged.Epoch < c.Restored.Epoch
}

// CheckGroup wraps ErrOtherGroup where a txid is another cluster's: a group is a cluster
// of its own, and what one says of another's transactions would be made up (R1, R6).
func (c Cluster) CheckGroup(id TxID) error {
	if c.Group.Takes(id) {
		return nil
	}
	return &GroupError{ID: id, Asked: c.Group}
}

// GroupError is ErrOtherGroup, with whose the txid is.
type GroupError struct {
	ID    TxID
	Asked group.Group // the cluster that refuses it
}

func (e *GroupError) Error() string {
	return fmt.Sprintf("%v (group %d of %d), but this cluster is group %d; nothing was changed",
		ErrOtherGroup, group.Number(e.ID, e.Asked.Of), e.Asked.Of, e.Asked.Number)
}

func (e *GroupError) Unwrap() error { return ErrOtherGroup }

// CheckID tells whether a txid that the log does not know may be run: ErrOtherGroup
// where another cluster runs it, ErrExpired before the horizon, ErrLost up to the time of a
// restore, ErrFuture past cluster time plus [MaxSkew].
func (c Cluster) CheckID(id TxID) error {
	if err := id.Validate(); err != nil {
		return err
	}
	if err := c.CheckGroup(id); err != nil {
		return err
	}
	if id.Time() < c.Horizon {
		return fmt.Errorf("%w: created at %s, horizon is %s", ErrExpired, id.Time().Std(), c.Horizon.Std())
	}
	if c.Lost(id) {
		return fmt.Errorf("%w: id created at %s, cluster restored at %s", ErrLost, id.Time().Std(), c.Restored.Until.Std())
	}
	if id.Time() > c.Now.Add(MaxSkew) {
		return fmt.Errorf("%w: created at %s, cluster time is %s", ErrFuture, id.Time().Std(), c.Now.Std())
	}
	return nil
}
