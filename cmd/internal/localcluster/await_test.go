package localcluster

import (
	"context"
	"os"
	"testing"
	"time"
)

// overdue is a context whose deadline has passed, and whose timer has yet to fire.
type overdue struct{ context.Context }

func (overdue) Deadline() (time.Time, bool) { return time.Unix(1, 0), true }

func TestAwaitRetriesATimedOutPoll(t *testing.T) {
	calls := 0
	err := Await(overdue{t.Context()}, "a second call", func(context.Context) (bool, error) {
		if calls++; calls == 1 {
			return false, os.ErrDeadlineExceeded
		}
		return true, nil
	})
	if err != nil || calls != 2 {
		t.Errorf("%v after %d calls", err, calls)
	}
}
