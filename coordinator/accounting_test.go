package coordinator_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// These tests check that the term's counters stay within their limits and return to zero, and that nothing is
// retried in a busy loop, however a transaction or the term ends.

// wantNoLeaks checks that the term holds no resources for finished transactions.
func wantNoLeaks(r *ct.Rig) {
	r.T.Helper()
	synctest.Wait()
	wantNothingAdmitted(r)
	for _, leak := range r.Coordinator.Leaks() {
		r.T.Error(leak)
	}
}

// driven counts the transactions that the term drives.
func driven(r *ct.Rig) int {
	synctest.Wait()
	return r.Coordinator.Driven()
}

// The abort of an unknown txid is applied before its staging, and no prepare has been sent. The submission
// ends immediately and leaks no quota.
func TestTombstoneBeforeStagingEndsTheSubmission(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Fakes["a"].Mute(true)
		r.Log.Latency = time.Second
		id := r.NewID()
		aborted := make(chan struct{})
		go func() {
			defer close(aborted)
			if _, err := r.Coordinator.Abort(context.Background(), id, "", coordinator.WaitDelivery); err != nil {
				t.Errorf("abort: %v", err)
			}
		}()
		synctest.Wait()
		w := r.Submit(context.Background(), ct.Transfer(id, "a", "b"))
		time.Sleep(time.Minute)
		if !w.Answered() {
			t.Fatal("the submission is not answered")
		}
		r.MustDecide(w.Result, w.Err, txn.Abort)
		if !w.Result.Delivered {
			t.Error("a delivery is pending although nothing was prepared")
		}
		<-aborted
		r.WantCalls("a", id)
		wantNoLeaks(r)
	})
}

// The state machine rejects a Begin whose txid expired during replication. No branch has prepared, so there
// is nothing to abort.
func TestRejectedBeginProposesNoDecision(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		decides := 0
		r.Log.InjectFaults(func(c txn.Command) ct.Fault {
			if _, ok := c.(txn.Decide); ok {
				decides++
			}
			return ct.Fault{Lost: true, Err: txn.ErrExpired}
		})
		if _, err := r.Coordinator.Begin(context.Background(), r.NewID(), time.Minute); !errors.Is(err, txn.ErrExpired) {
			t.Fatalf("got %v", err)
		}
		time.Sleep(time.Minute)
		if decides != 0 {
			t.Errorf("%d decisions proposed", decides)
		}
		wantNoLeaks(r)
	})
}

// If the staging of a Begin is lost, the client's retry opens the transaction (R5).
func TestBeginCanBeRetriedAfterAnUnknownOutcome(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		id := r.NewID()
		injected := false
		r.Log.InjectFaults(func(c txn.Command) ct.Fault {
			if _, ok := c.(txn.Stage); ok && !injected {
				injected = true
				return ct.Fault{Lost: true, Err: coordinator.ErrOutcomeUnknown}
			}
			return ct.Fault{}
		})
		if _, err := r.Coordinator.Begin(context.Background(), id, time.Minute); !errors.Is(err, coordinator.ErrOutcomeUnknown) {
			t.Fatalf("got %v", err)
		}
		time.Sleep(time.Second)
		if tx, err := r.Coordinator.Begin(context.Background(), id, time.Minute); err != nil || tx.State != txn.Active {
			t.Errorf("second Begin: %v, %v", tx, err)
		}
	})
}

func TestRejectedDecisionIsRetriedWithBackoff(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		decides := 0
		r.Log.InjectFaults(func(c txn.Command) ct.Fault {
			if _, ok := c.(txn.Decide); ok {
				decides++
				return ct.Fault{Lost: true, Err: errors.New("refused")}
			}
			return ct.Fault{}
		})
		if _, err := r.Run(context.Background(), ct.Transfer(r.NewID(), "a", "b")); !errors.Is(err, coordinator.ErrOutcomeUnknown) {
			t.Fatalf("got %v", err)
		}
		time.Sleep(10 * time.Minute)
		synctest.Wait()
		if limit := 10 * 60; decides < 2 || decides > limit {
			t.Errorf("%d decisions proposed in ten minutes, want some and at most %d", decides, limit)
		}
		r.Log.InjectFaults(nil)
		time.Sleep(time.Minute)
		wantNoLeaks(r)
	})
}

// After an unknown outcome, a drive proposes nothing more, not even receipts that have arrived since. The
// transaction still finishes once a barrier passes (R5).
func TestStoppedTransactionLogsNoReceipts(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		id := r.NewID()
		release := make(chan struct{})
		r.Fakes["b"].Script(participanttest.Commit, id, participanttest.Answer{Hold: release})
		acknowledgements := 0
		r.Log.InjectFaults(func(c txn.Command) ct.Fault {
			if _, ok := c.(txn.Acknowledge); !ok {
				return ct.Fault{}
			}
			acknowledgements++
			return ct.Fault{Lost: true, Err: coordinator.ErrOutcomeUnknown}
		})
		r.Log.OnBarrier = func() error { return errors.New("no barrier yet") }
		s := ct.Transfer(id, "a", "b")
		s.Wait = coordinator.WaitDecision
		r.MustRun(s, txn.Commit)

		r.Log.Mu.Lock()
		r.Log.Latency = 10 * time.Millisecond
		r.Log.Mu.Unlock()
		// The receipt from a is proposed alone after ReceiptDelay. The one from b arrives during its
		// replication.
		poll.Until(t, "the first receipt to leave the queue", func() bool {
			synctest.Wait()
			return r.Coordinator.QueuedReceipts() == 0
		})
		close(release)
		time.Sleep(time.Minute)
		synctest.Wait()
		if acknowledgements != 1 {
			t.Errorf("%d acknowledgements proposed, want only the first", acknowledgements)
		}
		r.Log.InjectFaults(nil)
		r.Log.Mu.Lock()
		r.Log.OnBarrier = nil
		r.Log.Mu.Unlock()
		time.Sleep(time.Minute)
		if tx := r.Stored(id); tx.State != txn.Committed {
			t.Errorf("ended %s", tx.State)
		}
		wantNoLeaks(r)
	})
}

// The payload of an enlisted branch counts against the limit as soon as it is proposed (R14).
func TestEnlistedPayloadsAreBounded(t *testing.T) {
	ct.Run(t, coordinator.Config{MaxUndecidedBytes: 1000}, func(r *ct.Rig) {
		one, two := r.NewID(), r.NewID()
		for _, id := range []txn.TxID{one, two} {
			if _, err := r.Coordinator.Begin(context.Background(), id, time.Minute); err != nil {
				t.Fatal(err)
			}
		}
		big := make([]byte, 600)
		r.Log.Latency = time.Second
		done := make(chan error, 1)
		go func() {
			_, err := r.Coordinator.Enlist(context.Background(), one, txn.NewBranch("a", big))
			done <- err
		}()
		synctest.Wait()
		var busy *coordinator.BusyError
		if _, err := r.Coordinator.Enlist(context.Background(), two, txn.NewBranch("a", big)); !errors.As(err, &busy) {
			t.Errorf("while the other is being replicated: %v", err)
		}
		if err := <-done; err != nil {
			t.Fatal(err)
		}
		if _, err := r.Coordinator.Enlist(context.Background(), two, txn.NewBranch("a", big)); !errors.As(err, &busy) {
			t.Errorf("while the other is undecided: %v", err)
		}
		if _, err := r.Coordinator.Abort(context.Background(), one, "", coordinator.WaitDelivery); err != nil {
			t.Fatal(err)
		}
		if _, err := r.Coordinator.Enlist(context.Background(), two, txn.NewBranch("a", big)); err != nil {
			t.Errorf("after the other has ended: %v", err)
		}
		time.Sleep(2 * time.Minute) // two times out
		wantNoLeaks(r)
	})
}

// If a staging is rejected as too large, the abort must omit the payloads, or it would be rejected too.
func TestRefusedStagingIsAbortedWithoutPayloads(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		id := r.NewID()
		r.Log.InjectFaults(func(c txn.Command) ct.Fault {
			switch c := c.(type) {
			case txn.Stage:
				return ct.Fault{Lost: true, Err: coordinator.ErrTooLarge}
			case txn.Decide:
				if coordinator.PayloadBytes(c.Branches) > 0 {
					t.Error("the abort carries payloads")
				}
			}
			return ct.Fault{}
		})
		if _, err := r.Run(context.Background(), ct.Transfer(id, "a", "b")); !errors.Is(err, coordinator.ErrTooLarge) {
			t.Fatalf("got %v", err)
		}
		time.Sleep(time.Minute)
		if tx := r.Stored(id); tx == nil || tx.State != txn.Aborted {
			t.Errorf("the log has %+v", tx)
		}
		wantNoLeaks(r)
	})
}

// An Enlist call does not modify a term that has ended (R3).
func TestEnlistFailsAfterTheTermEnds(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		id := r.NewID()
		if _, err := r.Coordinator.Begin(context.Background(), id, time.Minute); err != nil {
			t.Fatal(err)
		}
		old := r.Coordinator.Term()
		enlist, err := old.EnlistIn(t.Context(), id)
		if err != nil {
			t.Fatal(err)
		}
		r.Depose()
		queues := old.Queues()
		r.Register("d", 1)
		if _, err := enlist(context.Background(), txn.NewBranch("d", nil)); !errors.Is(err, coordinator.ErrNotLeader) {
			t.Errorf("enlist: %v", err)
		}
		if old.Queues() != queues {
			t.Error("the ended term has another queue")
		}
		r.Log.Mu.Lock()
		delete(r.Log.Registrations, "d")
		r.Log.Mu.Unlock()
		r.Lead()
	})
}

// A prepare may precede its staging only if the participant can list its prepared branches (R4). That is
// checked again when the prepare is sent, because the registration may have changed while it was queued.
func TestQueuedPrepareWaitsForStagingIfParticipantCannotRecover(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		// After a deadlock, the prepare at b waits for the vote of a.
		useHotRow(r.Fakes, false)
		holdsA, holdsB := submitDeadlock(r)
		<-holdsA.Done
		<-holdsB.Done
		time.Sleep(10 * time.Millisecond)
		synctest.Wait()

		r.Log.Latency = time.Second
		id, release := r.NewID(), make(chan struct{})
		r.Fakes["a"].Script(participanttest.Prepare, id, participanttest.Answer{Hold: release})
		submitted := r.Submit(context.Background(), ct.Transfer(id, "a", "b"))
		synctest.Wait()
		r.WantCalls("a", id, participanttest.Prepare)
		r.Fakes["b"].Mute(true) // it can no longer list its prepared branches
		close(release)
		synctest.Wait()
		if tx := r.Stored(id); tx != nil {
			t.Fatal("staged already: this test proves nothing")
		}
		r.WantCalls("b", id)
		r.MustEnd(submitted, txn.Commit)
	})
}

// While the log is stalled, the commands left behind by canceled callers are bounded (R14).
func TestCommandsOfCanceledCallersAreBounded(t *testing.T) {
	tier.From(t, tier.CI)
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Log.Latency = time.Hour
		canceled, cancel := context.WithCancel(context.Background())
		cancel()
		term := r.Coordinator.Term()
		id := r.NewID()
		for i := range coordinator.MaxCallerCommands {
			if _, err := term.ProposeCommand(canceled, txn.Presume{ID: id}); !errors.Is(err, coordinator.ErrOutcomeUnknown) {
				t.Fatalf("command %d: %v", i+1, err)
			}
		}
		var busy *coordinator.BusyError
		if _, err := term.ProposeCommand(canceled, txn.Presume{ID: id}); !errors.As(err, &busy) {
			t.Errorf("past the bound: %v", err)
		}
		time.Sleep(3 * time.Hour)
		wantNoLeaks(r)
	})
}
