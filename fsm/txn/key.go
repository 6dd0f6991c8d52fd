package txn

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"time"
)

// A client may give a request an idempotency key and retry until it gets a response. Each attempt is a run with
// its own txid, which is derived from the key (see KeyedID). Of all the runs of one owner's key, at most one
// commits.

// MaxKey bounds a key in bytes.
const MaxKey = 255

// Errors with which a Stage that has a key can be rejected.
var (
	// ErrKeyHeld rejects a run while an earlier one may still commit, or has a final outcome.
	ErrKeyHeld    = errors.New("the key is in use by another transaction")
	ErrKeyReused  = errors.New("the key was already used with different content")
	ErrInvalidKey = fmt.Errorf("a key must be 1 to %d printable ASCII characters with no leading or trailing space", MaxKey)
)

// CheckKey returns [ErrInvalidKey] unless the key is printable ASCII that is safe in an HTTP header.
func CheckKey(key string) error {
	if key == "" || len(key) > MaxKey || key[0] == ' ' || key[len(key)-1] == ' ' {
		return ErrInvalidKey
	}
	for i := range len(key) {
		if key[i] < ' ' || key[i] > '~' {
			return ErrInvalidKey
		}
	}
	return nil
}

// KeyedID returns the txid of a run that begins at the given millisecond. The last eight bytes are a hash of
// the key, and the twelve bits before them a hash of the owner. The key alone therefore determines which group
// runs it (see package group), and [LessByKey] sorts a key's runs next to each other.
func KeyedID(owner Owner, key string, at Time) TxID {
	var id TxID
	byOwner, byKey := sha256.Sum256([]byte(owner.String())), sha256.Sum256([]byte(key))
	ms := uint64(at) / uint64(time.Millisecond)
	for i := range 6 {
		id[i] = byte(ms >> (40 - 8*i))
	}
	copy(id[6:8], byOwner[:])
	copy(id[8:], byKey[:])
	id[6] = id[6]&0x0f | 0x70
	id[8] = id[8]&0x3f | 0x80
	return id
}

// KeyHash is the part of a txid that [KeyedID] derives from the key. All runs of a key have the
// same one, regardless of their owner.
type KeyHash [8]byte

// KeyHash returns the hash of the key that a txid was made for. It is random in other txids.
func (id TxID) KeyHash() KeyHash { return KeyHash(id[8:]) }

// matchesKey reports whether [KeyedID] could have produced id for this owner and key.
func matchesKey(id TxID, owner Owner, key string) bool {
	return KeyedID(owner, key, id.Time()) == id
}

// LessByKey sorts txids by key hash, then by owner hash, then by time.
func LessByKey(a, b TxID) bool {
	if c := bytes.Compare(a[8:], b[8:]); c != 0 {
		return c < 0
	}
	if c := bytes.Compare(a[6:8], b[6:8]); c != 0 {
		return c < 0
	}
	return bytes.Compare(a[:6], b[:6]) < 0
}

// CheckRun ensures that at most one run of a key commits. last is the key's latest logged run, or nil. next may
// be staged only if last was aborted and may be retried, except that a run that aborts the key may follow any
// abort. The errors are [ErrKeyHeld] and [ErrKeyReused].
func CheckRun(last, next *Transaction) error {
	switch {
	case next.Key() == "", last == nil:
		return nil
	case last.ID.Time() >= next.ID.Time():
		return ErrKeyHeld // next is an older run that arrived late
	case next.AbortsKey() && last.Decision() == Abort:
		return nil
	case next.AbortsKey():
		return ErrKeyHeld
	}
	return last.NextRun(next.Fingerprint)
}

// noContent is the fingerprint of a one-shot transaction without branches, which no client can submit.
var noContent = ContentFingerprint(false, nil)

// AbortsKey reports whether the transaction was staged only to abort its key (see [Stage]). It
// answers every later request with that key, whatever the request's content.
func (t *Transaction) AbortsKey() bool { return t.Fingerprint == noContent }

// NextRun checks whether a run with this fingerprint may follow t, the latest run of its key. It returns nil if
// t was aborted and may be retried, and otherwise [ErrKeyHeld] or [ErrKeyReused].
func (t *Transaction) NextRun(fingerprint Fingerprint) error {
	switch {
	case t.Tombstone() && t.Decision() == Abort:
		return nil // It was aborted before staging, so the key is still free for any content.
	case t.AbortsKey():
		return ErrKeyHeld
	case !t.hasContent(fingerprint):
		return ErrKeyReused
	case !t.freesKey():
		return ErrKeyHeld
	}
	return nil
}

// hasContent is true for an interactive transaction even after an operator's decision has
// cleared its fingerprint, because that fingerprint never covers the branches.
func (t *Transaction) hasContent(fingerprint Fingerprint) bool {
	return t.Fingerprint == fingerprint || t.Tombstone() && t.Interactive && fingerprint == ContentFingerprint(true, nil)
}

// freesKey reports whether the transaction was aborted in a way that allows another run. Any
// abort of an interactive transaction does: the application decides again what to do.
func (t *Transaction) freesKey() bool {
	return t.Decision() == Abort && (t.Interactive || t.Reason.MayRetry())
}

// MayRerun reports whether the transaction is an aborted run that the leader repeats automatically,
// for as long as a request with its key is in progress.
func (t *Transaction) MayRerun() bool { return t.Key() != "" && !t.Interactive && t.freesKey() }

// WorkMayRerun reports whether the leader, a client or its library may repeat the work of an aborted transaction.
// That includes an application's own abort, which looks the same after a deadlock as after any other error.
func (t *Transaction) WorkMayRerun() bool {
	return t.Reason.MayRetry() || t.Interactive && t.Reason.Code == ReasonClient && !t.Reason.Final
}

// ResolveKey decides what a leader does with a request under a key. runs holds at least the
// latest run of every owner whose use of the key counts, including runs that are not staged yet.
// ResolveKey reorders and overwrites the slice.
//
// Keys are scoped to their owner. A request without an owner could have come from any caller,
// so it shares its scope with all of them. The state machine checks only runs of the same owner
// ([CheckRun]), and does not check for lost keys.
//
// A nil error means that a new run may start. [ErrKeyHeld] comes with the run that answers the
// request, [ErrKeyReused] with the run that has other content, and [ErrKeysLost] with none.
func (c Cluster) ResolveKey(owner Owner, fingerprint Fingerprint, runs []*Transaction) (*Transaction, error) {
	runs = slices.DeleteFunc(runs, func(t *Transaction) bool { return t.Tombstone() && t.Key() == "" || t.Owner.Foreign(owner) })
	slices.SortFunc(runs, func(a, b *Transaction) int { // the owner's runs first, then the latest
		switch own := a.Owner == owner; {
		case own == (b.Owner == owner):
			return cmp.Compare(b.ID.Time(), a.ID.Time())
		case own:
			return -1
		default:
			return 1
		}
	})
	for _, t := range runs {
		// An abort with damage may have taken effect at a participant, so it is not retried.
		damaged := t.hasContent(fingerprint) && t.Damage() != ReceiptNone
		if damaged || errors.Is(t.NextRun(fingerprint), ErrKeyHeld) && !c.MayHaveLostRun(t) {
			return t, ErrKeyHeld
		}
	}
	switch {
	case c.KeysLost() && (len(runs) == 0 || slices.ContainsFunc(runs, c.MayHaveLostRun)):
		return nil, ErrKeysLost
	case len(runs) == 0:
		return nil, nil
	case runs[0].Owner == owner && !runs[0].hasContent(fingerprint),
		!slices.ContainsFunc(runs, func(t *Transaction) bool { return t.hasContent(fingerprint) }):
		return runs[0], ErrKeyReused
	}
	return nil, nil
}

// FinalRun returns the run that determines the outcome of a key, from the same runs as
// [Cluster.ResolveKey]. That is a committed run, or else an undecided one, or else an abort that no
// run can follow. It returns nil if nothing has committed but a request still could: the key
// needs a run that aborts it. The error is [ErrKeyOutcomeLost].
func (c Cluster) FinalRun(owner Owner, runs []*Transaction) (*Transaction, error) {
	runs = slices.DeleteFunc(slices.Clone(runs), func(t *Transaction) bool { return t.Tombstone() && t.Key() == "" || t.Owner.Foreign(owner) })
	shared := slices.ContainsFunc(runs, func(t *Transaction) bool { return t.Owner != owner })
	for _, decides := range []func(*Transaction) bool{
		func(t *Transaction) bool { return t.Decision() == Commit && t.Owner == owner },
		func(t *Transaction) bool { return t.Decision() == Commit },
		func(t *Transaction) bool { return t.Decision() == Undecided },
		func(t *Transaction) bool { return t.Owner == owner && t.AbortsKey() },
		// A final abort does not stop another owner's retry, and an operator's abort may hide a
		// retryable one that was retried.
		func(t *Transaction) bool { return !shared && !t.freesKey() && t.Reason.Code != ReasonOperator },
	} {
		if i := slices.IndexFunc(runs, decides); i >= 0 {
			return runs[i], nil
		}
	}
	// An operator who accepts the loss of keys lets new requests run. That does not prove that no old one committed.
	ranSince := slices.ContainsFunc(runs, func(t *Transaction) bool { return t.Staged.Epoch >= c.Restored.Epoch })
	if c.KeysLost() || c.RetainsRestore() && !ranSince {
		return nil, ErrKeyOutcomeLost
	}
	return nil, nil
}

// MayHaveLostRun reports whether a restore may have lost a later run of a transaction's key,
// which may have committed. That is possible after an abort that allows a retry, and after an
// operator's abort, which may hide such an abort.
func (c Cluster) MayHaveLostRun(t *Transaction) bool {
	return c.KeysLost() && (t.freesKey() || t.Reason.Code == ReasonOperator)
}

// AbortedBeforeStaging reports whether a client or an operator aborted a run before its key was logged. The
// reason looks final although the key is still free, so this abort must not be returned as the key's outcome.
func (t *Transaction) AbortedBeforeStaging() bool {
	return t.Tombstone() && t.Decision() == Abort && !t.Reason.MayRetry()
}

// MayRetry reports whether the abort was transient, so that the same content may commit under a new txid.
func (r Reason) MayRetry() bool {
	switch r.Code {
	case ReasonVote:
		return r.Retry && !r.Final
	case ReasonUnavailable, ReasonTimeout, ReasonPresumed, ReasonRefused:
		return !r.Final
	default:
		return false
	}
}
