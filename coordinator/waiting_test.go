package coordinator_test

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/coordinator/internal/delivery"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// A caller that waits for delivery is answered once every reachable participant has acknowledged, and learns
// which ones have not. A commit waits for a participant that is restarting. No caller is answered before the
// decision is applied (R2).

// failCalls makes a participant's calls fail until Unscript.
func failCalls(r *ct.Rig, name string, id txn.TxID, ops ...participanttest.Op) {
	for _, op := range ops {
		r.Fakes[name].Script(op, id, participanttest.Answer{Fate: participanttest.Dropped, Err: ct.ErrDown, Stay: true})
	}
}

// wantResponse checks a response's decision, its unacknowledged participants, and how long it took.
func wantResponse(r *ct.Rig, began time.Time, after time.Duration, res coordinator.Result, err error, want txn.Decision, owed ...string) {
	r.T.Helper()
	r.MustDecide(res, err, want)
	if res.Delivered != (len(owed) == 0) || !slices.Equal(res.Owed, owed) {
		r.T.Errorf("delivered %t, owed by %q, want %q", res.Delivered, res.Owed, owed)
	}
	if took := time.Since(began); took < after || took > after+100*time.Millisecond {
		r.T.Errorf("answered after %s, want %s", took, after)
	}
}

func TestAbortReturnsWhileParticipantIsDown(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Log.Latency = 10 * time.Millisecond
		failCalls(r, "b", participanttest.AnyTx, participanttest.Prepare, participanttest.Abort)
		for range 3 * delivery.DownAfter { // b counts as down after some of them
			id, began := r.NewID(), time.Now()
			res, err := r.Run(context.Background(), ct.Transfer(id, "a", "b"))
			wantResponse(r, began, 2*r.Log.Latency, res, err, txn.Abort, "b")
			r.WantCalls("a", id, participanttest.Prepare, participanttest.Abort)
		}

		slow := r.NewID()
		r.Fakes["a"].Script(participanttest.Abort, slow, participanttest.Answer{Delay: 2 * time.Second})
		began := time.Now()
		res, err := r.Run(context.Background(), ct.Transfer(slow, "a", "b"))
		wantResponse(r, began, 2*time.Second+2*r.Log.Latency, res, err, txn.Abort, "b")
		if again, err := r.Coordinator.Inquire(context.Background(), slow); err != nil || !slices.Equal(again.Owed, []string{"b"}) {
			t.Errorf("an inquiry reports %q as unacknowledged (%v)", again.Owed, err)
		}

		r.Fakes["b"].Unscript(participanttest.Prepare, participanttest.AnyTx)
		r.Fakes["b"].Unscript(participanttest.Abort, participanttest.AnyTx)
		r.Fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Vote: participants.No("empty"), Delay: time.Millisecond})
		began = time.Now()
		res, err = r.Run(context.Background(), ct.Transfer(r.NewID(), "a", "b"))
		wantResponse(r, began, 2*r.Log.Latency, res, err, txn.Abort) // b's vote shows that it is up again
	})
}

func TestCommitWaitsForARestart(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		const restart = 4 * time.Second
		id := r.NewID()
		failCalls(r, "b", id, participanttest.Commit)
		time.AfterFunc(restart, func() { r.Fakes["b"].Unscript(participanttest.Commit, id) })
		began := time.Now()
		res := r.MustRun(ct.Transfer(id, "a", "b"), txn.Commit)
		if took := time.Since(began); !res.Delivered || took < restart || took > restart+r.Config.BackoffCap {
			t.Errorf("delivered %t after %s", res.Delivered, took)
		}
	})
}

func TestCommitReturnsAfterAGracePeriodWhileParticipantIsDown(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		grace := r.Config.BackoffCap + r.Config.DeliveryTimeout
		id := r.NewID()
		failCalls(r, "b", id, participanttest.Commit)
		for range 2 { // a retry waits again, because b may have recovered
			began := time.Now()
			res, err := r.Run(context.Background(), ct.Transfer(id, "a", "b"))
			wantResponse(r, began, grace, res, err, txn.Commit, "b")
		}
		r.Fakes["b"].Unscript(participanttest.Commit, id)
		res := r.MustRun(ct.Transfer(id, "a", "b"), txn.Commit)
		if !res.Delivered || res.Owed != nil {
			t.Errorf("b is back: delivered %t, owed by %q", res.Delivered, res.Owed)
		}
	})
}

// A prepare may take as long as its transaction's timeout. An abort's reason names the timeout that was
// exceeded.
func TestAbortReasonNamesTheExceededTimeout(t *testing.T) {
	for name, scenario := range map[string]struct {
		cfg     coordinator.Config
		timeout time.Duration
		takes   time.Duration
		want    txn.ReasonCode // of the abort; ReasonNone for a commit
		named   []string
	}{
		"within the timeout":  {coordinator.Config{}, time.Minute, 50 * time.Second, txn.ReasonNone, nil},
		"transaction timeout": {coordinator.Config{}, 3 * time.Second, time.Minute, txn.ReasonTimeout, []string{"timeout of 3s", "from b"}},
		"prepare timeout":     {coordinator.Config{PrepareTimeout: 2 * time.Second}, time.Minute, time.Hour, txn.ReasonUnavailable, []string{"2s", "--prepare-timeout"}},
	} {
		t.Run(name, func(t *testing.T) {
			ct.Run(t, scenario.cfg, func(r *ct.Rig) {
				s := ct.Transfer(r.NewID(), "a", "b")
				s.Timeout = scenario.timeout
				r.Fakes["b"].Script(participanttest.Prepare, s.ID, participanttest.Answer{Delay: scenario.takes})
				res, err := r.Run(context.Background(), s)
				if err != nil {
					t.Fatal(err)
				}
				why := res.Transaction.Reason
				if why.Code != scenario.want || res.Decision() == txn.Commit != (scenario.want == txn.ReasonNone) {
					t.Errorf("%s: %s", res.Decision(), why)
				}
				for _, word := range scenario.named {
					if !strings.Contains(why.Detail, word) {
						t.Errorf("%q does not name %q", why.Detail, word)
					}
				}
			})
		})
	}
}

// The reason of the abort is the no vote, even if another branch's prepare failed first.
func TestNoVoteTakesPrecedenceOverAFailedPrepare(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Log.Latency = 100 * time.Millisecond
		failCalls(r, "a", participanttest.AnyTx, participanttest.Prepare)
		r.Fakes["b"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Vote: participants.No("no money"), Delay: time.Millisecond})
		res := r.MustRun(ct.Transfer(r.NewID(), "a", "b"), txn.Abort)
		if want := (txn.Reason{Code: txn.ReasonVote, Branch: 2, Detail: "no money"}); res.Transaction.Reason != want {
			t.Errorf("got %s, want %s", res.Transaction.Reason, want)
		}
	})
}
