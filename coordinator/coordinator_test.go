package coordinator

// These tests cover the basic protocol: votes, timeouts, a slow or failing log, and participants that
// misbehave. R1, R2 and so on are the rules in DESIGN.md.

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

func TestUnanimousYesVotesCommit(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		id := r.id()
		res := r.mustRun(transfer(id, "a", "b"), txn.Commit)
		if !res.Delivered {
			t.Error("the answer came before delivery")
		}
		r.wantCalls("a", id, participanttest.Prepare, participanttest.Commit)
		r.wantCalls("b", id, participanttest.Prepare, participanttest.Commit)
		r.wantCalls("c", id)

		time.Sleep(time.Second) // the receipts are logged after ReceiptDelay
		if tx := r.stored(id); tx.State != txn.Committed {
			t.Errorf("the log says %s", tx.State)
		}
		if got := driven(r); got != 0 {
			t.Errorf("%d transactions still driven", got)
		}
	})
}

// A commit is applied before any participant or the client receives it (R2).
func TestNoCommitBeforeItsEntryIsApplied(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		r.log.latency = time.Second
		wantApplied := func(id txn.TxID, who string) {
			if tx, ok := r.log.Transaction(id); !ok || tx.Decision() != txn.Commit {
				t.Errorf("%s received the commit before the decision was applied", who)
			}
		}
		r.fakes["a"].OnCommit(func(b participants.Branch) { wantApplied(b.TxID, "a") })
		for _, lastVote := range []time.Duration{0, 2 * time.Second} { // before and after the staging is applied
			id := r.id()
			r.fakes["b"].Script(participanttest.Prepare, id, participanttest.Answer{Delay: lastVote})
			s := transfer(id, "a", "b")
			s.Wait = WaitDecision
			r.mustRun(s, txn.Commit)
			wantApplied(id, "the client")
			time.Sleep(time.Minute)
			r.wantCalls("a", id, participanttest.Prepare, participanttest.Commit)
		}
	})
}

// If every branch is read-only there is no phase two, but the client still waits until the decision is
// applied (R2).
func TestReadOnlyIsAnsweredOnceItIsApplied(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		id := r.id()
		r.log.latency = time.Second
		for _, name := range []string{"a", "b"} {
			// The votes arrive while the staging is being replicated, so the decision gets its own entry.
			r.fakes[name].Script(participanttest.Prepare, id, participanttest.Answer{Vote: participants.ReadOnly(), Delay: r.log.latency / 2})
		}
		began := time.Now()
		s := transfer(id, "a", "b")
		s.Wait = WaitDecision
		r.mustRun(s, txn.Commit)
		if took := time.Since(began); took < 2*r.log.latency {
			t.Errorf("answered after %s, before the second of two entries", took)
		}
	})
}

// One no vote aborts the transaction, and the branch that voted no also receives the abort (R4, R8).
func TestOneNoVoteAbortsAllBranches(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		id := r.id()
		r.fakes["b"].Script(participanttest.Prepare, id, participanttest.Answer{Vote: participants.No("balance too low")})
		res := r.mustRun(transfer(id, "a", "b"), txn.Abort)
		want := txn.Reason{Code: txn.ReasonVote, Branch: 2, Detail: "balance too low"}
		if res.Transaction.Reason != want {
			t.Errorf("reason %s, want %s", res.Transaction.Reason, want)
		}
		r.wantCalls("a", id, participanttest.Prepare, participanttest.Abort)
		r.wantCalls("b", id, participanttest.Prepare, participanttest.Abort)
	})
}

// A prepare with an ambiguous result counts as a no vote, and the abort fences the branch (R8).
func TestAmbiguousPrepareAborts(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		id := r.id()
		r.fakes["b"].Script(participanttest.Prepare, id, participanttest.Answer{Err: errors.New("connection reset")}) // it takes effect, but the response is lost
		res := r.mustRun(transfer(id, "a", "b"), txn.Abort)
		if res.Transaction.Reason.Code != txn.ReasonUnavailable {
			t.Errorf("reason %s", res.Transaction.Reason)
		}
		if s := r.fakes["b"].State(r.branch(id, 2)); s != participants.StatusAborted {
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
			run(t, Config{PrepareTimeout: time.Minute}, func(r *rig) {
				id := r.id()
				r.fakes["b"].Script(participanttest.Prepare, id, participanttest.Answer{Delay: c.after})
				res, err := r.run(context.Background(), transfer(id, "a", "b"))
				r.mustDecide(res, err, c.want)
			})
		})
	}
}

// Prepares are sent before the staging is applied only if every participant can list its prepared branches
// (R4).
func TestStagingPrecedesPreparesIfAParticipantCannotRecover(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		r.log.latency = time.Second
		early := r.id()
		w := r.submit(context.Background(), transfer(early, "a", "b"))
		synctest.Wait()
		r.wantCalls("a", early, participanttest.Prepare)
		if _, staged := r.log.Transaction(early); staged {
			t.Error("staged already: this test proves nothing")
		}
		<-w.done

		r.fakes["b"].Mute(true)
		late := r.id()
		w = r.submit(context.Background(), transfer(late, "a", "b"))
		synctest.Wait()
		r.wantCalls("a", late)
		r.wantCalls("b", late)
		r.mustEnd(w, txn.Commit)
	})
}

// The staging precedes the commit in the log, however early the votes arrive (R4).
func TestDecisionFollowsStaging(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		id := r.id()
		r.log.latency = time.Second
		var commands []string
		r.log.injectFaults(func(c txn.Command) fault {
			commands = append(commands, fmt.Sprintf("%T", c))
			return fault{}
		})
		r.mustRun(transfer(id, "a", "b"), txn.Commit)
		if len(commands) < 2 || commands[0] != "txn.Stage" || commands[1] != "txn.Decide" {
			t.Errorf("the log got %v", commands)
		}
	})
}

// If the staging is rejected after prepares were sent, an abort is logged and delivered (R4).
func TestRefusedStagingIsAbortedEverywhere(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		id := r.id()
		refusal := errors.New("refused")
		r.log.injectFaults(func(c txn.Command) fault {
			_, stage := c.(txn.Stage)
			return fault{lost: stage, err: map[bool]error{true: refusal}[stage]}
		})
		_, err := r.run(context.Background(), transfer(id, "a", "b"))
		if !errors.Is(err, refusal) {
			t.Fatalf("got %v", err)
		}
		time.Sleep(time.Second)
		r.wantCalls("a", id, participanttest.Prepare, participanttest.Abort)
		r.wantCalls("b", id, participanttest.Prepare, participanttest.Abort)
		if tx := r.stored(id); tx == nil || tx.State != txn.Aborted || tx.Reason.Code != txn.ReasonRefused {
			t.Errorf("the log has %+v", tx)
		}
	})
}

// A repeated txid with the same content gets the result of the first run, and one with other content is
// rejected. This holds both during and after that run (R11).
func TestRepeatedTxidRunsOnce(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		id := r.id()
		release := make(chan struct{})
		r.fakes["b"].Script(participanttest.Prepare, id, participanttest.Answer{Hold: release})
		first := r.submit(context.Background(), transfer(id, "a", "b"))
		second := r.submit(context.Background(), transfer(id, "a", "b"))
		synctest.Wait()
		if _, err := r.run(context.Background(), transfer(id, "a", "c")); !errors.Is(err, txn.ErrContentMismatch) {
			t.Errorf("other content, live: %v", err)
		}
		close(release)
		<-first.done
		<-second.done
		r.mustDecide(first.result, first.err, txn.Commit)
		r.mustDecide(second.result, second.err, txn.Commit)

		time.Sleep(time.Second)
		r.mustRun(transfer(id, "a", "b"), txn.Commit)
		if _, err := r.run(context.Background(), transfer(id, "a", "c")); !errors.Is(err, txn.ErrContentMismatch) {
			t.Errorf("other content, finished: %v", err)
		}
		r.wantCalls("a", id, participanttest.Prepare, participanttest.Commit)
		r.wantCalls("b", id, participanttest.Prepare, participanttest.Commit)
	})
}

// The scan logs an abort for an orphan and then rolls it back (R6, R8). It does not touch live branches,
// branches of other clusters, or branches from before the horizon.
func TestScanAbortsOnlyOrphans(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		orphan, foreign, expired := r.id(), r.id(), idAt(time.Now().Add(-48*time.Hour), 9)
		stray := func(cluster string, id txn.TxID) {
			b := participants.Branch{Cluster: cluster, TxID: id, Number: 1, Epoch: r.epoch}
			r.fakes["a"].Stage(b)
		}
		stray(r.log.ClusterID(), orphan)
		stray("another-cluster", foreign)
		stray(r.log.ClusterID(), expired)
		r.log.mu.Lock()
		r.log.cluster.Horizon = txn.Time(time.Now().Add(-24 * time.Hour).UnixNano())
		r.log.mu.Unlock()

		live := r.id()
		release := make(chan struct{})
		r.fakes["b"].Script(participanttest.Prepare, live, participanttest.Answer{Hold: release})
		s := transfer(live, "a", "b")
		s.Timeout = time.Hour
		w := r.submit(context.Background(), s)
		time.Sleep(s.Timeout / 2)
		close(release)
		r.mustEnd(w, txn.Commit)

		time.Sleep(2 * r.config.ScanInterval)
		r.wantCalls("a", orphan, participanttest.Abort)
		r.wantCalls("a", foreign)
		r.wantCalls("a", expired)
		if tx, ok := r.log.Transaction(orphan); !ok || tx.State != txn.Aborted || tx.Reason.Code != txn.ReasonPresumed {
			t.Errorf("the log has %+v of the orphan", tx)
		}
	})
}

// A prepare that arrives after its transaction has finished leaves an orphan, which receives the recorded
// decision (R8).
func TestLatePrepareIsFoundByTheScan(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		id := r.id()
		r.fakes["b"].Script(participanttest.Prepare, id, participanttest.Answer{Vote: participants.No("no")})
		r.mustRun(transfer(id, "a", "b"), txn.Abort)
		time.Sleep(time.Second)
		r.fakes["a"].Lose(r.branch(id, 1)) // a forgets the abort, and then receives a duplicate prepare
		late := r.branch(id, 1)
		late.Epoch = r.epoch
		r.fakes["a"].Stage(late)
		time.Sleep(2 * r.config.ScanInterval)
		if s := r.fakes["a"].State(r.branch(id, 1)); s != participants.StatusAborted {
			t.Errorf("the late branch is %s", s)
		}
	})
}

// A heuristic outcome is recorded as damage, is reported to OnDamage, and ends the delivery (R9).
func TestHeuristicIsRecorded(t *testing.T) {
	var reported []Damage
	run(t, Config{OnDamage: func(d Damage) { reported = append(reported, d) }}, func(r *rig) {
		reported = nil
		id := r.id()
		r.fakes["b"].Script(participanttest.Commit, id, participanttest.Answer{
			Fate: participanttest.Dropped,
			Err:  &participants.Heuristic{Receipt: txn.HeuristicAbort, Detail: "rolled back by hand"},
		})
		res := r.mustRun(transfer(id, "a", "b"), txn.Commit)
		if res.Delivered && res.Transaction.Damage() != txn.HeuristicAbort {
			t.Error("the result reports the delivery but not the damage")
		}
		time.Sleep(time.Second)
		if tx := r.stored(id); tx.Damage() != txn.HeuristicAbort || tx.State != txn.Committed {
			t.Errorf("the log has %s, damage %s", tx.State, tx.Damage())
		}
		if want := (Damage{id, "b", 2, txn.HeuristicAbort, "rolled back by hand"}); !slices.Equal(reported, []Damage{want}) {
			t.Errorf("OnDamage received %+v, want %+v once", reported, want)
		}
		r.wantCalls("b", id, participanttest.Prepare, participanttest.Commit)
	})
}

func TestReadOnlyBranchSkipsPhaseTwo(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		id := r.id()
		r.fakes["a"].Script(participanttest.Prepare, id, participanttest.Answer{Vote: participants.ReadOnly()})
		r.mustRun(transfer(id, "a", "b"), txn.Commit)
		r.wantCalls("a", id, participanttest.Prepare)
		r.wantCalls("b", id, participanttest.Prepare, participanttest.Commit)
	})
}

// Receipts share the log entry of the next decision instead of waiting for ReceiptDelay.
func TestReceiptsAreLoggedWithTheNextDecision(t *testing.T) {
	run(t, Config{ReceiptDelay: time.Hour}, func(r *rig) {
		first, second := r.id(), r.id()
		r.mustRun(transfer(first, "a", "b"), txn.Commit)
		time.Sleep(time.Minute)
		if state := r.stored(first).State; state != txn.Committing {
			t.Errorf("with no other decision the first is %s", state)
		}
		r.mustRun(transfer(second, "a", "b"), txn.Commit)
		if state := r.stored(first).State; state != txn.Committed {
			t.Errorf("after the next decision the first is %s", state)
		}
		time.Sleep(time.Hour)
	})
}
