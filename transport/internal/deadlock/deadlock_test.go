//test:race

package deadlock

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// result returns the response that a letter of a test's script stands for. Every abort but L is a
// deadlock's.
func result(letter byte) (*decreev1.Result, error) {
	r := &decreev1.Result{Outcome: decreev1.Outcome_OUTCOME_ABORTED, Delivered: true, Reason: &decreev1.AbortReason{
		Code: decreev1.AbortCode_ABORT_CODE_VOTE, Retry: true, Detail: "deadlock: a and b",
	}}
	switch letter {
	case 'C':
		r.Outcome, r.Reason = decreev1.Outcome_OUTCOME_COMMITTED, nil
	case 'L':
		r.Reason.Detail = "lock timeout"
	case 'N':
		r.Reason.Retry = false
	case 'O':
		r.Delivered = false
	case 'H':
		r.Damage = decreev1.Receipt_RECEIPT_HEURISTIC_COMMIT
	case 'E':
		return nil, errors.New("unknown outcome")
	}
	return r, nil
}

func TestRerun(t *testing.T) {
	const each = time.Second // the duration of a run
	for _, c := range []struct {
		name              string
		responses         string
		timeout, deadline time.Duration
		calls             string // s is Submit, a is Await
		fails             bool
	}{
		{"a victim runs again", "DDC", time.Hour, time.Hour, "ss", false},
		{"reruns are bounded", "DDDDDD", time.Hour, time.Hour, "sssss", false},
		{"a lock timeout is returned", "L", time.Hour, time.Hour, "", false},
		{"a permanent no vote is returned", "N", time.Hour, time.Hour, "", false},
		{"damage is returned", "H", time.Hour, time.Hour, "", false},
		{"the abort is delivered first", "ODC", time.Hour, time.Hour, "as", false},
		{"an abort that stays owed is returned", "OO", time.Hour, time.Hour, "a", false},
		{"late damage is returned", "OH", time.Hour, time.Hour, "a", false},
		{"a failed wait returns the abort", "OE", time.Hour, time.Hour, "a", false},
		{"an unknown outcome is returned", "DE", time.Hour, time.Hour, "s", true},
		{"runs share the timeout", "DDD", 2 * each, time.Hour, "ss", false},
		{"no run starts just before the deadline", "DD", time.Hour, each + minTimeLeft/2, "s", false},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), c.deadline)
				defer cancel()
				calls, until := "", time.Now().Add(c.timeout)
				latest, _ := result(c.responses[0])
				respond := func(call string) (*decreev1.Result, error) {
					if calls += call; len(calls) >= len(c.responses) {
						t.Fatalf("calls %q, want %q", calls, c.calls)
					}
					r, err := result(c.responses[len(calls)])
					if err == nil {
						latest = r
					}
					return r, err
				}
				r, err := Request{
					Until: until,
					Await: func(context.Context) (*decreev1.Result, error) { return respond("a") },
					Submit: func(_ context.Context, timeout time.Duration) (*decreev1.Result, error) {
						if timeout != time.Until(until) {
							t.Errorf("timeout %s with %s left", timeout, time.Until(until))
						}
						time.Sleep(each)
						return respond("s")
					},
				}.Rerun(ctx, latest)
				if calls != c.calls || (err != nil) != c.fails || err == nil && r != latest {
					t.Errorf("calls %q, want %q; returned %v, %v", calls, c.calls, r, err)
				}
			})
		})
	}
}
