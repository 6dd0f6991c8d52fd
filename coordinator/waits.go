package coordinator

import (
	"cmp"
	"context"
	"errors"
	"time"
)

// This file lets a request wait briefly for an obstacle that may soon be gone, such as a pause or an unread database.

const (
	// maxWait is how long such a request waits. It also leaves the request half of its timeout.
	maxWait = 2 * time.Second
	// maxWaiters keeps the waiting requests from using up the calls that other participants' work needs.
	maxWaiters = 256
)

// waitList is guarded by term.mu.
type waitList struct {
	changed chan struct{} // closed and replaced by wakeWaiters; nil until it is needed
	waiters int
}

// waitError wraps the error that a request gets if its obstacle lasts.
type waitError struct {
	error
	t       *term
	changed <-chan struct{}
}

func (e waitError) Unwrap() error { return e.error }

// MayWait reports whether an error of SubmitAsync is one that Submit would first wait for.
func MayWait(err error) bool {
	_, ok := errors.AsType[waitError](err)
	return ok
}

// worthWaiting marks an error as one that awaitChange waits for. mu is held.
func (t *term) worthWaiting(err error) error {
	if t.waits.changed == nil {
		t.waits.changed = make(chan struct{})
	}
	return waitError{err, t, t.waits.changed}
}

// wakeWaiters makes the waiting requests try again. mu is held.
func (t *term) wakeWaiters() {
	if t.waits.changed != nil {
		close(t.waits.changed)
		t.waits.changed = nil
	}
}

// awaitChange waits briefly if err is from worthWaiting, and reports whether the request should be tried again. A zero
// timeout is the default one.
func awaitChange(ctx context.Context, err error, began time.Time, timeout time.Duration) bool {
	obstacle, ok := errors.AsType[waitError](err)
	if !ok {
		return false
	}
	t := obstacle.t
	count := func(n int) int {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.waits.waiters += n
		return t.waits.waiters
	}
	defer count(-1)
	if count(+1) <= maxWaiters {
		ctx, cancel := context.WithDeadline(ctx, began.Add(min(maxWait, cmp.Or(timeout, t.cfg.DefaultTimeout)/2)))
		defer cancel()
		select {
		case <-obstacle.changed:
			return true
		case <-t.endedDone:
			return true
		case <-ctx.Done():
		}
	}
	if _, busy := errors.AsType[*BusyError](err); busy {
		t.cfg.Meter.Refused(err)
	}
	return false
}
