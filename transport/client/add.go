package client

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// Add adds a branch that decree runs at commit, such as a message. Unlike [Tx.Enlist], it must
// not be retried, because every call counts, even an identical one: a broker's messages are appended
// in order, and for other participants the cluster returns [ErrDuplicateBranch].
// If Add fails, [Transact] and [Tx.Do] abort even if the error is ignored.
//
// In Transact, Add normally makes no call. The branch is sent with the commit, so Transact is
// what reports an unknown participant or an invalid payload.
func (t *Tx) Add(ctx context.Context, b Branch) error {
	return t.addOnce(ctx, b, func() error {
		if t.batches && !b.external {
			b.payload, b.written = bytes.Clone(b.payload), bytes.Clone(b.written)
			t.added.hold(b.proto())
			return nil
		}
		t.added.turn.Lock()
		defer t.added.turn.Unlock()
		_, err := t.enlist(ctx, b, false, rand.Text())
		return err
	})
}

// AddPrepared is like [Tx.Add], but has decree prepare the branch now, and decodes its JSON
// result into result, unless that is nil. If the branch votes no, the error is an
// *[AbortedError].
func (t *Tx) AddPrepared(ctx context.Context, b Branch, result any) error {
	return t.addOnce(ctx, b, func() error {
		_, value, err := t.prepare(ctx, b, rand.Text())
		switch {
		case err != nil || result == nil:
			return err
		case value == "":
			return fmt.Errorf("decree: %q returned no result", b.participant)
		}
		return value.Decode(result)
	})
}

// AbortOnReturn makes the transaction of a block abort when its function returns. It makes no
// call. The function is not run again, and [Transact] returns its value together with an
// *[AbortedError], or with the function's own error. The error is [ErrSealed] if the function has
// already returned, or if t does not belong to a block; use [Tx.Abort] there.
func (t *Tx) AbortOnReturn(reason string) error {
	a := t.added
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.closed || !t.inBlock {
		return &Error{Reason: ErrSealed, TxID: t.ID, Message: "a block can be aborted only while its function is running"}
	}
	if a.aborted == nil {
		a.aborted = &AbortedError{TxID: t.ID, Reason: AbortReason{Code: AbortClient, Detail: cmp.Or(reason, "the application aborted the block")}}
	}
	return nil
}

// addOnce calls add if b is valid, and records the result.
func (t *Tx) addOnce(ctx context.Context, b Branch, add func() error) error {
	return t.added.record(b.participant, false, func() error {
		if b.err != nil {
			return b.err
		}
		if t.secret != "" {
			return add() // The service that began the transaction may still commit it.
		}
		return beforeCommit(ctx, add())
	})
}

// additions records every call that adds a branch, so that a block never commits without one.
type additions struct {
	turn     sync.Mutex  // held during a call of Add, so that a concurrent one knows that it is not the first
	enlisted atomic.Bool // a call of Enlist has succeeded

	mu      sync.Mutex
	calls   []*addition           // guarded by mu
	held    []*decreev1.NewBranch // guarded by mu; to be sent with Commit
	closed  bool                  // guarded by mu; the block's function has returned
	aborted error                 // guarded by mu; set by AbortOnReturn
}

type addition struct {
	participant string
	repeatable  bool  // the call was Enlist or Prepare
	err         error // guarded by additions.mu
}

var errStillAdding = errors.New("the call has not returned yet")

// record runs a call that adds a branch for the participant.
func (a *additions) record(participant string, repeatable bool, call func() error) error {
	this := &addition{participant: participant, repeatable: repeatable, err: errStillAdding}
	err := a.admit(this)
	if err == nil {
		err = call()
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	this.err = err
	return err
}

func (a *additions) admit(this *addition) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.closed && !this.repeatable {
		return &Error{Reason: ErrSealed, Message: "cannot add a branch after the transaction's function has returned"}
	}
	if a.aborted != nil {
		return a.aborted
	}
	a.calls = append(a.calls, this)
	return nil
}

func (a *additions) hold(b *decreev1.NewBranch) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.held = append(a.held, b)
}

func (a *additions) heldBranches() []*decreev1.NewBranch {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Clone(a.held)
}

func (a *additions) close() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.closed = true
}

func (a *additions) requestedAbort() error {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.aborted
}

// missing returns an error if a call has not added its branch. A repeatable call may fail as
// long as another attempt of it succeeded.
func (a *additions) missing() error {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, c := range a.calls {
		if errors.Is(c.err, errStillAdding) && !a.closed {
			continue // It may belong to a concurrent call of Do.
		}
		succeeded := func(other *addition) bool {
			return other.participant == c.participant && other.repeatable && other.err == nil
		}
		if c.err == nil || c.repeatable && !errors.Is(c.err, ErrDuplicateBranch) && slices.ContainsFunc(a.calls, succeeded) {
			continue
		}
		return fmt.Errorf("decree: the branch for %q was not added, but the function returned no error: %w", c.participant, c.err)
	}
	return nil
}
