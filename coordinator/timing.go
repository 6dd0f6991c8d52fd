package coordinator

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/fsm/txn"
)

// This file has the timeouts, backoff and latency estimates of calls to participants.

// timeoutError is the error of a call that timed out. It names the setting, so that an operator can raise it.
type timeoutError struct {
	length time.Duration
	flag   string // the flag of decree server and its configuration key; empty for a participant's own timeout
}

func (e *timeoutError) Error() string {
	if e.flag == "" {
		return fmt.Sprintf("no response within %s (the timeout in the participant's registration)", e.length)
	}
	return fmt.Sprintf("no response within %s (the server's --%s)", e.length, e.flag)
}

func (e *timeoutError) Unwrap() error { return context.DeadlineExceeded }

// annotate prefixes a driver's error with the timeout. It returns a report of damage unchanged, because that
// is a valid response however late it arrives.
func (e *timeoutError) annotate(err error) error {
	if leader.DamageIn(err) != nil {
		return err
	}
	return fmt.Errorf("%w (%s)", e, strings.TrimSuffix(err.Error(), ": "+context.DeadlineExceeded.Error()))
}

// timeoutErrorFor returns the error for a kind of call that has exceeded the server's timeout.
func (c *Coordinator) timeoutErrorFor(kind txn.WorkKind) *timeoutError {
	if kind == txn.PrepareBranch {
		return &timeoutError{c.cfg.PrepareTimeout, "prepare-timeout"}
	}
	return &timeoutError{c.cfg.DeliveryTimeout, "delivery-timeout"}
}

// explainTimeout annotates the error of a blocking call if its context has timed out.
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

// movingAverage is an exponentially weighted average of durations. It is zero before the first sample.
type movingAverage time.Duration

// add includes a sample with a weight of one eighth.
func (a *movingAverage) add(took time.Duration) {
	took = max(took, 1) // 0 is reserved for "no samples"
	if *a == 0 {
		*a = movingAverage(took)
		return
	}
	*a += (movingAverage(took) - *a) / 8
}
