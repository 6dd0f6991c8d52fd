package client

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"
)

// This file ends a block, and chooses an error that is true of every branch.

// A DamagedError reports that a branch ended contrary to the decision, or may have. It
// matches [ErrDamaged]. Do not retry the transaction: an operator must repair the data.
type DamagedError struct {
	Result Result // its Outcome is the decision, which can be a commit or an abort
}

func (e *DamagedError) Error() string {
	return fmt.Sprintf("decree: %s %s, but a branch ended contrary to the decision (%s)", e.Result.TxID, e.Result.Outcome, e.Result.Damage)
}

// Is reports whether target is [ErrDamaged].
func (e *DamagedError) Is(target error) bool { return target == ErrDamaged }

// errorOf is like [Result.Err], but never reports damage as an abort, which callers retry.
func errorOf(r Result) error {
	if r.Damage != NoDamage {
		return &DamagedError{Result: r}
	}
	return r.Err()
}

// beforeCommit converts the error of a call whose failure keeps a block from committing. The
// call's own result may be unknown, but the block's outcome is not.
func beforeCommit(ctx context.Context, err error) error {
	unknown, ok := errors.AsType[*UnknownError](err)
	switch {
	case !ok:
		return err
	case !errors.Is(unknown.Err, ErrOutcomeUnknown):
		return unknown.Err
	}
	return errors.Join(&Error{Reason: ErrUnavailable, TxID: unknown.TxID, Message: "the cluster did not complete the call in time"}, ctx.Err())
}

const (
	// abortTimeout bounds the abort after a failure, and is long enough for a failover. If the
	// abort does not arrive, the transaction's timeout has the same effect.
	abortTimeout = 10 * time.Second
	// interruptTimeout bounds finding the outcome of a commit whose caller has stopped waiting.
	interruptTimeout = 2 * time.Second
)

// commitPrepared commits with a yes vote for every external branch.
//
// If the call is rejected or interrupted, an abort both frees the locks and reveals the
// outcome: it fails only if the transaction has committed.
func (t *Tx) commitPrepared(ctx context.Context, value Value) (Result, error) {
	var votes []BranchVote
	for _, b := range t.External() {
		votes = append(votes, BranchVote{Branch: b.Branch, Vote: VoteCommit})
	}
	k := &call{txid: t.ID}
	r, cause := t.commit(ctx, k, value, votes)
	interruption := context.Cause(ctx)
	switch {
	case cause == nil:
		return r, errorOf(r)
	case errors.Is(cause, ErrOutcomeUnknown) && (interruption == nil || errors.Is(interruption, errGaveUp)):
		return r, cause // An abort would get no better response.
	}

	limit, wait := abortTimeout, t.Wait
	if interruption != nil {
		limit, wait = interruptTimeout, WaitDecision
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), limit)
	defer cancel()
	r, err := t.abort(ctx, cause.Error(), wait)
	switch {
	case errors.Is(err, ErrCommitted) && errors.Is(cause, ErrOutcomeUnknown):
		if r, err = t.client.Inquire(ctx, t.ID); err != nil {
			r = Result{TxID: t.ID, Outcome: Committed}
		}
		return r, errorOf(r)
	case err != nil && errors.Is(cause, ErrOutcomeUnknown):
		return r, cause
	case err != nil && (k.mayHaveRun || errors.Is(err, ErrCommitted) || errors.Is(cause, ErrSealed) || errors.Is(cause, ErrCommitted)):
		// If another caller's commit came first, it lacks the branches that this one carried.
		return r, &UnknownError{TxID: t.ID, Err: errors.New(cause.Error())}
	case err == nil && interruption != nil:
		return r, fmt.Errorf("%w: %w", errorOf(r), interruption)
	}
	return r, t.explain(r, cause)
}

// fail aborts the transaction because of cause, even if ctx is done. It returns the error
// that best explains the outcome.
func (t *Tx) fail(ctx context.Context, cause error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), abortTimeout)
	defer cancel()
	reason := cause.Error()
	if requested, ok := cause.(*AbortedError); ok && cause == t.added.requestedAbort() {
		reason = requested.Reason.Detail
	}
	r, err := t.Abort(ctx, reason)
	if errors.Is(err, ErrCommitted) && t.secret == "" {
		return &UnknownError{TxID: t.ID, Err: err}
	}
	if err != nil && t.secret != "" && t.external.mayBePrepared.Load() {
		// The service that began the transaction can commit these branches without a vote.
		return &UnknownError{TxID: t.ID, Err: cause}
	}
	return t.explain(r, cause)
}

// A sessionsError is a failure of [Sessions.Run] outside of the application's function.
type sessionsError struct{ error }

func (e sessionsError) Unwrap() error { return e.error }

// explain returns the error for a transaction that cannot commit because of cause. r is the
// response to Abort, and is undecided if there was none.
func (t *Tx) explain(r Result, cause error) error {
	_, inSessions := cause.(sessionsError)
	byDecree := r.Reason.Code != AbortClient && r.Reason.Code != AbortUnspecified
	// The cluster stores the first part of the reason that the first Abort call gave.
	byOtherClient := r.Reason.Detail == "" || !strings.HasPrefix(text(cause.Error()), r.Reason.Detail)
	switch busy := overload(cause); {
	case r.Damage != NoDamage:
		return errorOf(r)
	case t.early != nil && errors.Is(cause, ErrTemplateStale):
		t.client.templates.set(t.early.options, nil)
		return &AbortedError{TxID: t.ID, Reason: AbortReason{Code: AbortRefused, Detail: cause.Error(), Retry: true}}
	case t.inBlock && busy != nil && busy.TxID == t.ID:
		why := AbortReason{Code: AbortRefused, Participant: busy.Participant, Detail: "overloaded", Retry: true}
		return fmt.Errorf("%w: %w", &AbortedError{TxID: t.ID, Reason: why}, cause)
	case r.Outcome != Aborted:
		return cause
	case t.endedCall(cause), inSessions && (byDecree || byOtherClient):
		return r.Err()
	case byDecree && !errors.Is(cause, ErrAborted):
		// decree had already aborted, which is probably why the application failed.
		return fmt.Errorf("%w: %w", r.Err(), cause)
	}
	return cause
}

// endedCall reports whether err is from a call on t that was refused because t was aborted,
// or whose outcome is unknown. The result of Abort says more than either.
func (t *Tx) endedCall(err error) bool {
	var refused *Error
	var unknown *UnknownError
	return errors.As(err, &unknown) && unknown.TxID == t.ID ||
		errors.As(err, &refused) && (refused.Reason == ErrAborted || refused.Reason == ErrSealed) &&
			(refused.TxID == t.ID || refused.TxID == "")
}
