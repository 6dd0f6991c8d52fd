// Package poll waits for a condition that no event announces. It is the only polling helper in
// decree's tests. Prefer a channel or testing/synctest where the code under test allows it.
package poll

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/decree-tx/decree/fsm/support/async"
)

const (
	// Timeout is how long Until and NoError wait. It only detects a hang: it is long enough that a
	// passing test does not reach it on a busy machine.
	Timeout = 2 * time.Minute

	// The pause between checks starts short, because most conditions hold almost at once, and
	// doubles so that a long wait does not keep a core busy.
	firstPause = time.Millisecond
	maxPause   = 16 * time.Millisecond
	maxRest    = 200 * time.Millisecond
)

// TB is the part of testing.TB that this package uses.
type TB interface {
	Helper()
	Fatalf(format string, args ...any)
}

// Until blocks until ok returns true, and fails the test after Timeout. The description completes
// the phrase "waiting for".
func Until(t TB, description string, ok func() bool) {
	t.Helper()
	NoError(t, description, func() error {
		if ok() {
			return nil
		}
		return errors.New("the condition is still false")
	})
}

// NoError blocks until check returns nil. After Timeout it fails the test with check's last error.
func NoError(t TB, description string, check func() error) {
	t.Helper()
	// The test's own context is not used, because it has already ended in a cleanup function.
	ctx, cancel := context.WithTimeout(context.Background(), Timeout)
	defer cancel()
	var last error
	attempt := func() (bool, error) {
		began := time.Now()
		last = check()
		if last != nil {
			// Many checks start a program. Without this rest, each would keep a core busy and slow down what it waits for.
			time.Sleep(min(2*time.Since(began), maxRest))
		}
		return last == nil, nil
	}
	if Wait(ctx, description, attempt) != nil {
		t.Fatalf("timed out after %v waiting for %s: %v", Timeout, description, last)
	}
}

// Wait calls check until it returns true or an error, or until ctx ends. It calls check at least
// once. It is for code that has no testing.TB, such as the chaos and benchmark runners.
func Wait(ctx context.Context, description string, check func() (bool, error)) error {
	for retry := async.NewBackoff(firstPause, maxPause); ; {
		if ok, err := check(); ok || err != nil {
			return err
		}
		if !retry.Wait(ctx) {
			return fmt.Errorf("stopped waiting for %s: %w", description, ctx.Err())
		}
	}
}
