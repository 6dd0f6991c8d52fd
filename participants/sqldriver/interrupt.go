package sqldriver

import (
	"context"
	"time"

	"github.com/decree-tx/decree/fsm/support/async"
)

const (
	// InterruptGrace is how long a cancelled prepare waits for the server to stop its statement
	// before it gives up the connection instead.
	InterruptGrace = time.Second
	// interruptPause is the time between two interrupts. One that arrives between two statements is lost.
	interruptPause = 20 * time.Millisecond
)

// Interruptible calls run, which executes statements on one session. If ctx ends meanwhile, it
// calls interrupt until run returns, so that the session leaves its lock queue and can be used
// again. The context of run ends only if interrupt fails or InterruptGrace has passed.
//
// It reports whether ctx ended during run. An error is that of interrupt, which may still reach
// the session: the caller must close it.
func Interruptible(ctx context.Context, interrupt func(context.Context) error, run func(context.Context)) (interrupted bool, err error) {
	running, finish := context.WithCancel(context.WithoutCancel(ctx))
	defer finish()
	done := make(chan error, 1)
	stop := context.AfterFunc(ctx, func() {
		defer finish()
		grace, cancel := context.WithTimeout(context.Background(), InterruptGrace)
		defer cancel()
		var err error
		for err == nil && running.Err() == nil {
			if err = interrupt(grace); err == nil && async.Sleep(running, interruptPause) {
				err = grace.Err()
			}
		}
		done <- err
	})
	run(running)
	if stop() {
		return false, nil
	}
	finish()
	return true, <-done
}
