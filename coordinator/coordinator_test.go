//test:race

package coordinator_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// These tests cover the basic protocol: votes, timeouts, a slow or failing log, and participants that
// misbehave. R1, R2 and so on are the rules in DESIGN.md.

func TestUnanimousYesVotesCommit(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		id := r.NewID()
		res := r.MustRun(ct.Transfer(id, "a", "b"), txn.Commit)
		if !res.Delivered {
			t.Error("the answer came before delivery")
		}
		r.WantCalls("a", id, participanttest.Prepare, participanttest.Commit)
		r.WantCalls("b", id, participanttest.Prepare, participanttest.Commit)
		r.WantCalls("c", id)

		time.Sleep(time.Second) // the receipts are logged after ReceiptDelay
		if tx := r.Stored(id); tx.State != txn.Committed {
			t.Errorf("the log says %s", tx.State)
		}
		if got := driven(r); got != 0 {
			t.Errorf("%d transactions still driven", got)
		}
	})
}

// A commit is applied before any participant or the client receives it (R2).
func TestNoCommitBeforeItsEntryIsApplied(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Log.Latency = time.Second
		wantApplied := func(id txn.TxID, who string) {
			if tx, ok := r.Log.Transaction(id); !ok || tx.Decision() != txn.Commit {
				t.Errorf("%s received the commit before the decision was applied", who)
			}
		}
		r.Fakes["a"].OnCommit(func(b participants.Branch) { wantApplied(b.TxID, "a") })
		for _, lastVote := range []time.Duration{0, 2 * time.Second} { // before and after the staging is applied
			id := r.NewID()
			r.Fakes["b"].Script(participanttest.Prepare, id, participanttest.Answer{Delay: lastVote})
			s := ct.Transfer(id, "a", "b")
			s.Wait = coordinator.WaitDecision
			r.MustRun(s, txn.Commit)
			wantApplied(id, "the client")
			time.Sleep(time.Minute)
			r.WantCalls("a", id, participanttest.Prepare, participanttest.Commit)
		}
	})
}

// If every branch is read-only there is no phase two, but the client still waits until the decision is
// applied (R2).
func TestReadOnlyIsAnsweredOnceItIsApplied(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		id := r.NewID()
		r.Log.Latency = time.Second
		for _, name := range []string{"a", "b"} {
			// The votes arrive while the staging is being replicated, so the decision gets its own entry.
			r.Fakes[name].Script(participanttest.Prepare, id, participanttest.Answer{Vote: participants.ReadOnly(), Delay: r.Log.Latency / 2})
		}
		began := time.Now()
		s := ct.Transfer(id, "a", "b")
		s.Wait = coordinator.WaitDecision
		r.MustRun(s, txn.Commit)
		if took := time.Since(began); took < 2*r.Log.Latency {
			t.Errorf("answered after %s, before the second of two entries", took)
		}
	})
}

// One no vote aborts the transaction, and the branch that voted no also receives the abort (R4, R8).
func TestOneNoVoteAbortsAllBranches(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		id := r.NewID()
		r.Fakes["b"].Script(participanttest.Prepare, id, participanttest.Answer{Vote: participants.No("balance too low")})
		res := r.MustRun(ct.Transfer(id, "a", "b"), txn.Abort)
		want := txn.Reason{Code: txn.ReasonVote, Branch: 2, Detail: "balance too low"}
		if res.Transaction.Reason != want {
			t.Errorf("reason %s, want %s", res.Transaction.Reason, want)
		}
		r.WantCalls("a", id, participanttest.Prepare, participanttest.Abort)
		r.WantCalls("b", id, participanttest.Prepare, participanttest.Abort)
	})
}

// A prepare with an ambiguous result counts as a no vote, and the abort fences the branch (R8).
func TestAmbiguousPrepareAborts(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		id := r.NewID()
		r.Fakes["b"].Script(participanttest.Prepare, id, participanttest.Answer{Err: errors.New("connection reset")}) // it takes effect, but the response is lost
		res := r.MustRun(ct.Transfer(id, "a", "b"), txn.Abort)
		if res.Transaction.Reason.Code != txn.ReasonUnavailable {
			t.Errorf("reason %s", res.Transaction.Reason)
		}
		if s := r.Fakes["b"].State(r.Branch(id, 2)); s != participants.StatusAborted {
			t.Errorf("b holds the branch as %s", s)
		}
	})
}

// The timeout only proposes an abort, so it loses to a last vote that arrives a nanosecond earlier (R1, R2).
func TestTimeoutRacesLastVote(t *testing.T) {
	const timeout = 10 * time.Second
	for _, c := range []struct {
		after time.Duration
		want  txn.Decision
	}{{timeout - 1, txn.Commit}, {timeout + 1, txn.Abort}} {
		t.Run(c.want.String(), func(t *testing.T) {
			ct.Run(t, coordinator.Config{PrepareTimeout: time.Minute}, func(r *ct.Rig) {
				id := r.NewID()
				r.Fakes["b"].Script(participanttest.Prepare, id, participanttest.Answer{Delay: c.after})
				res, err := r.Run(context.Background(), ct.Transfer(id, "a", "b"))
				r.MustDecide(res, err, c.want)
			})
		})
	}
}

// Prepares are sent before the staging is applied only if every participant can list its prepared branches
// (R4).
func TestStagingPrecedesPreparesIfAParticipantCannotRecover(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Log.Latency = time.Second
		early := r.NewID()
		w := r.Submit(context.Background(), ct.Transfer(early, "a", "b"))
		synctest.Wait()
		r.WantCalls("a", early, participanttest.Prepare)
		if _, staged := r.Log.Transaction(early); staged {
			t.Error("staged already: this test proves nothing")
		}
		<-w.Done

		r.Fakes["b"].Mute(true)
		late := r.NewID()
		w = r.Submit(context.Background(), ct.Transfer(late, "a", "b"))
		synctest.Wait()
		r.WantCalls("a", late)
		r.WantCalls("b", late)
		r.MustEnd(w, txn.Commit)
	})
}

// The staging precedes the commit in the log, however early the votes arrive (R4).
func TestDecisionFollowsStaging(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		id := r.NewID()
		r.Log.Latency = time.Second
		var commands []string
		r.Log.InjectFaults(func(c txn.Command) ct.Fault {
			commands = append(commands, fmt.Sprintf("%T", c))
			return ct.Fault{}
		})
		r.MustRun(ct.Transfer(id, "a", "b"), txn.Commit)
		if len(commands) < 2 || commands[0] != "txn.Stage" || commands[1] != "txn.Decide" {
			t.Errorf("the log got %v", commands)
		}
	})
}

// If the staging is rejected after prepares were sent, an abort is logged and delivered (R4).
func TestRefusedStagingIsAbortedEverywhere(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		id := r.NewID()
		refusal := errors.New("refused")
		r.Log.InjectFaults(func(c txn.Command) ct.Fault {
			_, stage := c.(txn.Stage)
			return ct.Fault{Lost: stage, Err: map[bool]error{true: refusal}[stage]}
		})
		_, err := r.Run(context.Background(), ct.Transfer(id, "a", "b"))
		if !errors.Is(err, refusal) {
			t.Fatalf("got %v", err)
		}
		time.Sleep(time.Second)
		r.WantCalls("a", id, participanttest.Prepare, participanttest.Abort)
		r.WantCalls("b", id, participanttest.Prepare, participanttest.Abort)
		if tx := r.Stored(id); tx == nil || tx.State != txn.Aborted || tx.Reason.Code != txn.ReasonRefused {
			t.Errorf("the log has %+v", tx)
		}
	})
}

// A repeated txid with the same content gets the result of the first run, and one with other content is
// rejected. This holds both during and after that run (R11).
func TestRepeatedTxidRunsOnce(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		id := r.NewID()
		release := make(chan struct{})
		r.Fakes["b"].Script(participanttest.Prepare, id, participanttest.Answer{Hold: release})
		first := r.Submit(context.Background(), ct.Transfer(id, "a", "b"))
		second := r.Submit(context.Background(), ct.Transfer(id, "a", "b"))
		synctest.Wait()
		if _, err := r.Run(context.Background(), ct.Transfer(id, "a", "c")); !errors.Is(err, txn.ErrContentMismatch) {
			t.Errorf("other content, live: %v", err)
		}
		close(release)
		<-first.Done
		<-second.Done
		r.MustDecide(first.Result, first.Err, txn.Commit)
		r.MustDecide(second.Result, second.Err, txn.Commit)

		time.Sleep(time.Second)
		r.MustRun(ct.Transfer(id, "a", "b"), txn.Commit)
		if _, err := r.Run(context.Background(), ct.Transfer(id, "a", "c")); !errors.Is(err, txn.ErrContentMismatch) {
			t.Errorf("other content, finished: %v", err)
		}
		r.WantCalls("a", id, participanttest.Prepare, participanttest.Commit)
		r.WantCalls("b", id, participanttest.Prepare, participanttest.Commit)
	})
}

// A heuristic outcome is recorded as damage, is reported to OnDamage, and ends the delivery (R9).
func TestHeuristicIsRecorded(t *testing.T) {
	var reported []coordinator.Damage
	ct.Run(t, coordinator.Config{OnDamage: func(d coordinator.Damage) { reported = append(reported, d) }}, func(r *ct.Rig) {
		reported = nil
		id := r.NewID()
		r.Fakes["b"].Script(participanttest.Commit, id, participanttest.Answer{
			Fate: participanttest.Dropped,
			Err:  &participants.Heuristic{Receipt: txn.HeuristicAbort, Detail: "rolled back by hand"},
		})
		res := r.MustRun(ct.Transfer(id, "a", "b"), txn.Commit)
		if res.Delivered && res.Transaction.Damage() != txn.HeuristicAbort {
			t.Error("the result reports the delivery but not the damage")
		}
		time.Sleep(time.Second)
		if tx := r.Stored(id); tx.Damage() != txn.HeuristicAbort || tx.State != txn.Committed {
			t.Errorf("the log has %s, damage %s", tx.State, tx.Damage())
		}
		if want := (coordinator.Damage{TxID: id, Participant: "b", Branch: 2, Receipt: txn.HeuristicAbort, Evidence: "rolled back by hand"}); !slices.Equal(reported, []coordinator.Damage{want}) {
			t.Errorf("OnDamage received %+v, want %+v once", reported, want)
		}
		r.WantCalls("b", id, participanttest.Prepare, participanttest.Commit)
	})
}

func TestReadOnlyBranchSkipsPhaseTwo(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		id := r.NewID()
		r.Fakes["a"].Script(participanttest.Prepare, id, participanttest.Answer{Vote: participants.ReadOnly()})
		r.MustRun(ct.Transfer(id, "a", "b"), txn.Commit)
		r.WantCalls("a", id, participanttest.Prepare)
		r.WantCalls("b", id, participanttest.Prepare, participanttest.Commit)
	})
}

// Receipts share the log entry of the next decision instead of waiting for ReceiptDelay.
func TestReceiptsAreLoggedWithTheNextDecision(t *testing.T) {
	ct.Run(t, coordinator.Config{ReceiptDelay: time.Hour}, func(r *ct.Rig) {
		first, second := r.NewID(), r.NewID()
		r.MustRun(ct.Transfer(first, "a", "b"), txn.Commit)
		time.Sleep(time.Minute)
		if state := r.Stored(first).State; state != txn.Committing {
			t.Errorf("with no other decision the first is %s", state)
		}
		r.MustRun(ct.Transfer(second, "a", "b"), txn.Commit)
		if state := r.Stored(first).State; state != txn.Committed {
			t.Errorf("after the next decision the first is %s", state)
		}
		time.Sleep(time.Hour)
	})
}
