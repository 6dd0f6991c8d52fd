package txn

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"time"
)

// A client may name what it asks for by a key of its own, and ask again until it is
// answered: of all transactions that an owner asks for under one key, at most one commits.
// Each run has a txid that tells the key it is for (KeyedID).

// MaxKey bounds a key in bytes.
const MaxKey = 255

// Errors that a Stage with a key can be answered with. Neither changed any state.
var (
	// ErrKeyHeld refuses a run while another one may still commit, or has a definite answer.
	ErrKeyHeld    = errors.New("another transaction has the key")
	ErrKeyReused  = errors.New("the key was used with other content")
	ErrInvalidKey = fmt.Errorf("a key has 1 to %d printable characters of ASCII, and no space at its ends", MaxKey)
)

// CheckKey refuses what is no key: its characters are those of ASCII from space to tilde, as
// HTTP takes them in a header.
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

// KeyedID makes the txid of a run that begins at a time, to the millisecond. Its last eight
// bytes come from the key and twelve bits before them from the owner: so a key alone decides
// which group runs it (package group), and all runs of one key are found side by side.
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

// ofKey reports whether a txid is one of [KeyedID].
func ofKey(id TxID, owner Owner, key string) bool {
	return KeyedID(owner, key, id.Time()) == id
}

// LessByKey orders txids by what [KeyedID] makes of the key, then of the owner, then by age.
func LessByKey(a, b TxID) bool {
	if c := bytes.Compare(a[8:], b[8:]); c != 0 {
		return c < 0
	}
	if c := bytes.Compare(a[6:8], b[6:8]); c != 0 {
		return c < 0
	}
	return bytes.Compare(a[:6], b[:6]) < 0
}

// CheckRun holds that of all runs under one key at most one commits: next may be staged where
// last, the youngest run that the log has of its key, was aborted and may be tried again. last
// is nil where there is none. The errors are [ErrKeyHeld] and [ErrKeyReused].
func CheckRun(last, next *Transaction) error {
	switch {
	case next.Key() == "", last == nil:
		return nil
	case last.ID.Time() >= next.ID.Time():
		return ErrKeyHeld // an older run, which comes late
	}
	return last.NextRun(next.Fingerprint)
}

// NextRun says whether a transaction under the key of t, whose last run t is, may begin with
// this content: nil where t was aborted and may be tried again, else [ErrKeyHeld] or
// [ErrKeyReused].
func (t *Transaction) NextRun(print Fingerprint) error {
	switch {
	case t.Tombstone() && t.Decision() == Abort:
		return nil // it ended before the log knew it: nobody has refused its content
	case t.Fingerprint != print:
		return ErrKeyReused
	case t.Decision() != Abort || !t.Reason.MayRetry():
		return ErrKeyHeld
	}
	return nil
}

// Overtaken reports whether somebody aborted a run before the log knew its key. Its reason reads
// as a refusal for good, and yet the key is free: that is no answer for the key's client.
func (t *Transaction) Overtaken() bool {
	return t.Tombstone() && t.Decision() == Abort && !t.Reason.MayRetry()
}

// MayRetry reports whether the same content may commit under another txid: nobody has
// refused it for good.
func (r Reason) MayRetry() bool {
	switch r.Code {
	case ReasonVote:
		return r.Retry
	case ReasonUnavailable, ReasonTimeout, ReasonPresumed, ReasonRefused:
		return true
	default:
		return false
	}
}
