package participanttest

import (
	"context"
	"fmt"
	"runtime"
	"slices"
	"sync"
)

// attempt stands in for *testing.T when a check runs outside go test. Like *testing.T, it stops the
// check by calling runtime.Goexit on the check's goroutine.
type attempt struct {
	ctx  context.Context
	stop context.CancelFunc

	mu       sync.Mutex // guards the fields below
	problems []string
	skipped  string // the reason, or empty if the check was not skipped
	cleanups []func()
}

var _ test = (*attempt)(nil)

func newAttempt(ctx context.Context) *attempt {
	a := &attempt{}
	a.ctx, a.stop = context.WithCancel(ctx)
	return a
}

// run calls fn and then the cleanups, in reverse order.
func (a *attempt) run(fn func()) {
	together(1, func(int) { fn() })
	a.stop()
	a.mu.Lock()
	cleanups := a.cleanups
	a.mu.Unlock()
	for _, cleanup := range slices.Backward(cleanups) {
		cleanup()
	}
}

func (a *attempt) Helper() {}

func (a *attempt) Context() context.Context { return a.ctx }

func (a *attempt) Cleanup(fn func()) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.cleanups = append(a.cleanups, fn)
}

func (a *attempt) Errorf(format string, args ...any) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.problems = append(a.problems, fmt.Sprintf(format, args...))
}

func (a *attempt) Fatalf(format string, args ...any) {
	a.Errorf(format, args...)
	a.FailNow()
}

func (a *attempt) FailNow() { runtime.Goexit() }

func (a *attempt) Skip(args ...any) {
	a.mu.Lock()
	a.skipped = fmt.Sprint(args...)
	a.mu.Unlock()
	runtime.Goexit()
}

func (a *attempt) Failed() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return len(a.problems) > 0
}
