package coordinator

// These tests check that the term's counters stay within their limits and return to zero, and that nothing is
// retried in a busy loop, however a transaction or the term ends.

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// wantNoLeaks checks that the term holds no resources for finished transactions.
func (r *rig) wantNoLeaks() {
	r.t.Helper()
	synctest.Wait()
	r.wantNothingAdmitted()
	for _, leak := range r.c.Leaks() {
		r.t.Error(leak)
	}
}

// driven counts the transactions that the term drives.
func driven(r *rig) int {
	synctest.Wait()
	return r.c.Driven()
}

// The abort of an unknown txid is applied before its staging, and no prepare has been sent. The submission
// ends immediately and leaks no quota.
func TestTombstoneBeforeStagingEndsTheSubmission(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		r.fakes["a"].Mute(true)
		r.log.latency = time.Second
		id := r.id()
		aborted := make(chan struct{})
		go func() {
			defer close(aborted)
			if _, err := r.c.Abort(context.Background(), id, "", WaitDelivery); err != nil {
				t.Errorf("abort: %v", err)
			}
		}()
		synctest.Wait()
		w := r.submit(context.Background(), transfer(id, "a", "b"))
		time.Sleep(time.Minute)
		if !w.answered() {
			t.Fatal("the submission is not answered")
		}
		r.mustDecide(w.result, w.err, txn.Abort)
		if !w.result.Delivered {
			t.Error("a delivery is pending although nothing was prepared")
		}
		<-aborted
		r.wantCalls("a", id)
		r.wantNoLeaks()
	})
}

// The state machine rejects a Begin whose txid expired during replication. No branch has prepared, so there
// is nothing to abort.
func TestRejectedBeginProposesNoDecision(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		decides := 0
		r.log.injectFaults(func(c txn.Command) fault {
			if _, ok := c.(txn.Decide); ok {
				decides++
			}
			return fault{lost: true, err: txn.ErrExpired}
		})
		if _, err := r.c.Begin(context.Background(), r.id(), time.Minute); !errors.Is(err, txn.ErrExpired) {
			t.Fatalf("got %v", err)
		}
		time.Sleep(time.Minute)
		if decides != 0 {
			t.Errorf("%d decisions proposed", decides)
		}
		r.wantNoLeaks()
	})
}

// If the staging of a Begin is lost, the client's retry opens the transaction (R5).
func TestBeginCanBeRetriedAfterAnUnknownOutcome(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		id := r.id()
		injected := false
		r.log.injectFaults(func(c txn.Command) fault {
			if _, ok := c.(txn.Stage); ok && !injected {
				injected = true
				return fault{lost: true, err: ErrOutcomeUnknown}
			}
			return fault{}
		})
		if _, err := r.c.Begin(context.Background(), id, time.Minute); !errors.Is(err, ErrOutcomeUnknown) {
			t.Fatalf("got %v", err)
		}
		time.Sleep(time.Second)
		if tx, err := r.c.Begin(context.Background(), id, time.Minute); err != nil || tx.State != txn.Active {
			t.Errorf("second Begin: %v, %v", tx, err)
		}
	})
}

func TestRejectedDecisionIsRetriedWithBackoff(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		decides := 0
		r.log.injectFaults(func(c txn.Command) fault {
			if _, ok := c.(txn.Decide); ok {
				decides++
				return fault{lost: true, err: errors.New("refused")}
			}
			return fault{}
		})
		if _, err := r.run(context.Background(), transfer(r.id(), "a", "b")); !errors.Is(err, ErrOutcomeUnknown) {
			t.Fatalf("got %v", err)
		}
		time.Sleep(10 * time.Minute)
		synctest.Wait()
		if limit := 10 * 60; decides < 2 || decides > limit {
			t.Errorf("%d decisions proposed in ten minutes, want some and at most %d", decides, limit)
		}
		r.log.injectFaults(nil)
		time.Sleep(time.Minute)
		r.wantNoLeaks()
	})
}

// After an unknown outcome, a drive proposes nothing more, not even receipts that have arrived since. The
// transaction still finishes once a barrier passes (R5).
func TestStoppedTransactionLogsNoReceipts(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		id := r.id()
		release := make(chan struct{})
		r.fakes["b"].Script(participanttest.Commit, id, participanttest.Answer{Hold: release})
		acknowledgements := 0
		r.log.injectFaults(func(c txn.Command) fault {
			if _, ok := c.(txn.Acknowledge); !ok {
				return fault{}
			}
			acknowledgements++
			return fault{lost: true, err: ErrOutcomeUnknown}
		})
		r.log.barrier = func() error { return errors.New("no barrier yet") }
		s := transfer(id, "a", "b")
		s.Wait = WaitDecision
		r.mustRun(s, txn.Commit)

		r.log.mu.Lock()
		r.log.latency = 10 * time.Millisecond
		r.log.mu.Unlock()
		// The receipt from a is proposed alone after ReceiptDelay. The one from b arrives during its
		// replication.
		poll.Until(t, "the first receipt to leave the queue", func() bool {
			synctest.Wait()
			return r.c.QueuedReceipts() == 0
		})
		close(release)
		time.Sleep(time.Minute)
		synctest.Wait()
		if acknowledgements != 1 {
			t.Errorf("%d acknowledgements proposed, want only the first", acknowledgements)
		}
		r.log.injectFaults(nil)
		r.log.mu.Lock()
		r.log.barrier = nil
		r.log.mu.Unlock()
		time.Sleep(time.Minute)
		if tx := r.stored(id); tx.State != txn.Committed {
			t.Errorf("ended %s", tx.State)
		}
		r.wantNoLeaks()
	})
}

// The payload of an enlisted branch counts against the limit as soon as it is proposed (R14).
func TestEnlistedPayloadsAreBounded(t *testing.T) {
	run(t, Config{MaxUndecidedBytes: 1000}, func(r *rig) {
		one, two := r.id(), r.id()
		for _, id := range []txn.TxID{one, two} {
			if _, err := r.c.Begin(context.Background(), id, time.Minute); err != nil {
				t.Fatal(err)
			}
		}
		big := make([]byte, 600)
		r.log.latency = time.Second
		done := make(chan error, 1)
		go func() {
			_, err := r.c.Enlist(context.Background(), one, txn.NewBranch("a", big))
			done <- err
		}()
		synctest.Wait()
		var busy *BusyError
		if _, err := r.c.Enlist(context.Background(), two, txn.NewBranch("a", big)); !errors.As(err, &busy) {
			t.Errorf("while the other is being replicated: %v", err)
		}
		if err := <-done; err != nil {
			t.Fatal(err)
		}
		if _, err := r.c.Enlist(context.Background(), two, txn.NewBranch("a", big)); !errors.As(err, &busy) {
			t.Errorf("while the other is undecided: %v", err)
		}
		if _, err := r.c.Abort(context.Background(), one, "", WaitDelivery); err != nil {
			t.Fatal(err)
		}
		if _, err := r.c.Enlist(context.Background(), two, txn.NewBranch("a", big)); err != nil {
			t.Errorf("after the other has ended: %v", err)
		}
		time.Sleep(2 * time.Minute) // two times out
		r.wantNoLeaks()
	})
}

// If a staging is rejected as too large, the abort must omit the payloads, or it would be rejected too.
func TestRefusedStagingIsAbortedWithoutPayloads(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		id := r.id()
		r.log.injectFaults(func(c txn.Command) fault {
			switch c := c.(type) {
			case txn.Stage:
				return fault{lost: true, err: ErrTooLarge}
			case txn.Decide:
				if PayloadBytes(c.Branches) > 0 {
					t.Error("the abort carries payloads")
				}
			}
			return fault{}
		})
		if _, err := r.run(context.Background(), transfer(id, "a", "b")); !errors.Is(err, ErrTooLarge) {
			t.Fatalf("got %v", err)
		}
		time.Sleep(time.Minute)
		if tx := r.stored(id); tx == nil || tx.State != txn.Aborted {
			t.Errorf("the log has %+v", tx)
		}
		r.wantNoLeaks()
	})
}

// An Enlist call does not modify a term that has ended (R3).
func TestEnlistFailsAfterTheTermEnds(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		id := r.id()
		if _, err := r.c.Begin(context.Background(), id, time.Minute); err != nil {
			t.Fatal(err)
		}
		old := r.c.Term()
		enlist, err := old.EnlistIn(t.Context(), id)
		if err != nil {
			t.Fatal(err)
		}
		r.depose()
		queues := old.Queues()
		r.register("d", 1)
		if _, err := enlist(context.Background(), txn.NewBranch("d", nil)); !errors.Is(err, ErrNotLeader) {
			t.Errorf("enlist: %v", err)
		}
		if old.Queues() != queues {
			t.Error("the ended term has another queue")
		}
		r.log.mu.Lock()
		delete(r.log.participants, "d")
		r.log.mu.Unlock()
		r.lead()
	})
}

// A prepare may precede its staging only if the participant can list its prepared branches (R4). That is
// checked again when the prepare is sent, because the registration may have changed while it was queued.
func TestQueuedPrepareWaitsForStagingIfParticipantCannotRecover(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		// After a deadlock, the prepare at b waits for the vote of a.
		useHotRow(r.fakes, false)
		holdsA, holdsB := r.submitDeadlock()
		<-holdsA.done
		<-holdsB.done
		time.Sleep(10 * time.Millisecond)
		synctest.Wait()

		r.log.latency = time.Second
		id, release := r.id(), make(chan struct{})
		r.fakes["a"].Script(participanttest.Prepare, id, participanttest.Answer{Hold: release})
		submitted := r.submit(context.Background(), transfer(id, "a", "b"))
		synctest.Wait()
		r.wantCalls("a", id, participanttest.Prepare)
		r.fakes["b"].Mute(true) // it can no longer list its prepared branches
		close(release)
		synctest.Wait()
		if tx := r.stored(id); tx != nil {
			t.Fatal("staged already: this test proves nothing")
		}
		r.wantCalls("b", id)
		r.mustEnd(submitted, txn.Commit)
	})
}

// While the log is stalled, the commands left behind by canceled callers are bounded (R14).
func TestCommandsOfCanceledCallersAreBounded(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		r.log.latency = time.Hour
		canceled, cancel := context.WithCancel(context.Background())
		cancel()
		term := r.c.Term()
		id := r.id()
		for i := range MaxCallerCommands {
			if _, err := term.ProposeCommand(canceled, txn.Presume{ID: id}); !errors.Is(err, ErrOutcomeUnknown) {
				t.Fatalf("command %d: %v", i+1, err)
			}
		}
		var busy *BusyError
		if _, err := term.ProposeCommand(canceled, txn.Presume{ID: id}); !errors.As(err, &busy) {
			t.Errorf("past the bound: %v", err)
		}
		time.Sleep(3 * time.Hour)
		r.wantNoLeaks()
	})
}

// A call that starts after its term has ended would keep a resource open forever (R3).
func TestNoCallEntersATermThatHasEnded(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		time.Sleep(time.Second) // the first scan has opened the drivers
		old := r.c.Term()
		r.depose()
		if err := old.Enter(context.Background()); !errors.Is(err, ErrNotLeader) {
			t.Errorf("a call after the term: %v", err)
		}
		if err := old.CallDriver(context.Background(), "a"); !errors.Is(err, ErrHandleClosed) {
			t.Errorf("a call through the handle of an ended term: %v", err)
		}
		r.lead()
	})
}
