package coordinator_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest"
)

// These tests cover proposals with an unknown outcome and changes of leader (R3, R5, R13).

// If it is unknown whether a decision was logged, the drive stops. The client gets ErrOutcomeUnknown, no
// participant is called, and after a barrier the drive resumes from the applied state (R5).
func TestUnknownDecisionIsSettledAfterABarrier(t *testing.T) {
	for _, applied := range []bool{true, false} {
		t.Run(fmt.Sprintf("applied=%t", applied), func(t *testing.T) {
			ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
				id := r.NewID()
				injected := false
				r.Log.InjectFaults(func(c txn.Command) ct.Fault {
					if _, decide := c.(txn.Decide); decide && !injected {
						injected = true
						return ct.Fault{Lost: !applied, Err: coordinator.ErrOutcomeUnknown}
					}
					return ct.Fault{}
				})
				barrierErr := errors.New("no barrier yet")
				r.Log.OnBarrier = func() error { return barrierErr }

				_, err := r.Run(context.Background(), ct.Transfer(id, "a", "b"))
				if !errors.Is(err, coordinator.ErrOutcomeUnknown) {
					t.Fatalf("got %v", err)
				}
				time.Sleep(time.Minute)
				r.WantCalls("a", id, participanttest.Prepare)
				r.WantCalls("b", id, participanttest.Prepare)

				r.Log.Mu.Lock()
				r.Log.OnBarrier = nil
				r.Log.Mu.Unlock()
				time.Sleep(time.Minute)
				tx := r.Stored(id)
				want := txn.Committed
				if !applied {
					want = txn.Aborted // it timed out while the barrier was failing
				}
				if tx.State != want {
					t.Errorf("ended %s, want %s", tx.State, want)
				}
			})
		})
	}
}

// Once the barrier shows that nothing was staged, an abort is logged and delivered to the branches that have
// prepared (R5).
func TestUnknownStagingIsCleanedUp(t *testing.T) {
	ct.Run(t, coordinator.Config{ScanInterval: 24 * time.Hour}, func(r *ct.Rig) { // keeps the scan from doing it
		id := r.NewID()
		r.Log.InjectFaults(func(c txn.Command) ct.Fault {
			if _, stage := c.(txn.Stage); stage {
				return ct.Fault{Lost: true, Err: coordinator.ErrOutcomeUnknown}
			}
			return ct.Fault{}
		})
		_, err := r.Run(context.Background(), ct.Transfer(id, "a", "b"))
		if !errors.Is(err, coordinator.ErrOutcomeUnknown) {
			t.Fatalf("got %v", err)
		}
		time.Sleep(time.Minute)
		r.WantCalls("a", id, participanttest.Prepare, participanttest.Abort)
		if tx := r.Stored(id); tx == nil || tx.State != txn.Aborted {
			t.Errorf("the log has %+v", tx)
		}
		r.Log.InjectFaults(nil)
		r.MustRun(ct.Transfer(id, "a", "b"), txn.Abort)
	})
}

// A new term prepares undecided transactions again, and delivers the decisions of the others (R13).
func TestNewTermResumesUnfinishedTransactions(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		preparing, committing := r.NewID(), r.NewID()
		r.Fakes["b"].Script(participanttest.Prepare, preparing, participanttest.Answer{Hold: make(chan struct{})})
		r.Fakes["b"].Script(participanttest.Commit, committing, participanttest.Answer{Hold: make(chan struct{})})
		first := r.Submit(context.Background(), ct.Transfer(preparing, "a", "b"))
		second := r.Submit(context.Background(), ct.Transfer(committing, "a", "b"))
		time.Sleep(2 * time.Second)
		r.Depose()
		if !first.Answered() || !errors.Is(first.Err, coordinator.ErrOutcomeUnknown) {
			t.Errorf("the undecided one was answered %v", first.Err)
		}
		if !second.Answered() || second.Err != nil || second.Result.Decision() != txn.Commit || second.Result.Delivered {
			t.Errorf("the decided one was answered %+v, %v", second.Result, second.Err)
		}
		r.Lead()
		r.MustRun(ct.Transfer(preparing, "a", "b"), txn.Commit)
		res := r.MustRun(ct.Transfer(committing, "a", "b"), txn.Commit)
		if !res.Delivered {
			t.Error("not delivered in the new term")
		}
		for _, c := range r.Fakes["b"].Calls() {
			if c.Branch.TxID == committing && c.Op == participanttest.Prepare && c.Branch.Epoch == 2 {
				t.Error("a decided transaction was prepared again")
			}
		}
	})
}

// A new term resumes a transaction with the rest of its timeout, even if no client retries (R13).
func TestNewTermResumesWithoutAClient(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		prompt, late := r.NewID(), r.NewID()
		for _, id := range []txn.TxID{prompt, late} {
			r.Fakes["b"].Script(participanttest.Prepare, id, participanttest.Answer{Hold: make(chan struct{})})
			r.Submit(context.Background(), ct.Transfer(id, "a", "b"))
		}
		time.Sleep(6 * time.Second) // the timeout is 10s
		r.Depose()
		r.Fakes["b"].Script(participanttest.Prepare, late, participanttest.Answer{Hold: make(chan struct{})})
		r.Lead()
		time.Sleep(3 * time.Second)
		if tx := r.Stored(prompt); tx.State != txn.Committed {
			t.Errorf("the new term left it %s", tx.State)
		}
		if tx := r.Stored(late); tx.State != txn.Preparing {
			t.Errorf("before its timeout it is %s", tx.State)
		}
		time.Sleep(2 * time.Second)
		if tx := r.Stored(late); tx.State != txn.Aborted || tx.Reason.Code != txn.ReasonTimeout {
			t.Errorf("after its timeout it is %s: %s", tx.State, tx.Reason)
		}
	})
}

// Every call to a participant, including the scan's, carries the epoch of its term, so that the participant
// can fence off earlier terms (R3, R8).
func TestMessagesCarryTheirEpoch(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Depose()
		r.Lead()
		r.Fakes["a"].Stage(r.Branch(r.NewID(), 1)) // an orphan
		r.MustRun(ct.Transfer(r.NewID(), "a", "b"), txn.Commit)
		time.Sleep(2 * time.Minute) // past a scan
		calls := map[participanttest.Op]int{}
		for _, f := range r.Fakes {
			for _, c := range f.Calls() {
				if c.Op == participanttest.Recover {
					continue
				}
				calls[c.Op]++
				if c.Branch.Epoch != 2 {
					t.Errorf("a call to %s carries epoch %d, want 2", c.Op, c.Branch.Epoch)
				}
			}
		}
		if calls[participanttest.Prepare] != 2 || calls[participanttest.Commit] != 2 || calls[participanttest.Abort] != 1 {
			t.Errorf("the calls were %v", calls)
		}
	})
}

func TestCallsFailAfterTheTermEnds(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Depose()
		id := r.NewID()
		if _, err := r.Run(context.Background(), ct.Transfer(id, "a")); !errors.Is(err, coordinator.ErrNotLeader) {
			t.Errorf("submit: %v", err)
		}
		if _, err := r.Coordinator.Inquire(context.Background(), id); !errors.Is(err, coordinator.ErrNotLeader) {
			t.Errorf("inquire: %v", err)
		}
		if r.Coordinator.Leads() {
			t.Error("Leads is true after the term has ended")
		}
		r.Lead()
	})
}

// A staging that was definitely not written returns ErrNotLeader, not an unknown outcome (R5).
func TestRejectedStagingReturnsNotLeader(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		id := r.NewID()
		r.Log.InjectFaults(func(txn.Command) ct.Fault { return ct.Fault{Lost: true, Err: coordinator.ErrNotLeader} })
		_, err := r.Run(context.Background(), ct.Transfer(id, "a"))
		if !errors.Is(err, coordinator.ErrNotLeader) || errors.Is(err, coordinator.ErrOutcomeUnknown) {
			t.Fatalf("got %v", err)
		}
		if _, err := r.Coordinator.Begin(context.Background(), r.NewID(), 0); !errors.Is(err, coordinator.ErrNotLeader) {
			t.Errorf("begin: %v", err)
		}
		if got := driven(r); got != 0 {
			t.Errorf("%d transactions still driven", got)
		}
	})
}

// A client that cancels gets an unknown outcome, and its transaction continues (R5).
func TestTransactionContinuesAfterItsClientCancels(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		id := r.NewID()
		release := make(chan struct{})
		r.Fakes["a"].Script(participanttest.Prepare, id, participanttest.Answer{Hold: release})
		ctx, cancel := context.WithCancel(context.Background())
		w := r.Submit(ctx, ct.Transfer(id, "a", "b"))
		synctest.Wait()
		cancel()
		if !w.Answered() || !errors.Is(w.Err, coordinator.ErrOutcomeUnknown) {
			t.Fatalf("answered %v", w.Err)
		}
		close(release)
		time.Sleep(time.Second)
		if tx := r.Stored(id); tx.State != txn.Committed {
			t.Errorf("ended %s", tx.State)
		}
	})
}

// An open interactive transaction survives a failover, with the rest of its timeout (R13).
func TestInteractiveSurvivesItsLeader(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		kept, idle := r.NewID(), r.NewID()
		for _, id := range []txn.TxID{kept, idle} {
			if _, err := r.Coordinator.Begin(context.Background(), id, time.Minute); err != nil {
				t.Fatal(err)
			}
			if _, err := r.Coordinator.Enlist(context.Background(), id, txn.NewBranch("a", nil)); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(50 * time.Second)
		r.Depose()
		r.Lead()
		if _, err := r.Coordinator.Enlist(context.Background(), kept, txn.NewBranch("b", nil)); err != nil {
			t.Fatal(err)
		}
		res, err := r.Coordinator.Commit(context.Background(), kept, nil, coordinator.WaitDelivery)
		r.MustDecide(res, err, txn.Commit)
		time.Sleep(15 * time.Second)
		if tx := r.Stored(idle); tx.State != txn.Aborted {
			t.Errorf("the idle one is %s after its timeout", tx.State)
		}
	})
}
