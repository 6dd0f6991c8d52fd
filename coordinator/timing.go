package coordinator

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/delivery"
	"github.com/decree-tx/decree/fsm/txn"
)

// How long calls may take, take, and wait for their repetition.

// timeoutError ends a call that met a limit of the nodes. It names the limit, for whoever may
// raise it.
type timeoutError struct {
	length time.Duration
	flag   string // of decree server, and its key in a configuration file; empty for a participant's own limit
}

func (e *timeoutError) Error() string {
	if e.flag == "" {
		return fmt.Sprintf("no response within %s (the timeout in the participant's registration)", e.length)
	}
	return fmt.Sprintf("no response within %s (the server's --%s)", e.length, e.flag)
}

func (e *timeoutError) Unwrap() error { return context.DeadlineExceeded }

// before names the limit before a driver's error. A report of damage is an answer, however
// late, and stays as it is.
func (e *timeoutError) annotate(err error) error {
	if damageIn(err) != nil {
		return err
	}
	return fmt.Errorf("%w (%s)", e, strings.TrimSuffix(err.Error(), ": "+context.DeadlineExceeded.Error()))
}

// timeoutErrorFor is the error of a call that has met its limit.
func (c *Coordinator) timeoutErrorFor(kind txn.WorkKind) *timeoutError {
	if kind == txn.PrepareBranch {
		return &timeoutError{c.cfg.PrepareTimeout, "prepare-timeout"}
	}
	return &timeoutError{c.cfg.DeliveryTimeout, "delivery-timeout"}
}

// explainTimeout names the limit that a call on a worker has met, if any.
func explainTimeout(ctx context.Context, err error) error {
	if err == nil {
		return nil
	}
	var limit *timeoutError
	if !errors.As(context.Cause(ctx), &limit) || errors.Is(err, limit) {
		return err
	}
	return limit.annotate(err)
}

func (c *Coordinator) backoffPolicy() delivery.Backoff {
	return delivery.Backoff{Base: c.cfg.BackoffBase, Cap: c.cfg.BackoffCap, Random: rand.N[time.Duration]}
}

// backoff returns the pause before a retry.
func (c *Coordinator) backoff(attempt int) time.Duration { return c.backoffPolicy().Pause(attempt) }

// movingAverage is how long something takes, lately; zero before the first time.
type movingAverage time.Duration

// add takes one more time into account, with a weight of an eighth.
func (a *movingAverage) add(took time.Duration) {
	took = max(took, 1) // 0 is what is not known yet
	if *a == 0 {
		*a = movingAverage(took)
		return
	}
	*a += (movingAverage(took) - *a) / 8
}
