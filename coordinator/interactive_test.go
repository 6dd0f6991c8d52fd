package coordinator

// These tests cover interactive transactions, inquiries and aborts by clients (R6).

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// Repeating a step returns the same result, and the decision is final (R1, R11).
func TestInteractiveCallsAreIdempotent(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		id := r.id()
		tx, err := r.c.Begin(context.Background(), id, time.Minute)
		if err != nil || tx.State != txn.Active {
			t.Fatalf("begin: %v %v", tx, err)
		}
		if _, err := r.c.Begin(context.Background(), id, time.Minute); err != nil {
			t.Errorf("begin again: %v", err)
		}
		for range 2 {
			if tx, err = r.c.Enlist(context.Background(), id, txn.NewBranch("a", []byte("x"))); err != nil || tx.Branch("a") != 1 {
				t.Fatalf("enlist: %v %v", tx, err)
			}
		}
		if _, err = r.c.Enlist(context.Background(), id, txn.NewBranch("a", []byte("y"))); !errors.Is(err, txn.ErrDuplicateBranch) {
			t.Errorf("enlist other content: %v", err)
		}
		external := txn.NewBranch("b", nil)
		external.External = true
		if _, err = r.c.Enlist(context.Background(), id, external); err != nil {
			t.Fatal(err)
		}
		staged := r.branch(id, 2)
		staged.Epoch = r.epoch
		r.fakes["b"].Stage(staged)
		res, err := r.c.Commit(context.Background(), id, []txn.BranchVote{{Branch: 2, Vote: txn.VoteCommit}}, WaitDelivery)
		r.mustDecide(res, err, txn.Commit)
		r.wantCalls("a", id, participanttest.Prepare, participanttest.Commit)
		r.wantCalls("b", id, participanttest.Commit)

		res, err = r.c.Commit(context.Background(), id, nil, WaitDelivery)
		r.mustDecide(res, err, txn.Commit)
		if _, err = r.c.Enlist(context.Background(), id, txn.NewBranch("c", nil)); !errors.Is(err, txn.ErrSealed) {
			t.Errorf("enlist after commit: %v", err)
		}
		if _, err = r.c.Begin(context.Background(), id, time.Minute); !errors.Is(err, ErrCommitted) {
			t.Errorf("begin after commit: %v", err)
		}
		if _, err = r.c.Abort(context.Background(), id, "", WaitDelivery); !errors.Is(err, ErrCommitted) {
			t.Errorf("abort after commit: %v", err)
		}
	})
}

// Commit fails after an abort, whether the client or the timeout caused the abort (R1).
func TestInteractiveAbortIsFinal(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		empty := r.id()
		if _, err := r.c.Begin(context.Background(), empty, time.Minute); err != nil {
			t.Fatal(err)
		}
		if _, err := r.c.Commit(context.Background(), empty, nil, WaitDelivery); !errors.Is(err, txn.ErrEmpty) {
			t.Errorf("commit without branches: %v", err)
		}
		res, err := r.c.Abort(context.Background(), empty, "changed my mind", WaitDelivery)
		r.mustDecide(res, err, txn.Abort)
		if _, err := r.c.Commit(context.Background(), empty, nil, WaitDelivery); !errors.Is(err, ErrAborted) {
			t.Errorf("commit after abort: %v", err)
		}
		if _, err := r.c.Begin(context.Background(), empty, time.Minute); !errors.Is(err, ErrAborted) {
			t.Errorf("begin after abort: %v", err)
		}

		idle := r.id()
		if _, err := r.c.Begin(context.Background(), idle, time.Minute); err != nil {
			t.Fatal(err)
		}
		if _, err := r.c.Enlist(context.Background(), idle, txn.NewBranch("a", nil)); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * time.Minute)
		if tx := r.stored(idle); tx.State != txn.Aborted || tx.Reason.Code != txn.ReasonTimeout {
			t.Errorf("an idle transaction is %s, %s", tx.State, tx.Reason)
		}
		r.wantCalls("a", idle, participanttest.Abort)
		if _, err := r.c.Commit(context.Background(), r.id(), nil, WaitDelivery); !errors.Is(err, txn.ErrUnknown) {
			t.Errorf("commit of an unknown transaction: %v", err)
		}
	})
}

// An inquiry about an unknown txid first logs an abort, which a later submission receives (R6). An inquiry
// about a live transaction changes nothing.
func TestInquiryAbortsOnlyUnknownTransactions(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		id := r.id()
		res, err := r.c.Inquire(context.Background(), id)
		r.mustDecide(res, err, txn.Abort)
		if tx, ok := r.log.Transaction(id); !ok || tx.State != txn.Aborted {
			t.Error("answered abort without writing it")
		}
		r.mustRun(transfer(id, "a"), txn.Abort)
		r.wantCalls("a", id)

		live := r.id()
		release := make(chan struct{})
		r.fakes["a"].Script(participanttest.Prepare, live, participanttest.Answer{Hold: release})
		w := r.submit(context.Background(), transfer(live, "a"))
		synctest.Wait()
		res, err = r.c.Inquire(context.Background(), live)
		r.mustDecide(res, err, txn.Undecided)
		close(release)
		r.mustEnd(w, txn.Commit)
	})
}

// A client's abort that arrives before the submission leaves a tombstone. One that arrives while votes are
// outstanding aborts the live transaction (R1, R6).
func TestClientAbortsUnknownAndPreparingTransactions(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		first := r.id()
		res, err := r.c.Abort(context.Background(), first, "never mind", WaitDelivery)
		r.mustDecide(res, err, txn.Abort)
		r.mustRun(transfer(first, "a"), txn.Abort)

		second := r.id()
		r.fakes["a"].Script(participanttest.Prepare, second, participanttest.Answer{Hold: make(chan struct{})})
		w := r.submit(context.Background(), transfer(second, "a", "b"))
		synctest.Wait()
		res, err = r.c.Abort(context.Background(), second, "too slow", WaitDelivery)
		r.mustDecide(res, err, txn.Abort)
		r.mustEnd(w, txn.Abort)
	})
}

// An abort of an unknown txid that reaches the log just before the staging must still be delivered to the
// branches that have prepared (R4).
func TestAbortThatOvertakesStagingReachesTheBranches(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		id := r.id()
		r.log.latency = time.Second
		aborted := make(chan struct{})
		go func() {
			defer close(aborted)
			if _, err := r.c.Abort(context.Background(), id, "", WaitDelivery); err != nil {
				t.Errorf("abort: %v", err)
			}
		}()
		synctest.Wait()
		r.mustRun(transfer(id, "a", "b"), txn.Abort)
		<-aborted
		time.Sleep(time.Minute)
		for name, n := range map[string]int{"a": 1, "b": 2} {
			if s := r.fakes[name].State(r.branch(id, n)); s != participants.StatusAborted {
				t.Errorf("%s holds the branch as %s", name, s)
			}
		}
	})
}

// The reason that an application gives with its no vote becomes the reason of the abort.
func TestAbortReportsTheApplicationsReason(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		id := r.id()
		if _, err := r.c.Begin(context.Background(), id, time.Minute); err != nil {
			t.Fatal(err)
		}
		for _, name := range []string{"a", "b"} {
			b := txn.NewBranch(name, nil)
			b.External = name == "b"
			if _, err := r.c.Enlist(context.Background(), id, b); err != nil {
				t.Fatal(err)
			}
		}
		votes := []txn.BranchVote{{Branch: 2, Vote: txn.VoteAbort, Reason: "sold out", Retry: true}}
		res, err := r.c.Commit(context.Background(), id, votes, WaitDelivery)
		r.mustDecide(res, err, txn.Abort)
		if !votes[0].Retry {
			t.Error("the caller's votes were modified")
		}
		want := txn.Reason{Code: txn.ReasonVote, Branch: 2, Detail: "sold out", Retry: true}
		if res.Transaction.Reason != want || r.stored(id).Reason != want {
			t.Errorf("returned %s, stored %s", res.Transaction.Reason, r.stored(id).Reason)
		}
		if _, err := r.c.Commit(context.Background(), id, nil, WaitDelivery); err == nil || err.Error() != `the transaction is aborted: vote by "b": sold out` {
			t.Errorf("second Commit: %v", err)
		}
	})
}

func TestADeposedLeaderDoesNotDenyItsSuccessorsTransaction(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		r.log.mu.Lock()
		r.log.barrier = func() error { return ErrNotLeader }
		r.log.mu.Unlock()
		if _, err := r.c.Seal(context.Background(), txn.Prepare{ID: r.id()}, WaitDelivery); !errors.Is(err, ErrNotLeader) {
			t.Errorf("commit: %v", err)
		}
		if _, err := r.c.Enlist(context.Background(), r.id(), txn.NewBranch("a", nil)); !errors.Is(err, ErrNotLeader) {
			t.Errorf("enlist: %v", err)
		}
	})
}
