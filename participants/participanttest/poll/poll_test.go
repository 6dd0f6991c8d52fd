package poll

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"
)

type recorder struct{ failure string }

func (*recorder) Helper() {}

func (r *recorder) Fatalf(format string, args ...any) { r.failure = fmt.Sprintf(format, args...) }

func TestUntilReturnsWhenTheConditionHolds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		calls := 0
		Until(t, "the fifth call", func() bool { calls++; return calls == 5 })
		if calls != 5 {
			t.Errorf("the condition was checked %d times, want 5", calls)
		}
	})
}

func TestNoErrorReportsTheLastError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var r recorder
		NoError(&r, "a leader", func() error { return errors.New("no quorum") })
		if want := "timed out after 2m0s waiting for a leader: no quorum"; r.failure != want {
			t.Errorf("failure %q, want %q", r.failure, want)
		}
	})
}

func TestWaitStopsAtAnErrorOrWhenTheContextEnds(t *testing.T) {
	broken := errors.New("broken")
	if err := Wait(t.Context(), "x", func() (bool, error) { return false, broken }); !errors.Is(err, broken) {
		t.Errorf("got %v, want the check's error", err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := Wait(ctx, "x", func() (bool, error) { return false, nil }); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want context.Canceled", err)
	}
}

func TestAnExpensiveCheckTakesAtMostAThirdOfTheTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const cost, failures = 50 * time.Millisecond, 10
		began, calls := time.Now(), 0
		Until(t, "the last call", func() bool {
			time.Sleep(cost)
			calls++
			return calls > failures
		})
		if took := time.Since(began); took < 3*failures*cost {
			t.Errorf("%d failed checks of %v took only %v", failures, cost, took)
		}
	})
}
