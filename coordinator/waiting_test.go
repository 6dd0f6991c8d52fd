package coordinator

// A caller that waits for delivery is answered once every reachable participant has acknowledged, and learns
// which ones have not. A commit waits for a participant that is restarting. No caller is answered before the
// decision is applied (R2).

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/delivery"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// failCalls makes a participant's calls fail until Unscript.
func (r *rig) failCalls(name string, id txn.TxID, ops ...participanttest.Op) {
	for _, op := range ops {
		r.fakes[name].Script(op, id, participanttest.Answer{Fate: participanttest.Dropped, Err: errDown, Stay: true})
	}
}

// wantResponse checks a response's decision, its unacknowledged participants, and how long it took.
func (r *rig) wantResponse(began time.Time, after time.Duration, res Result, err error, want txn.Decision, owed ...string) {
	r.t.Helper()
	r.mustDecide(res, err, want)
	if res.Delivered != (len(owed) == 0) || !slices.Equal(res.Owed, owed) {
		r.t.Errorf("delivered %t, owed by %q, want %q", res.Delivered, res.Owed, owed)
	}
	if took := time.Since(began); took < after || took > after+100*time.Millisecond {
		r.t.Errorf("answered after %s, want %s", took, after)
	}
}

func TestAbortReturnsWhileParticipantIsDown(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		r.log.latency = 10 * time.Millisecond
		r.failCalls("b", participanttest.AnyTx, participanttest.Prepare, participanttest.Abort)
		for range 3 * delivery.DownAfter { // b counts as down after some of them
			id, began := r.id(), time.Now()
			res, err := r.run(context.Background(), transfer(id, "a", "b"))
			r.wantResponse(began, 2*r.log.latency, res, err, txn.Abort, "b")
			r.wantCalls("a", id, participanttest.Prepare, participanttest.Abort)
		}

		slow := r.id()
		r.fakes["a"].Script(participanttest.Abort, slow, participanttest.Answer{Delay: 2 * time.Second})
		began := time.Now()
		res, err := r.run(context.Background(), transfer(slow, "a", "b"))
		r.wantResponse(began, 2*time.Second+2*r.log.latency, res, err, txn.Abort, "b")
		if again, err := r.c.Inquire(context.Background(), slow); err != nil || !slices.Equal(again.Owed, []string{"b"}) {
			t.Errorf("an inquiry reports %q as unacknowledged (%v)", again.Owed, err)
		}

		r.fakes["b"].Unscript(participanttest.Prepare, participanttest.AnyTx)
		r.fakes["b"].Unscript(participanttest.Abort, participanttest.AnyTx)
		r.fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Vote: participants.No("empty"), Delay: time.Millisecond})
		began = time.Now()
		res, err = r.run(context.Background(), transfer(r.id(), "a", "b"))
		r.wantResponse(began, 2*r.log.latency, res, err, txn.Abort) // b's vote shows that it is up again
	})
}

func TestCommitWaitsForARestart(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		const restart = 4 * time.Second
		id := r.id()
		r.failCalls("b", id, participanttest.Commit)
		time.AfterFunc(restart, func() { r.fakes["b"].Unscript(participanttest.Commit, id) })
		began := time.Now()
		res := r.mustRun(transfer(id, "a", "b"), txn.Commit)
		if took := time.Since(began); !res.Delivered || took < restart || took > restart+r.config.BackoffCap {
			t.Errorf("delivered %t after %s", res.Delivered, took)
		}
	})
}

func TestCommitReturnsAfterAGracePeriodWhileParticipantIsDown(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		grace := r.config.BackoffCap + r.config.DeliveryTimeout
		id := r.id()
		r.failCalls("b", id, participanttest.Commit)
		for range 2 { // a retry waits again, because b may have recovered
			began := time.Now()
			res, err := r.run(context.Background(), transfer(id, "a", "b"))
			r.wantResponse(began, grace, res, err, txn.Commit, "b")
		}
		r.fakes["b"].Unscript(participanttest.Commit, id)
		res := r.mustRun(transfer(id, "a", "b"), txn.Commit)
		if !res.Delivered || res.Owed != nil {
			t.Errorf("b is back: delivered %t, owed by %q", res.Delivered, res.Owed)
		}
	})
}

// A prepare may take as long as its transaction's timeout. An abort's reason names the timeout that was
// exceeded.
func TestAbortReasonNamesTheExceededTimeout(t *testing.T) {
	for name, scenario := range map[string]struct {
		cfg     Config
		timeout time.Duration
		takes   time.Duration
		want    txn.ReasonCode // of the abort; ReasonNone for a commit
		named   []string
	}{
		"within the timeout":  {Config{}, time.Minute, 50 * time.Second, txn.ReasonNone, nil},
		"transaction timeout": {Config{}, 3 * time.Second, time.Minute, txn.ReasonTimeout, []string{"timeout of 3s", "from b"}},
		"prepare timeout":     {Config{PrepareTimeout: 2 * time.Second}, time.Minute, time.Hour, txn.ReasonUnavailable, []string{"2s", "--prepare-timeout"}},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, scenario.cfg, func(r *rig) {
				s := transfer(r.id(), "a", "b")
				s.Timeout = scenario.timeout
				r.fakes["b"].Script(participanttest.Prepare, s.ID, participanttest.Answer{Delay: scenario.takes})
				res, err := r.run(context.Background(), s)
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
	run(t, Config{}, func(r *rig) {
		r.log.latency = 100 * time.Millisecond
		r.failCalls("a", participanttest.AnyTx, participanttest.Prepare)
		r.fakes["b"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Vote: participants.No("no money"), Delay: time.Millisecond})
		res := r.mustRun(transfer(r.id(), "a", "b"), txn.Abort)
		if want := (txn.Reason{Code: txn.ReasonVote, Branch: 2, Detail: "no money"}); res.Transaction.Reason != want {
			t.Errorf("got %s, want %s", res.Transaction.Reason, want)
		}
	})
}
