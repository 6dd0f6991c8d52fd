package callmany

import (
	"context"
	"sync"
	"time"
)

// callContext is a lazily created context for one call. A standard context and its timer cost more
// than the rest of a fast call, which never waits on its context. callContext therefore stores only
// the deadline, and creates the standard context on the first call to Done or Value.
type callContext struct {
	parent   context.Context
	deadline time.Time // zero means no deadline

	mu     sync.Mutex
	ended  bool // end was called
	real   context.Context
	cancel context.CancelFunc // cancels real
}

// Deadline implements context.Context. The stream itself has no deadline.
func (c *callContext) Deadline() (time.Time, bool) { return c.deadline, !c.deadline.IsZero() }

// Done implements context.Context.
func (c *callContext) Done() <-chan struct{} { return c.realContext().Done() }

// Value implements context.Context. Derived contexts use it to find their cancelable parent, so it
// must use the same context as Done.
func (c *callContext) Value(key any) any { return c.realContext().Value(key) }

// Err implements context.Context.
func (c *callContext) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.real != nil:
		return c.real.Err()
	case c.ended:
		return context.Canceled
	case c.parent.Err() != nil:
		return c.parent.Err()
	case !c.deadline.IsZero() && !time.Now().Before(c.deadline):
		return context.DeadlineExceeded
	default:
		return nil
	}
}

// end cancels the context.
func (c *callContext) end() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.ended = true
	if c.real != nil {
		c.cancel()
	}
}

func (c *callContext) realContext() context.Context {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.real == nil {
		if c.deadline.IsZero() {
			c.real, c.cancel = context.WithCancel(c.parent)
		} else {
			c.real, c.cancel = context.WithDeadline(c.parent, c.deadline)
		}
		if c.ended {
			c.cancel()
		}
	}
	return c.real
}
