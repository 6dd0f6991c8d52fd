package async

import (
	"context"
	"maps"
	"math/bits"
	"slices"
	"sync"
	"time"
)

// precision is the inverse of the largest fraction of a timeout that rounding may take off.
const precision = 64

// Deadlines hands out contexts with a timeout. A timer and a context would be a large part of the cost of a
// call, so calls that time out at about the same time share them: a deadline is rounded down to a multiple of
// a power of two that is at most 1/64 of the timeout. The number of contexts therefore does not grow with the
// number of calls. It is safe for concurrent use.
type Deadlines struct {
	parent context.Context
	cause  error
	start  time.Time

	mu      sync.Mutex
	open    map[time.Duration]*Deadline // by their time after start; guarded by mu
	sweepAt int                         // the size of open at which passed deadlines are removed; guarded by mu
}

// NewDeadlines returns a source of children of parent. If cause is not nil, it is their [context.Cause] when
// they time out.
func NewDeadlines(parent context.Context, cause error) *Deadlines {
	return &Deadlines{parent: parent, cause: cause, start: time.Now(), open: make(map[time.Duration]*Deadline)}
}

// AtMost returns a context that ends after the timeout, or up to 1/64 of it earlier.
func (d *Deadlines) AtMost(timeout time.Duration) *Deadline {
	now := time.Since(d.start)
	end := now + timeout
	if grain := timeout / precision; grain > 1 {
		end &^= 1<<(bits.Len64(uint64(grain))-1) - 1
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if c, ok := d.open[end]; ok {
		return c
	}
	if len(d.open) >= d.sweepAt {
		// A passed deadline is left to its own timer, because canceling it first would change its error.
		maps.DeleteFunc(d.open, func(end time.Duration, _ *Deadline) bool { return end < now })
		d.sweepAt = 2*len(d.open) + precision
	}
	ctx, cancel := context.WithDeadlineCause(d.parent, d.start.Add(end), d.cause)
	c := &Deadline{Context: ctx, cancel: cancel}
	d.open[end] = c
	return c
}

// AtLeast returns a context that ends after the timeout, or up to 1/63 of it later.
func (d *Deadlines) AtLeast(timeout time.Duration) *Deadline {
	return d.AtMost(timeout + timeout/(precision-1))
}

// Close cancels all contexts. It is not needed if the parent is canceled.
func (d *Deadlines) Close() {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, c := range d.open {
		c.cancel()
	}
	clear(d.open)
}

// Deadline is a shared context. It can also notify calls that have no goroutine to wait for it.
type Deadline struct {
	context.Context
	cancel context.CancelFunc

	mu      sync.Mutex
	waiting map[Waiter]struct{} // guarded by mu
}

// Waiter is a call that waits for a [Deadline]. Expire receives the context's cause, and must not block.
type Waiter interface{ Expire(cause error) }

// Add has w expire when the context ends. If the context has already ended, w may never be notified, so the
// caller must check the context afterwards.
func (d *Deadline) Add(w Waiter) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.waiting == nil {
		d.waiting = make(map[Waiter]struct{})
		context.AfterFunc(d, d.expire)
	}
	d.waiting[w] = struct{}{}
}

// Remove undoes Add. If the context has just ended, w may still be notified.
func (d *Deadline) Remove(w Waiter) {
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.waiting, w)
}

func (d *Deadline) expire() {
	d.mu.Lock()
	waiting := slices.Collect(maps.Keys(d.waiting))
	d.mu.Unlock()
	for _, w := range waiting { // without the lock, because Expire may call Remove
		w.Expire(context.Cause(d))
	}
}
