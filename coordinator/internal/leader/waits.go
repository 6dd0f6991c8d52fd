package leader

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

// This file lets a request wait briefly for an obstacle that may soon be gone, such as a pause or an unread database.

const (
	// MaxWait is how long such a request waits. It also leaves the request half of its timeout.
	MaxWait = 2 * time.Second
	// maxWaiters keeps the waiting requests from using up the calls that other participants' work needs.
	maxWaiters = 256
)

// waitError wraps the error that a request gets if its obstacle lasts.
type waitError struct {
	error
	env     *Env
	changed <-chan struct{}
}

func (e waitError) Unwrap() error { return e.error }

// MayWait reports whether an error is one that AwaitChange waits for.
func MayWait(err error) bool {
	_, ok := errors.AsType[waitError](err)
	return ok
}

// WorthWaiting marks an error as one that AwaitChange waits for. So that no change is missed, the caller must hold a
// lock from its check of the obstacle until this call, and the code that removes the obstacle must take that lock
// before it calls WakeWaiters.
func (e *Env) WorthWaiting(err error) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.changed == nil {
		e.changed = make(chan struct{})
	}
	return waitError{err, e, e.changed}
}

// CheckPaused returns a PausedError that is worth waiting for if one of the branches is at a paused participant.
func (e *Env) CheckPaused(branches ...txn.Branch) error {
	for i := range branches {
		if name := branches[i].Participant; e.Paused(name) {
			return e.WorthWaiting(PausedError{txn.PausedError(name)})
		}
	}
	return nil
}

// WakeWaiters makes the waiting requests try again.
func (e *Env) WakeWaiters() {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.changed != nil {
		close(e.changed)
		e.changed = nil
	}
}

// AwaitChange waits briefly if err is from WorthWaiting, and reports whether the request should be tried again. A zero
// timeout is the default one.
func AwaitChange(ctx context.Context, err error, began time.Time, timeout time.Duration) bool {
	obstacle, ok := errors.AsType[waitError](err)
	if !ok {
		return false
	}
	e := obstacle.env
	count := func(n int) int {
		e.mu.Lock()
		defer e.mu.Unlock()
		e.waiters += n
		return e.waiters
	}
	defer count(-1)
	if count(+1) <= maxWaiters {
		ctx, cancel := context.WithDeadline(ctx, began.Add(min(MaxWait, cmp.Or(timeout, e.DefaultTimeout)/2)))
		defer cancel()
		select {
		case <-obstacle.changed:
			return true
		case <-e.Ended():
			return true
		case <-ctx.Done():
		}
	}
	if _, busy := errors.AsType[*BusyError](err); busy {
		e.Meter.Refused(err)
	}
	return false
}
