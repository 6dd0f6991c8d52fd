package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/decree-tx/decree/fsm/support/async"
)

// This file implements docs/reference/blocks.md and the protocol in transport/sdk/DESIGN.md,
// apart from the work on the databases.

// A Cluster opens and joins interactive transactions. *[Client] and *[Groups] implement it.
type Cluster interface {
	BeginWith(ctx context.Context, o BeginOptions) (*Tx, error)
	Join(ctx context.Context, header string) (*Tx, error)
}

// Transact calls f in an interactive transaction, and commits if f returns nil. If f fails
// or panics, Transact aborts. It also aborts if a branch could not be added and f ignored the
// error. f must not call Commit or Abort, but can call [Tx.AbortOnReturn]. By returning nil it
// states that it has prepared every branch in [Tx.External]. The packages decreesql, decreepg and
// decreegorm do that for you.
// While f runs, another transaction with its context is an [ErrNested].
//
// With a key, f's value is stored with the commit as JSON of at most 4 KiB. If the key has
// already committed, f does not run, the stored value is returned and [Result.Replayed] is
// set.
//
// The error is nil only if the transaction committed without damage. [Result.Delivered] is
// false if a participant has not acknowledged the commit yet. Otherwise the error is:
//
//   - f's own error, or one that wraps it. The transaction does not commit.
//   - An *[AbortedError], if decree aborted the transaction. After a conflict that must not be
//     retried (see [AbortReason.NoRerun]), the error wraps both this and the database's error.
//   - An *[UnknownError], if the transaction may have committed. Call Transact again with
//     the same key, or [Client.Inquire] with the txid. It can wrap the context's error, so
//     test for it first.
//   - A *[DamagedError], if a branch ended contrary to the decision.
//   - An *[Error], if the cluster rejected a request or could not be reached.
//
// If ctx ends during the commit, Transact takes up to two more seconds to abort the
// transaction or to learn that it has committed. If ctx has no deadline, each attempt gives up
// 30 seconds after the transaction's timeout.
func Transact[T any](ctx context.Context, c Cluster, o BeginOptions, f func(context.Context, *Tx) (T, error)) (T, Result, error) {
	o.start = startBlock
	return transact(ctx, c, o, noSessions{}, f)
}

// Sessions runs the external branches of one block on database connections, using only the
// statements in [ExternalBranch.SQL]. It is for adapters such as decreesql, and applications
// do not need it. Its methods are called from one goroutine.
type Sessions interface {
	// Run begins the branches in tx.External, calls work, and prepares them if work returns
	// nil. It returns work's error unchanged. It rolls back the branches that are not prepared
	// when it returns or panics, and as soon as ctx ends. It is called once for each attempt.
	Run(ctx context.Context, tx *Tx, work func(context.Context) error) error
	// Discard tries to roll back the branches that the last Run may have prepared, even if
	// ctx is done.
	Discard(ctx context.Context)
	// Conflict reports whether the last Run's error is a deadlock, a lock timeout or a
	// serialization failure. PostgreSQL's SQLSTATEs for these are recognized without it.
	Conflict(err error) bool
}

// LocalSessions are [Sessions] that support [SimulatedDialect]. Run leaves the local transactions
// of such branches open instead of preparing them.
type LocalSessions interface {
	// EndLocal commits or rolls back the transactions that the last Run has left open, even if
	// ctx is done. It is called once the attempt has ended, and does nothing if there are none.
	EndLocal(ctx context.Context, commit bool) error
}

// endLocal ends the simulated branches of an attempt that has ended with err.
func endLocal(ctx context.Context, s Sessions, err error) error {
	if local, ok := s.(LocalSessions); ok {
		return cmp.Or(err, local.EndLocal(ctx, err == nil))
	}
	return err
}

// noSessions leaves the external branches to the application's function.
type noSessions struct{}

func (noSessions) Run(ctx context.Context, _ *Tx, work func(context.Context) error) error {
	return work(ctx)
}
func (noSessions) Discard(context.Context) {}
func (noSessions) Conflict(error) bool     { return false }

// TransactOn is like [Transact], but s runs the branches in o.External. They may start before
// the cluster has heard of the transaction, so their [Enlistment] can lack Cluster and Epoch.
// If the cluster then refuses it because a participant is overloaded, f's context ends, and the
// attempt fails with a retryable *[AbortedError] that also matches [ErrBusy].
func TransactOn[T any](ctx context.Context, c Cluster, o BeginOptions, s Sessions, f func(context.Context, *Tx) (T, error)) (T, Result, error) {
	o.start = startEarly
	return transact(ctx, c, o, s, f)
}

// JoinOn is like [TransactOn], but adds the branches to the transaction in a [JoinHeader]
// header, and does not commit. It uses only o.External, o.Isolation and o.LockTimeout.
func JoinOn(ctx context.Context, c Cluster, header string, o BeginOptions, s Sessions, f func(context.Context, *Tx) error) error {
	tx, err := c.Join(ctx, header)
	if err != nil {
		return err
	}
	tx.isolation, tx.lockTimeout, tx.inBlock = o.Isolation, o.LockTimeout, true
	err = tx.Do(ctx, func(ctx context.Context) error {
		for _, participant := range o.External {
			if err := tx.Add(ctx, External(participant)); err != nil {
				return err
			}
		}
		return tx.runOn(ctx, s, func(ctx context.Context) error { return f(ctx, tx) })
	})
	return endLocal(ctx, s, err)
}

func transact[T any](ctx context.Context, c Cluster, o BeginOptions, s Sessions, f func(context.Context, *Tx) (T, error)) (T, Result, error) {
	var none T
	if o.Attempts < 0 || o.Attempts > 1 && o.TxID != "" {
		return none, Result{}, &Error{Reason: ErrInvalidRequest, Message: fmt.Sprintf("Attempts is %d, but it cannot be negative, or more than 1 with a TxID", o.Attempts)}
	}
	for n := 0; ; {
		a := blockAttempt[T]{options: o, sessions: s, f: f}
		r, err := a.run(ctx, c)
		switch {
		case err == nil:
			return a.value, r, nil
		case a.tx == nil || errors.Is(err, ErrOutcomeUnknown) || errors.Is(err, ErrDamaged):
			return none, r, err
		case a.tx.added.requestedAbort() != nil:
			return a.value, r, err
		}
		a.tx.rerun.confirm(r)
		switch why, forbidden := a.tx.rerun.forbids(); {
		case forbidden && a.retryable(err):
			return none, r, fmt.Errorf("%w: %w", &AbortedError{TxID: a.tx.ID, Reason: why}, err)
		case ctx.Err() != nil:
			return none, r, err
		case a.tx.early != nil && !a.ran:
			// The template may be out of date, or Begin was refused. This does not count as an attempt.
			a.tx.client.templates.set(a.tx.early.options, nil)
			o.start = startFromTemplate
		case n+1 < o.Attempts && a.retryable(err) && pause(ctx, n, 0):
			n++
		default:
			return none, r, err
		}
		if busy := overload(err); busy != nil && !async.SleepOrWake(ctx, busyPause(n, busy.RetryAfter), nil) {
			return none, r, err
		}
	}
}

// A blockAttempt is one transaction of a block.
type blockAttempt[T any] struct {
	options  BeginOptions
	sessions Sessions
	f        func(context.Context, *Tx) (T, error)

	tx     *Tx  // nil if no transaction was opened
	ran    bool // whether f was called
	value  T
	stored Value
}

func (a *blockAttempt[T]) run(ctx context.Context, c Cluster) (r Result, err error) {
	beginCtx, cancel := withDefaultTimeout(ctx, a.options.longestWait())
	a.tx, err = c.BeginWith(beginCtx, a.options)
	err = beforeCommit(beginCtx, err)
	cancel()
	if replayed, ok := errors.AsType[*ReplayedError](err); ok {
		return replayed.Result, a.replay(replayed.Result)
	}
	if err != nil {
		return Result{}, err
	}

	ctx, cancel = withDefaultTimeout(ctx, max(a.options.longestWait(), time.Until(a.tx.Deadline)+timeoutGrace))
	defer cancel()
	work := ctx
	if a.tx.early != nil {
		var stop func()
		work, stop = a.tx.early.start(ctx, a.tx)
		defer stop()
	}
	if err = a.tx.Do(work, a.prepare); err != nil {
		r.TxID = a.tx.ID
	} else {
		r, err = a.tx.commitPrepared(ctx, a.stored)
	}
	// decree cannot roll back branches that it has not heard of.
	if err != nil && r.Outcome != Committed && !errors.Is(err, ErrOutcomeUnknown) && a.tx.early.unconfirmed() != nil {
		a.sessions.Discard(ctx)
	}
	return r, endLocal(ctx, a.sessions, err)
}

// prepare runs the function and prepares the external branches.
func (a *blockAttempt[T]) prepare(ctx context.Context) error {
	err := a.tx.runOn(ctx, a.sessions, func(ctx context.Context) (err error) {
		if a.tx.early != nil {
			<-a.tx.early.sending
			defer a.tx.early.interruptIfRefused()()
		}
		if err := a.tx.early.failure(); err != nil {
			return err
		}
		a.ran = true
		if a.value, err = a.f(ctx, a.tx); err == nil && a.options.Key != "" && a.tx.added.requestedAbort() == nil {
			a.stored, err = ValueOf(a.value)
		}
		return err
	})
	expired := context.Cause(ctx)
	if err != nil && (errors.Is(expired, ErrAborted) && !errors.Is(err, ErrAborted) || overload(expired) != nil && overload(err) == nil) {
		return fmt.Errorf("%w: %w", expired, err) // See earlyBegin.start.
	}
	return err
}

// replay restores the value and the error of the attempt that produced r.
func (a *blockAttempt[T]) replay(r Result) (err error) {
	if err = errorOf(r); err == nil && r.Value != "" {
		if err = r.Value.Decode(&a.value); err != nil {
			err = fmt.Errorf("%w; transaction %s has committed", err, r.TxID)
		}
	}
	return err
}

// sqlStateError is implemented by the errors of pgx and lib/pq.
type sqlStateError interface {
	error
	SQLState() string
}

// retryable reports whether the function may succeed in a new transaction.
func (a *blockAttempt[T]) retryable(err error) bool {
	if aborted, ok := errors.AsType[*AbortedError](err); ok && (aborted.TxID == a.tx.ID || aborted.Reason.NoRerun) {
		return aborted.Reason.Retry
	}
	state, ok := errors.AsType[sqlStateError](err)
	return ok && slices.Contains([]string{"40001", "40P01", "55P03"}, state.SQLState()) || a.sessions.Conflict(err)
}

// errGaveUp is the cause of a deadline that the caller did not set.
var errGaveUp = fmt.Errorf("the transaction's timeout has passed: %w", context.DeadlineExceeded)

func withDefaultTimeout(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	if _, ok := ctx.Deadline(); ok {
		return ctx, func() {}
	}
	return context.WithTimeoutCause(ctx, d, errGaveUp)
}

// runOn has s run f, and keeps it from preparing a transaction that cannot commit.
func (t *Tx) runOn(ctx context.Context, s Sessions, f func(context.Context) error) error {
	defer t.added.close() // in case f panics
	var workErr error
	err := s.Run(ctx, t, func(ctx context.Context) error {
		workErr = t.enclose(ctx, f)
		t.added.close()
		workErr = cmp.Or(workErr, t.added.requestedAbort(), t.added.missing(), t.early.failure(), context.Cause(ctx))
		t.external.mayBePrepared.Store(workErr == nil)
		return workErr
	})
	if err != nil && workErr == nil {
		return sessionsError{err}
	}
	return err
}

// Do calls f, and aborts the transaction if f returns an error or panics, if a branch could
// not be added, or if ctx is done when f returns. It does not commit. A service uses it for its
// part of a transaction that it has joined. The error is as for [Transact].
func (t *Tx) Do(ctx context.Context, f func(context.Context) error) (err error) {
	err = errPanicked
	defer func() {
		if err != nil {
			err = t.fail(ctx, err)
		}
	}()
	if err := t.enclose(ctx, f); err != nil {
		return err
	}
	return cmp.Or(t.added.missing(), context.Cause(ctx))
}

var errPanicked = errors.New("the application panicked")
