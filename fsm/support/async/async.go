// Package async holds the concurrency primitives that servers, drivers and clients share: a sleep that a
// context interrupts, a backoff, non-blocking signals, a pool of goroutines, and deadlines that many calls
// share. It imports no other package of decree, and every package that may use a clock may import it.
package async

import (
	"context"
	"time"

	"github.com/cenkalti/backoff/v7"
)

// Sleep blocks until d has passed or ctx is done. It returns false if ctx is done.
func Sleep(ctx context.Context, d time.Duration) bool { return SleepOrWake(ctx, d, nil) }

// SleepOrWake is like [Sleep], but also returns early when it can receive from wake.
func SleepOrWake(ctx context.Context, d time.Duration, wake <-chan struct{}) bool {
	if d > 0 {
		timer := time.NewTimer(d)
		defer timer.Stop()
		select {
		case <-timer.C:
		case <-wake:
		case <-ctx.Done():
		}
	}
	return ctx.Err() == nil
}

// Backoff produces the pauses of a retry loop. It is not safe for concurrent use.
type Backoff struct{ backoff.ExponentialBackOff }

// NewBackoff returns a Backoff whose pauses double from first up to longest, without jitter.
func NewBackoff(first, longest time.Duration) Backoff {
	return Backoff{backoff.ExponentialBackOff{InitialInterval: first, MaxInterval: longest, Multiplier: 2}}
}

// Wait sleeps for the next pause. It returns false if ctx is done.
func (b *Backoff) Wait(ctx context.Context) bool { return Sleep(ctx, b.NextBackOff()) }

// Signal wakes the receiver of c, which must have a buffer of one. It does not block: signals that have not
// been received yet merge into one.
func Signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// IsClosed reports whether c is closed, without blocking. Nothing may ever be sent on c.
func IsClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
