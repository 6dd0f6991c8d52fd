package bank

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/transport/client"
)

func TestStatusCheckFindsAMisleadingStatus(t *testing.T) {
	var (
		commit    = Entry{Result: client.Result{Outcome: client.Committed}}
		overdraft = Entry{Result: client.Result{Outcome: client.Aborted}}
		rejected  = Entry{Err: errors.New("busy")}
		timedOut  = overdraft
	)
	timedOut.Result.Reason.Retry = true
	const never = time.Hour
	for _, c := range []struct {
		name         string
		during       Entry         // what clients get at first; later they get commits
		lasts        time.Duration // how long clients get it
		wellFrom     time.Duration // when status begins to say that all is well
		asked, wrong bool
	}{
		{"clients succeed", commit, 20 * time.Second, 0, false, false},
		{"business aborts", overdraft, 20 * time.Second, 0, false, false},
		{"a short outage", rejected, 9 * time.Second, 0, false, false},
		{"a reported outage", rejected, 20 * time.Second, never, true, false},
		{"status sees the recovery first", rejected, 20 * time.Second, 19500 * time.Millisecond, true, false},
		{"hidden errors", rejected, 15 * time.Second, 0, true, true},
		{"hidden timeouts", timedOut, 15 * time.Second, 0, true, true},
		{"the report ends too early", rejected, 20 * time.Second, 15 * time.Second, true, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			start := time.Now()
			check := &StatusCheck{Ledger: &Ledger{}, AllIsWell: func(context.Context) (bool, error) { return time.Since(start) >= c.wellFrom, nil }}
			ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
			defer cancel()
			go check.Watch(ctx)
			for ctx.Err() == nil {
				e := commit
				if time.Since(start) < c.lasts {
					e = c.during
				}
				e.Submitted = time.Now()
				check.Ledger.add(e)
				time.Sleep(70 * time.Millisecond)
			}
			synctest.Wait()
			if check.Asked > 0 != c.asked || check.Found.Count > 0 != c.wrong {
				t.Errorf("%s: status ran %d times, and the findings are %q", c.name, check.Asked, check.Found.Texts)
			}
		})
	}
}
