package coordinator

// What is proven, of callers who wait for delivery: they hear as soon as everybody who
// can be reached has acknowledged, and who has not; a commit waits for a participant that
// restarts; and nobody hears anything before the decision is applied (R2).

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// refuses has a participant refuse calls, until Unscript.
func (r *rig) failCalls(name string, id txn.TxID, ops ...participanttest.Op) {
	for _, op := range ops {
		r.fakes[name].Script(op, id, participanttest.Answer{Fate: participanttest.Dropped, Err: errDown, Stay: true})
	}
}

// mustOwe checks an answer, who owes it an acknowledgement, and that it came after a time.
func (r *rig) wantResponse(began time.Time, after time.Duration, res Result, err error, want txn.Decision, owed ...string) {
	r.t.Helper()
	r.mustDecide(res, err, want)
	if res.Delivered != (len(owed) == 0) || !slices.Equal(res.Owed, owed) {
		r.t.Errorf("delivered %t, owed by %q, want %q", res.Delivered, res.Owed, owed)
	}
	if took := time.Since(began); took < after || took > after+100*time.Millisecond {
		r.t.Errorf("told after %s, want %s", took, after)
	}
}

func TestAbortReturnsWhileParticipantIsDown(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		r.log.latency = 10 * time.Millisecond
		r.failCalls("b", participanttest.AnyTx, prepareOp, abortOp)
		for range 3 * downAfter { // b counts as down after some of them
			id, began := r.id(), time.Now()
			res, err := r.run(background, transfer(id, "a", "b"))
			r.wantResponse(began, 2*r.log.latency, res, err, txn.Abort, "b")
			r.wantCalls("a", id, prepareOp, abortOp)
		}

		slow := r.id()
		r.fakes["a"].Script(abortOp, slow, participanttest.Answer{Delay: 2 * time.Second})
		began := time.Now()
		res, err := r.run(background, transfer(slow, "a", "b"))
		r.wantResponse(began, 2*time.Second+2*r.log.latency, res, err, txn.Abort, "b")
		if again, err := r.c.Inquire(background, slow); err != nil || !slices.Equal(again.Owed, []string{"b"}) {
			t.Errorf("asked again, %q owe an answer (%v)", again.Owed, err)
		}

		r.fakes["b"].Unscript(prepareOp, participanttest.AnyTx)
		r.fakes["b"].Unscript(abortOp, participanttest.AnyTx)
		r.fakes["a"].Script(prepareOp, participanttest.AnyTx, participanttest.Answer{Vote: participants.No("empty"), Delay: time.Millisecond})
		began = time.Now()
		res, err = r.run(background, transfer(r.id(), "a", "b"))
		r.wantResponse(began, 2*r.log.latency, res, err, txn.Abort) // b is back, as its vote says
	})
}

func TestCommitWaitsForARestart(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		const restart = 4 * time.Second
		id := r.id()
		r.failCalls("b", id, commitOp)
		time.AfterFunc(restart, func() { r.fakes["b"].Unscript(commitOp, id) })
		began := time.Now()
		res := r.mustRun(transfer(id, "a", "b"), txn.Commit)
		if took := time.Since(began); !res.Delivered || took < restart || took > restart+r.c.cfg.BackoffCap {
			t.Errorf("delivered %t after %s", res.Delivered, took)
		}
	})
}

func TestCommitReturnsAfterAGracePeriodWhileParticipantIsDown(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		grace := r.c.cfg.BackoffCap + r.c.cfg.DeliveryTimeout
		id := r.id()
		r.failCalls("b", id, commitOp)
		for range 2 { // whoever asks again waits again, for b may be back
			began := time.Now()
			res, err := r.run(background, transfer(id, "a", "b"))
			r.wantResponse(began, grace, res, err, txn.Commit, "b")
		}
		r.fakes["b"].Unscript(commitOp, id)
		res := r.mustRun(transfer(id, "a", "b"), txn.Commit)
		if !res.Delivered || res.Owed != nil {
			t.Errorf("b is back: delivered %t, owed by %q", res.Delivered, res.Owed)
		}
	})
}

// A statement has its transaction's time, and whoever meets a bound is told which.
func TestAbortReasonNamesTheExceededTimeout(t *testing.T) {
	for name, scenario := range map[string]struct {
		cfg     Config
		timeout time.Duration
		takes   time.Duration
		want    txn.ReasonCode // of the abort; ReasonNone for a commit
		named   []string
	}{
		"within its time":     {Config{}, time.Minute, 50 * time.Second, txn.ReasonNone, nil},
		"past its time":       {Config{}, 3 * time.Second, time.Minute, txn.ReasonTimeout, []string{"timeout of 3s", "from b"}},
		"past the operator's": {Config{PrepareTimeout: 2 * time.Second}, time.Minute, time.Hour, txn.ReasonUnavailable, []string{"2s", "--prepare-timeout"}},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, scenario.cfg, func(r *rig) {
				s := transfer(r.id(), "a", "b")
				s.Timeout = scenario.timeout
				r.fakes["b"].Script(prepareOp, s.ID, participanttest.Answer{Delay: scenario.takes})
				res, err := r.run(background, s)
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

// An application's no is the reason that is told, whichever branch had no answer first.
func TestNoVoteTakesPrecedenceOverAFailedPrepare(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		r.log.latency = 100 * time.Millisecond
		r.failCalls("a", participanttest.AnyTx, prepareOp)
		r.fakes["b"].Script(prepareOp, participanttest.AnyTx, participanttest.Answer{Vote: participants.No("no money"), Delay: time.Millisecond})
		res := r.mustRun(transfer(r.id(), "a", "b"), txn.Abort)
		if want := (txn.Reason{Code: txn.ReasonVote, Branch: 2, Detail: "no money"}); res.Transaction.Reason != want {
			t.Errorf("told %s, want %s", res.Transaction.Reason, want)
		}
	})
}
