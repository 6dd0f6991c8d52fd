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
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// These tests cover interactive transactions, inquiries and aborts by clients (R6).

// Repeating a step returns the same result, and the decision is final (R1, R11).
func TestInteractiveCallsAreIdempotent(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		id := r.NewID()
		tx, err := r.Coordinator.Begin(context.Background(), id, time.Minute)
		if err != nil || tx.State != txn.Active {
			t.Fatalf("begin: %v %v", tx, err)
		}
		if _, err := r.Coordinator.Begin(context.Background(), id, time.Minute); err != nil {
			t.Errorf("begin again: %v", err)
		}
		for range 2 {
			if tx, err = r.Coordinator.Enlist(context.Background(), id, txn.NewBranch("a", []byte("x"))); err != nil || tx.Branch("a") != 1 {
				t.Fatalf("enlist: %v %v", tx, err)
			}
		}
		if _, err = r.Coordinator.Enlist(context.Background(), id, txn.NewBranch("a", []byte("y"))); !errors.Is(err, txn.ErrDuplicateBranch) {
			t.Errorf("enlist other content: %v", err)
		}
		external := txn.NewBranch("b", nil)
		external.External = true
		if _, err = r.Coordinator.Enlist(context.Background(), id, external); err != nil {
			t.Fatal(err)
		}
		staged := r.Branch(id, 2)
		staged.Epoch = r.Epoch
		r.Fakes["b"].Stage(staged)
		res, err := r.Coordinator.Commit(context.Background(), id, []txn.BranchVote{{Branch: 2, Vote: txn.VoteCommit}}, coordinator.WaitDelivery)
		r.MustDecide(res, err, txn.Commit)
		r.WantCalls("a", id, participanttest.Prepare, participanttest.Commit)
		r.WantCalls("b", id, participanttest.Commit)

		res, err = r.Coordinator.Commit(context.Background(), id, nil, coordinator.WaitDelivery)
		r.MustDecide(res, err, txn.Commit)
		if _, err = r.Coordinator.Enlist(context.Background(), id, txn.NewBranch("c", nil)); !errors.Is(err, txn.ErrSealed) {
			t.Errorf("enlist after commit: %v", err)
		}
		if _, err = r.Coordinator.Begin(context.Background(), id, time.Minute); !errors.Is(err, coordinator.ErrCommitted) {
			t.Errorf("begin after commit: %v", err)
		}
		if _, err = r.Coordinator.Abort(context.Background(), id, "", coordinator.WaitDelivery); !errors.Is(err, coordinator.ErrCommitted) {
			t.Errorf("abort after commit: %v", err)
		}
	})
}

// Commit fails after an abort, whether the client or the timeout caused the abort (R1).
func TestInteractiveAbortIsFinal(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		empty := r.NewID()
		if _, err := r.Coordinator.Begin(context.Background(), empty, time.Minute); err != nil {
			t.Fatal(err)
		}
		if _, err := r.Coordinator.Commit(context.Background(), empty, nil, coordinator.WaitDelivery); !errors.Is(err, txn.ErrEmpty) {
			t.Errorf("commit without branches: %v", err)
		}
		res, err := r.Coordinator.Abort(context.Background(), empty, "changed my mind", coordinator.WaitDelivery)
		r.MustDecide(res, err, txn.Abort)
		if _, err := r.Coordinator.Commit(context.Background(), empty, nil, coordinator.WaitDelivery); !errors.Is(err, coordinator.ErrAborted) {
			t.Errorf("commit after abort: %v", err)
		}
		if _, err := r.Coordinator.Begin(context.Background(), empty, time.Minute); !errors.Is(err, coordinator.ErrAborted) {
			t.Errorf("begin after abort: %v", err)
		}

		idle := r.NewID()
		if _, err := r.Coordinator.Begin(context.Background(), idle, time.Minute); err != nil {
			t.Fatal(err)
		}
		if _, err := r.Coordinator.Enlist(context.Background(), idle, txn.NewBranch("a", nil)); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * time.Minute)
		if tx := r.Stored(idle); tx.State != txn.Aborted || tx.Reason.Code != txn.ReasonTimeout {
			t.Errorf("an idle transaction is %s, %s", tx.State, tx.Reason)
		}
		r.WantCalls("a", idle, participanttest.Abort)
		if _, err := r.Coordinator.Commit(context.Background(), r.NewID(), nil, coordinator.WaitDelivery); !errors.Is(err, txn.ErrUnknown) {
			t.Errorf("commit of an unknown transaction: %v", err)
		}
	})
}

// An inquiry about an unknown txid first logs an abort, which a later submission receives (R6). An inquiry
// about a live transaction changes nothing.
func TestInquiryAbortsOnlyUnknownTransactions(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		id := r.NewID()
		res, err := r.Coordinator.Inquire(context.Background(), id)
		r.MustDecide(res, err, txn.Abort)
		if tx, ok := r.Log.Transaction(id); !ok || tx.State != txn.Aborted {
			t.Error("answered abort without writing it")
		}
		r.MustRun(ct.Transfer(id, "a"), txn.Abort)
		r.WantCalls("a", id)

		live := r.NewID()
		release := make(chan struct{})
		r.Fakes["a"].Script(participanttest.Prepare, live, participanttest.Answer{Hold: release})
		w := r.Submit(context.Background(), ct.Transfer(live, "a"))
		synctest.Wait()
		res, err = r.Coordinator.Inquire(context.Background(), live)
		r.MustDecide(res, err, txn.Undecided)
		close(release)
		r.MustEnd(w, txn.Commit)
	})
}

// A client's abort that arrives before the submission leaves a tombstone. One that arrives while votes are
// outstanding aborts the live transaction (R1, R6).
func TestClientAbortsUnknownAndPreparingTransactions(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		first := r.NewID()
		res, err := r.Coordinator.Abort(context.Background(), first, "never mind", coordinator.WaitDelivery)
		r.MustDecide(res, err, txn.Abort)
		r.MustRun(ct.Transfer(first, "a"), txn.Abort)

		second := r.NewID()
		r.Fakes["a"].Script(participanttest.Prepare, second, participanttest.Answer{Hold: make(chan struct{})})
		w := r.Submit(context.Background(), ct.Transfer(second, "a", "b"))
		synctest.Wait()
		res, err = r.Coordinator.Abort(context.Background(), second, "too slow", coordinator.WaitDelivery)
		r.MustDecide(res, err, txn.Abort)
		r.MustEnd(w, txn.Abort)
	})
}

// An abort of an unknown txid that reaches the log just before the staging must still be delivered to the
// branches that have prepared (R4).
func TestAbortThatOvertakesStagingReachesTheBranches(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		id := r.NewID()
		r.Log.Latency = time.Second
		aborted := make(chan struct{})
		go func() {
			defer close(aborted)
			if _, err := r.Coordinator.Abort(context.Background(), id, "", coordinator.WaitDelivery); err != nil {
				t.Errorf("abort: %v", err)
			}
		}()
		synctest.Wait()
		r.MustRun(ct.Transfer(id, "a", "b"), txn.Abort)
		<-aborted
		time.Sleep(time.Minute)
		for name, n := range map[string]int{"a": 1, "b": 2} {
			if s := r.Fakes[name].State(r.Branch(id, n)); s != participants.StatusAborted {
				t.Errorf("%s holds the branch as %s", name, s)
			}
		}
	})
}

// The reason that an application gives with its no vote becomes the reason of the abort.
func TestAbortReportsTheApplicationsReason(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		id := r.NewID()
		if _, err := r.Coordinator.Begin(context.Background(), id, time.Minute); err != nil {
			t.Fatal(err)
		}
		for _, name := range []string{"a", "b"} {
			b := txn.NewBranch(name, nil)
			b.External = name == "b"
			if _, err := r.Coordinator.Enlist(context.Background(), id, b); err != nil {
				t.Fatal(err)
			}
		}
		votes := []txn.BranchVote{{Branch: 2, Vote: txn.VoteAbort, Reason: "sold out", Retry: true}}
		res, err := r.Coordinator.Commit(context.Background(), id, votes, coordinator.WaitDelivery)
		r.MustDecide(res, err, txn.Abort)
		if !votes[0].Retry {
			t.Error("the caller's votes were modified")
		}
		want := txn.Reason{Code: txn.ReasonVote, Branch: 2, Detail: "sold out", Retry: true}
		if res.Transaction.Reason != want || r.Stored(id).Reason != want {
			t.Errorf("returned %s, stored %s", res.Transaction.Reason, r.Stored(id).Reason)
		}
		if _, err := r.Coordinator.Commit(context.Background(), id, nil, coordinator.WaitDelivery); err == nil || err.Error() != `the transaction is aborted: vote by "b": sold out` {
			t.Errorf("second Commit: %v", err)
		}
	})
}

func TestADeposedLeaderDoesNotDenyItsSuccessorsTransaction(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Log.Mu.Lock()
		r.Log.OnBarrier = func() error { return coordinator.ErrNotLeader }
		r.Log.Mu.Unlock()
		if _, err := r.Coordinator.Seal(context.Background(), txn.Prepare{ID: r.NewID()}, coordinator.WaitDelivery); !errors.Is(err, coordinator.ErrNotLeader) {
			t.Errorf("commit: %v", err)
		}
		if _, err := r.Coordinator.Enlist(context.Background(), r.NewID(), txn.NewBranch("a", nil)); !errors.Is(err, coordinator.ErrNotLeader) {
			t.Errorf("enlist: %v", err)
		}
	})
}

func TestEnlistReportsAnAbortAtEveryStage(t *testing.T) {
	ct.RunWithDatabases(t, func(r *ct.Rig) {
		for _, late := range []time.Duration{r.Log.Latency / 2, 3 * r.Log.Latency / 2, time.Minute} {
			for _, enlist := range []func(context.Context, txn.TxID, txn.Branch) (*txn.Transaction, error){r.Coordinator.Enlist, r.Coordinator.EnlistPrepared} {
				o := r.PreparedBlock()
				if err := r.Coordinator.Start(context.Background(), o); err != nil {
					t.Fatal(err)
				}
				time.Sleep(o.Timeout + late)
				if _, err := enlist(context.Background(), o.ID, txn.NewBranch("c", nil)); !errors.Is(err, coordinator.ErrAborted) {
					t.Errorf("%s after the timeout: %v", late, err)
				}
			}
		}
	})
}
