// Package async holds the concurrency primitives that servers, drivers and clients share: a sleep that a
// context interrupts, a pool of goroutines, and deadlines that many calls share. It uses only the standard
// library, and every package that may use a clock may import it.
package async

import (
	"context"
	"time"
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
