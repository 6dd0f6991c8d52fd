//test:race

package async

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestDeadlinesAreSharedAndRoundedToTheSafeSide(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cause := errors.New("too slow")
		d := NewDeadlines(t.Context(), cause)
		defer d.Close()
		for _, left := range []time.Duration{-time.Second, 0, 1, 63, time.Millisecond, time.Second, 10 * time.Second, time.Hour, 24 * 365 * time.Hour} {
			distinct := make(map[time.Time]bool)
			for range 1000 {
				ctx := d.AtMost(left)
				deadline, _ := ctx.Deadline()
				early := left - time.Until(deadline)
				if early < 0 || early > max(0, left/precision) {
					t.Fatalf("in %s: %s early", left, early)
				}
				if later, _ := d.AtLeast(left).Deadline(); left > 0 && (time.Until(later) < left || time.Until(later) > left+left/(precision-1)) {
					t.Fatalf("AtLeast(%s) ends in %s", left, time.Until(later))
				}
				distinct[deadline] = true
				time.Sleep(max(0, left/10000))
			}
			if len(distinct) > 20 {
				t.Errorf("in %s: %d deadlines within a tenth of that", left, len(distinct))
			}
		}
		ctx := d.AtMost(time.Second)
		if Sleep(ctx, time.Hour) || !errors.Is(ctx.Err(), context.DeadlineExceeded) || !errors.Is(context.Cause(ctx), cause) {
			t.Errorf("after the timeout: %v, caused by %v", ctx.Err(), context.Cause(ctx))
		}
	})
}

// Deadlines that have passed are removed (R14).
func TestDeadlinesAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := NewDeadlines(t.Context(), nil)
		defer d.Close()
		most := 0
		for range 100_000 {
			d.AtMost(time.Second)
			time.Sleep(time.Millisecond)
			most = max(most, len(d.open))
		}
		if most > 6*precision {
			t.Errorf("%d at once", most)
		}
	})
}
