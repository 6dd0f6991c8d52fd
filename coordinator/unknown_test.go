package coordinator

// These tests cover proposals with an unknown outcome and changes of leader (R3, R5, R13).

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest"
)

// If it is unknown whether a decision was logged, the drive stops. The client gets ErrOutcomeUnknown, no
// participant is called, and after a barrier the drive resumes from the applied state (R5).
func TestUnknownDecisionIsSettledAfterABarrier(t *testing.T) {
	for _, applied := range []bool{true, false} {
		t.Run(fmt.Sprintf("applied=%t", applied), func(t *testing.T) {
			run(t, Config{}, func(r *rig) {
				id := r.id()
				injected := false
				r.log.injectFaults(func(c txn.Command) fault {
					if _, decide := c.(txn.Decide); decide && !injected {
						injected = true
						return fault{lost: !applied, err: ErrOutcomeUnknown}
					}
					return fault{}
				})
				barrierErr := errors.New("no barrier yet")
				r.log.barrier = func() error { return barrierErr }

				_, err := r.run(context.Background(), transfer(id, "a", "b"))
				if !errors.Is(err, ErrOutcomeUnknown) {
					t.Fatalf("got %v", err)
				}
				time.Sleep(time.Minute)
				r.wantCalls("a", id, participanttest.Prepare)
				r.wantCalls("b", id, participanttest.Prepare)

				r.log.mu.Lock()
				r.log.barrier = nil
				r.log.mu.Unlock()
				time.Sleep(time.Minute)
				tx := r.stored(id)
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
	run(t, Config{ScanInterval: 24 * time.Hour}, func(r *rig) { // keeps the scan from doing it
		id := r.id()
		r.log.injectFaults(func(c txn.Command) fault {
			if _, stage := c.(txn.Stage); stage {
				return fault{lost: true, err: ErrOutcomeUnknown}
			}
			return fault{}
		})
		_, err := r.run(context.Background(), transfer(id, "a", "b"))
		if !errors.Is(err, ErrOutcomeUnknown) {
			t.Fatalf("got %v", err)
		}
		time.Sleep(time.Minute)
		r.wantCalls("a", id, participanttest.Prepare, participanttest.Abort)
		if tx := r.stored(id); tx == nil || tx.State != txn.Aborted {
			t.Errorf("the log has %+v", tx)
		}
		r.log.injectFaults(nil)
		r.mustRun(transfer(id, "a", "b"), txn.Abort)
	})
}

// A new term prepares undecided transactions again, and delivers the decisions of the others (R13).
func TestNewTermResumesUnfinishedTransactions(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		preparing, committing := r.id(), r.id()
		r.fakes["b"].Script(participanttest.Prepare, preparing, participanttest.Answer{Hold: make(chan struct{})})
		r.fakes["b"].Script(participanttest.Commit, committing, participanttest.Answer{Hold: make(chan struct{})})
		first := r.submit(context.Background(), transfer(preparing, "a", "b"))
		second := r.submit(context.Background(), transfer(committing, "a", "b"))
		time.Sleep(2 * time.Second)
		r.depose()
		if !first.answered() || !errors.Is(first.err, ErrOutcomeUnknown) {
			t.Errorf("the undecided one was answered %v", first.err)
		}
		if !second.answered() || second.err != nil || second.result.Decision() != txn.Commit || second.result.Delivered {
			t.Errorf("the decided one was answered %+v, %v", second.result, second.err)
		}
		r.lead()
		r.mustRun(transfer(preparing, "a", "b"), txn.Commit)
		res := r.mustRun(transfer(committing, "a", "b"), txn.Commit)
		if !res.Delivered {
			t.Error("not delivered in the new term")
		}
		for _, c := range r.fakes["b"].Calls() {
			if c.Branch.TxID == committing && c.Op == participanttest.Prepare && c.Branch.Epoch == 2 {
				t.Error("a decided transaction was prepared again")
			}
		}
	})
}

// A new term resumes a transaction with the rest of its timeout, even if no client retries (R13).
func TestNewTermResumesWithoutAClient(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		prompt, late := r.id(), r.id()
		for _, id := range []txn.TxID{prompt, late} {
			r.fakes["b"].Script(participanttest.Prepare, id, participanttest.Answer{Hold: make(chan struct{})})
			r.submit(context.Background(), transfer(id, "a", "b"))
		}
		time.Sleep(6 * time.Second) // the timeout is 10s
		r.depose()
		r.fakes["b"].Script(participanttest.Prepare, late, participanttest.Answer{Hold: make(chan struct{})})
		r.lead()
		time.Sleep(3 * time.Second)
		if tx := r.stored(prompt); tx.State != txn.Committed {
			t.Errorf("the new term left it %s", tx.State)
		}
		if tx := r.stored(late); tx.State != txn.Preparing {
			t.Errorf("before its timeout it is %s", tx.State)
		}
		time.Sleep(2 * time.Second)
		if tx := r.stored(late); tx.State != txn.Aborted || tx.Reason.Code != txn.ReasonTimeout {
			t.Errorf("after its timeout it is %s: %s", tx.State, tx.Reason)
		}
	})
}

// Every call to a participant, including the scan's, carries the epoch of its term, so that the participant
// can fence off earlier terms (R3, R8).
func TestMessagesCarryTheirEpoch(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		r.depose()
		r.lead()
		r.fakes["a"].Stage(r.branch(r.id(), 1)) // an orphan
		r.mustRun(transfer(r.id(), "a", "b"), txn.Commit)
		time.Sleep(2 * time.Minute) // past a scan
		calls := map[participanttest.Op]int{}
		for _, f := range r.fakes {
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
	run(t, Config{}, func(r *rig) {
		r.depose()
		id := r.id()
		if _, err := r.run(context.Background(), transfer(id, "a")); !errors.Is(err, ErrNotLeader) {
			t.Errorf("submit: %v", err)
		}
		if _, err := r.c.Inquire(context.Background(), id); !errors.Is(err, ErrNotLeader) {
			t.Errorf("inquire: %v", err)
		}
		if r.c.Leads() {
			t.Error("Leads is true after the term has ended")
		}
		r.lead()
	})
}

// A staging that was definitely not written returns ErrNotLeader, not an unknown outcome (R5).
func TestRejectedStagingReturnsNotLeader(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		id := r.id()
		r.log.injectFaults(func(txn.Command) fault { return fault{lost: true, err: ErrNotLeader} })
		_, err := r.run(context.Background(), transfer(id, "a"))
		if !errors.Is(err, ErrNotLeader) || errors.Is(err, ErrOutcomeUnknown) {
			t.Fatalf("got %v", err)
		}
		if _, err := r.c.Begin(context.Background(), r.id(), 0); !errors.Is(err, ErrNotLeader) {
			t.Errorf("begin: %v", err)
		}
		if got := driven(r); got != 0 {
			t.Errorf("%d transactions still driven", got)
		}
	})
}

// A client that cancels gets an unknown outcome, and its transaction continues (R5).
func TestTransactionContinuesAfterItsClientCancels(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		id := r.id()
		release := make(chan struct{})
		r.fakes["a"].Script(participanttest.Prepare, id, participanttest.Answer{Hold: release})
		ctx, cancel := context.WithCancel(context.Background())
		w := r.submit(ctx, transfer(id, "a", "b"))
		synctest.Wait()
		cancel()
		if !w.answered() || !errors.Is(w.err, ErrOutcomeUnknown) {
			t.Fatalf("answered %v", w.err)
		}
		close(release)
		time.Sleep(time.Second)
		if tx := r.stored(id); tx.State != txn.Committed {
			t.Errorf("ended %s", tx.State)
		}
	})
}

// An open interactive transaction survives a failover, with the rest of its timeout (R13).
func TestInteractiveSurvivesItsLeader(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		kept, idle := r.id(), r.id()
		for _, id := range []txn.TxID{kept, idle} {
			if _, err := r.c.Begin(context.Background(), id, time.Minute); err != nil {
				t.Fatal(err)
			}
			if _, err := r.c.Enlist(context.Background(), id, txn.NewBranch("a", nil)); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(50 * time.Second)
		r.depose()
		r.lead()
		if _, err := r.c.Enlist(context.Background(), kept, txn.NewBranch("b", nil)); err != nil {
			t.Fatal(err)
		}
		res, err := r.c.Commit(context.Background(), kept, nil, WaitDelivery)
		r.mustDecide(res, err, txn.Commit)
		time.Sleep(15 * time.Second)
		if tx := r.stored(idle); tx.State != txn.Aborted {
			t.Errorf("the idle one is %s after its timeout", tx.State)
		}
	})
}
