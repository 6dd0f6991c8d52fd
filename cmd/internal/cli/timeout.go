package cli

import (
	"context"
	"fmt"
	"strings"
	"time"
)

// timeoutError is the cause with which a context ends when the request timeout has passed.
type timeoutError time.Duration

func (e timeoutError) Error() string {
	return fmt.Sprintf("no response within the --request-timeout of %s", time.Duration(e))
}

func (timeoutError) Unwrap() error { return context.DeadlineExceeded }

// ExplicitTimeout returns the request timeout if the command line sets it, and 0 otherwise. It is the
// limit for work that can take longer than the default on a healthy cluster, and for commands that
// scripts expect to wait through an outage.
func (d *ConnectionFlags) ExplicitTimeout() time.Duration {
	if !d.timeoutGiven {
		return 0
	}
	return d.RequestTimeout
}

// Request makes one request to the cluster within the timeout, or without a limit if that is not positive.
func Request[A any](ctx context.Context, timeout time.Duration, send func(context.Context) (A, error)) (A, error) {
	if timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, timeout, timeoutError(timeout))
		defer cancel()
	}
	return send(ctx)
}

// WithTimeout calls run with the given timeout, and shows progress while it runs.
func (e *Env) WithTimeout(ctx context.Context, timeout time.Duration, run func(context.Context) error) error {
	if timeout <= 0 {
		return Usagef("--patience %s: the request timeout must be greater than zero", timeout)
	}
	defer e.Progress(fmt.Sprintf("waiting for the cluster, at most %s", timeout))()
	_, err := Request(ctx, timeout, func(ctx context.Context) (any, error) { return nil, run(ctx) })
	return err
}

// IdleTimer limits how long a stream waits for the cluster. It is safe for concurrent use.
type IdleTimer struct {
	timeout time.Duration
	timer   *time.Timer // nil if there is no limit
}

// Stop records that the cluster has responded.
func (t IdleTimer) Stop() {
	if t.timer != nil {
		t.timer.Stop()
	}
}

// Restart begins the wait for the next response.
func (t IdleTimer) Restart() {
	if t.timer != nil {
		t.timer.Reset(t.timeout)
	}
}

// Stream calls run with a running timer for ExplicitTimeout, and with a context that ends if the timer
// expires. It does not limit the total time.
func (e *Env) Stream(ctx context.Context, run func(context.Context, IdleTimer) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	idle := IdleTimer{timeout: e.Conn.ExplicitTimeout()}
	expired := timeoutError(idle.timeout)
	if idle.timeout > 0 {
		idle.timer = time.AfterFunc(idle.timeout, func() { cancel(expired) })
		defer idle.Stop()
	}
	err := run(ctx, idle)
	if err != nil && context.Cause(ctx) == expired {
		e.Advice = "check the cluster with decree status, or raise --request-timeout"
		return fmt.Errorf("%s: %w", strings.Join(e.Conn.Endpoints, ","), expired)
	}
	return err
}
