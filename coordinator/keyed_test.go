package coordinator_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// Of all runs with one key, at most one commits, and a repeated request returns that run (R11). The
// simulators check the same with random schedules.

// A lock conflict is not a final outcome, so the request starts another run. It returns the run that
// committed, and so does every retry.
func TestKeyIsRerunAfterRetryableAborts(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Fakes["b"].Script(participanttest.Prepare, participanttest.AnyTx,
			participanttest.Answer{Vote: participants.Conflict("a row is locked")}, participanttest.Answer{Err: errors.New("cut")})
		first := r.MustRun(ct.KeyedTransfer("o1", "a", "b"), txn.Commit)
		if n := r.Fakes["b"].Count(participanttest.Prepare, participanttest.AnyTx); n != 3 {
			t.Errorf("%d runs, want 3", n)
		}
		if again := r.MustRun(ct.KeyedTransfer("o1", "a", "b"), txn.Commit); again.Transaction.ID != first.Transaction.ID {
			t.Errorf("the retry returned %s, want %s", again.Transaction.ID, first.Transaction.ID)
		}
		if _, err := r.Run(context.Background(), ct.KeyedTransfer("o1", "a")); !errors.Is(err, txn.ErrKeyReused) {
			t.Errorf("other content: %v", err)
		}
	})
}

// An aborted run stays unfinished while its participant is down, even across a failover. A retry must still
// find the later run that committed.
func TestUnfinishedAbortedRunDoesNotHideALaterCommit(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Fakes["b"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Vote: participants.Conflict("a row is locked")})
		r.Fakes["a"].Script(participanttest.Abort, participanttest.AnyTx, participanttest.Answer{Fate: participanttest.Dropped, Err: errors.New("cut"), Stay: true})
		first := r.MustRun(ct.KeyedTransfer("o1", "a", "b"), txn.Commit)
		time.Sleep(time.Minute) // its receipts are in the log
		r.Depose()
		r.Lead()
		if n := driven(r); n != 1 {
			t.Fatalf("%d transactions are driven, want the aborted run", n)
		}
		prepared := r.Fakes["a"].Count(participanttest.Prepare, participanttest.AnyTx)
		if again := r.MustRun(ct.KeyedTransfer("o1", "a", "b"), txn.Commit); again.Transaction.ID != first.Transaction.ID {
			t.Errorf("the retry returned %s, want %s", again.Transaction.ID, first.Transaction.ID)
		}
		if n := r.Fakes["a"].Count(participanttest.Prepare, participanttest.AnyTx); n != prepared {
			t.Errorf("%d prepares were sent for a key that has committed", n-prepared)
		}
		r.Fakes["a"].Unscript(participanttest.Abort, participanttest.AnyTx)
	})
}

// Concurrent and repeated requests with one key run once, and all return the same transaction and results.
func TestKeyRunsOnce(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Vote: yesWith(`{"id":17}`), Delay: time.Second})
		first, second := r.Submit(context.Background(), ct.KeyedTransfer("o1", "a", "b")), r.Submit(context.Background(), ct.KeyedTransfer("o1", "a", "b"))
		r.MustEnd(first, txn.Commit)
		r.MustEnd(second, txn.Commit)
		third := r.MustRun(ct.KeyedTransfer("o1", "a", "b"), txn.Commit)
		for _, other := range []coordinator.Result{second.Result, third} {
			if other.Transaction.ID != first.Result.Transaction.ID || string(other.Transaction.Result(1)) != `{"id":17}` {
				t.Errorf("answered with %s and %q, the first with %s", other.Transaction.ID, other.Transaction.Result(1), first.Result.Transaction.ID)
			}
		}
		if n := r.Fakes["a"].Count(participanttest.Commit, participanttest.AnyTx); n != 1 {
			t.Errorf("%d commits", n)
		}
	})
}

func yesWith(result string) participants.Vote {
	return participants.Vote{Kind: txn.VoteCommit, Result: result}
}

func TestTimeoutOfARerunNamesTheClientsTimeout(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Fakes["b"].Script(participanttest.Prepare, participanttest.AnyTx,
			participanttest.Answer{Vote: participants.Conflict("a row is locked"), Delay: 2 * time.Second}, participanttest.Answer{Delay: time.Minute})
		s := ct.KeyedTransfer("o1", "a", "b")
		s.Timeout = 5 * time.Second
		if why := r.MustRun(s, txn.Abort).Transaction.Reason.Detail; !strings.Contains(why, "its timeout of 5s;") {
			t.Errorf("the reason is %q", why)
		}
	})
}

// A no vote is final: a retry returns the same abort and runs nothing.
func TestKeyReplaysANoVote(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Vote: participants.No("account is empty")})
		refused := r.MustRun(ct.KeyedTransfer("o1", "a", "b"), txn.Abort)
		again := r.MustRun(ct.KeyedTransfer("o1", "a", "b"), txn.Abort)
		if again.Transaction.ID != refused.Transaction.ID || refused.Transaction.Reason.MayRetry() {
			t.Errorf("refused as %s (%s), then as %s", refused.Transaction.ID, refused.Transaction.Reason, again.Transaction.ID)
		}
	})
}

// A request's timeout covers all of its runs. The next request with the key starts another run.
func TestRerunsStopAtTheRequestTimeout(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Vote: participants.Conflict("row locked"), Stay: true})
		began := time.Now()
		if res := r.MustRun(ct.KeyedTransfer("o1", "a"), txn.Abort); !res.Transaction.Reason.MayRetry() {
			t.Errorf("the abort is not retryable: %s", res.Transaction.Reason)
		}
		if took := time.Since(began); took > ct.KeyedTransfer("", "a").Timeout {
			t.Errorf("answered after %s", took)
		}
		r.Fakes["a"].Unscript(participanttest.Prepare, participanttest.AnyTx)
		r.MustRun(ct.KeyedTransfer("o1", "a"), txn.Commit)
	})
}

// A canceled request returns immediately, whether it is in a run or in the backoff after one, and no further
// run starts.
func TestRerunsStopWhenTheClientCancels(t *testing.T) {
	ct.Run(t, coordinator.Config{BackoffBase: time.Second, BackoffCap: time.Second}, func(r *ct.Rig) {
		r.Fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Vote: participants.Conflict("row locked"), Stay: true})
		ctx, cancel := context.WithCancel(context.Background())
		w := r.Submit(ctx, ct.KeyedTransfer("o1", "a"))
		time.Sleep(3 * time.Second)
		cancel()
		if !w.Answered() || w.Err == nil && w.Result.Decision() != txn.Abort || w.Err != nil && !errors.Is(w.Err, coordinator.ErrOutcomeUnknown) {
			t.Errorf("answered %t, with %v and %v", w.Answered(), w.Result.Transaction, w.Err)
		}
		time.Sleep(100 * time.Millisecond) // the staging of the last run may still be replicating
		runs := r.Written("txn.Stage")
		time.Sleep(time.Minute)
		if n := r.Written("txn.Stage"); n != runs {
			t.Errorf("%d more runs", n-runs)
		}
	})
}

// An abort that reaches the log before its run leaves the key unused. It must not be reported as final,
// because a retry could still commit.
func TestAbortThatOvertakesItsRunIsNotFinal(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Log.Latency = time.Second
		overtaken := func(s coordinator.Submission) (coordinator.Result, error) {
			go r.Coordinator.Abort(context.Background(), txn.KeyedID(s.Owner, s.Key, r.Log.Now()), "", coordinator.WaitDelivery) // the run's result shows the effect
			synctest.Wait()
			return r.Run(context.Background(), s)
		}
		res, err := overtaken(ct.KeyedTransfer("o1", "a"))
		r.MustDecide(res, err, txn.Commit)

		shortTimeout := ct.KeyedTransfer("o2", "a")
		shortTimeout.Timeout = time.Second
		if res, err := overtaken(shortTimeout); !errors.Is(err, coordinator.ErrOutcomeUnknown) {
			t.Errorf("without time for another run: %v, %v", res.Transaction, err)
		}
		r.MustRun(ct.KeyedTransfer("o2", "a"), txn.Commit)
	})
}

// The new leader finds the run that the old leader staged, and the client's retry joins it.
func TestKeyedRetryJoinsItsRunAfterAFailover(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		held := make(chan struct{})
		r.Fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Hold: held})
		lost := r.Submit(context.Background(), ct.KeyedTransfer("o1", "a", "b"))
		time.Sleep(time.Second)
		r.Depose()
		if <-lost.Done; !errors.Is(lost.Err, coordinator.ErrOutcomeUnknown) {
			t.Fatalf("the deposed leader answered %v", lost.Err)
		}
		close(held)
		r.Lead()
		r.MustRun(ct.KeyedTransfer("o1", "a", "b"), txn.Commit)
		if n := r.Written("txn.Stage"); n != 1 {
			t.Errorf("%d runs", n)
		}
	})
}

// After a restore, an unknown key may have been used since the backup. Keyed requests fail until an operator
// confirms that clients no longer retry old keys.
func TestKeysAreLostWithARestore(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Log.Mu.Lock()
		r.Log.ClusterState.Restored = txn.Restored{Epoch: r.Epoch, Until: r.Log.ClusterState.Now}
		r.Log.Mu.Unlock()
		time.Sleep(time.Second)
		if _, err := r.Run(context.Background(), ct.KeyedTransfer("o1", "a")); !errors.Is(err, txn.ErrKeysLost) {
			t.Errorf("got %v", err)
		}
		r.MustRun(ct.Transfer(r.NewID(), "a"), txn.Commit)
		r.Log.Mu.Lock()
		r.Log.ClusterState.Restored.KeysAccepted = true
		r.Log.Mu.Unlock()
		r.MustRun(ct.KeyedTransfer("o1", "a"), txn.Commit)
	})
}

// About one pair of owners in a few thousand get identical txids for the same key. Each owner still gets its
// own run, even within the same millisecond.
func TestOwnersWithCollidingTxidsGetSeparateRuns(t *testing.T) {
	other := ct.Bob
	for n := 0; txn.KeyedID(ct.Ann, "o1", 0) != txn.KeyedID(other, "o1", 0); n++ {
		other = txn.OwnerOf(fmt.Sprint("client/bob", n))
	}
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		for range 2 {
			first, second := r.Submit(context.Background(), keyedTransferBy(ct.Ann, "o1", "a", "b")), r.Submit(context.Background(), keyedTransferBy(other, "o1", "a", "b"))
			r.MustEnd(first, txn.Commit)
			r.MustEnd(second, txn.Commit)
			if first.Result.Transaction.ID == second.Result.Transaction.ID {
				t.Fatalf("both calls returned %s", first.Result.Transaction.ID)
			}
		}
		if n := r.Fakes["a"].Count(participanttest.Prepare, participanttest.AnyTx); n != 2 {
			t.Errorf("%d runs, want 2", n)
		}
	})
}

// A service that is unaware of decree may identify the work to undo by its payload, which all runs share. A
// late undo would then reverse the run that committed. So no run starts until the previous one is undone,
// even after a failover.
func TestNoRunBeginsBeforeTheLastIsUndone(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Log.Mu.Lock()
		r.Log.Registrations["a"] = participants.Registration{Name: "a", Driver: "fake", Mode: txn.WithPayload, Revision: 1}
		r.Log.Mu.Unlock()
		r.Fakes["b"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Vote: participants.Conflict("a row is locked")})
		r.Fakes["a"].Script(participanttest.Abort, participanttest.AnyTx, participanttest.Answer{Fate: participanttest.Dropped, Err: errors.New("cut"), Stay: true})
		for range 2 {
			if res := r.MustRun(ct.KeyedTransfer("o1", "a", "b"), txn.Abort); !res.Transaction.Reason.MayRetry() {
				t.Errorf("the abort is not retryable: %s", res.Transaction.Reason)
			}
			r.Depose()
			r.Lead()
		}
		r.Fakes["a"].Unscript(participanttest.Abort, participanttest.AnyTx)
		longTimeout := ct.KeyedTransfer("o1", "a", "b")
		longTimeout.Timeout = time.Minute
		r.MustRun(longTimeout, txn.Commit)
		if n := r.Written("txn.Stage"); n != 2 {
			t.Errorf("%d runs, want 2", n)
		}
	})
}

// StopWaiting works on a Waiter that was used for a keyed request and is then reused for one with a txid.
func TestWaiterCanBeReusedAfterAKeyedRequest(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		w, answers := &coordinator.Waiter{}, make(ct.AnswerChan, 1)
		if err := r.Coordinator.SubmitAsync(ct.KeyedTransfer("o1", "a"), w, answers); err != nil {
			t.Fatal(err)
		}
		<-answers
		r.Fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Delay: time.Second})
		if err := r.Coordinator.SubmitAsync(ct.Transfer(r.NewID(), "a"), w, answers); err != nil {
			t.Fatal(err)
		}
		r.Coordinator.StopWaiting(w, context.Canceled)
		if a := <-answers; !errors.Is(a.Err, context.Canceled) {
			t.Errorf("the wait has ended with %v", a.Err)
		}
	})
}

func TestKeyReusedNamesTheFirstRequest(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		reuse := func() coordinator.KeyReusedError {
			t.Helper()
			var reused *coordinator.KeyReusedError
			if _, err := r.Run(context.Background(), ct.KeyedTransfer("o1", "b")); !errors.As(err, &reused) {
				t.Fatalf("got %v, want a KeyReusedError", err)
			}
			return *reused
		}
		held := make(chan struct{})
		r.Fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Hold: held})
		first := r.Submit(context.Background(), ct.KeyedTransfer("o1", "a"))
		synctest.Wait()
		running := reuse()
		close(held)
		r.MustEnd(first, txn.Commit)
		id := first.Result.Transaction.ID
		if want := (coordinator.KeyReusedError{TxID: id}); running != want {
			t.Errorf("while the run is in progress: got %+v, want %+v", running, want)
		}
		for range 2 { // before and after the transaction finishes
			if got, want := reuse(), (coordinator.KeyReusedError{id, txn.Commit}); got != want {
				t.Errorf("got %+v, want %+v", got, want)
			}
			time.Sleep(time.Minute)
		}
	})
}

func TestOnlyRepeatedRequestsAreReplayed(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		for _, s := range []coordinator.Submission{ct.KeyedTransfer("o1", "a"), ct.Transfer(r.NewID(), "a")} {
			r.Fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Vote: participants.Yes(), Delay: time.Second})
			first := r.Submit(context.Background(), s)
			synctest.Wait()
			joined := r.MustRun(s, txn.Commit)
			r.MustEnd(first, txn.Commit)
			time.Sleep(time.Minute)
			late := r.MustRun(s, txn.Commit)
			if first.Result.Replayed || !joined.Replayed || !late.Replayed {
				t.Errorf("key %q: Replayed is %t, %t, %t; want false, true, true", s.Key, first.Result.Replayed, joined.Replayed, late.Replayed)
			}
		}
		r.Fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Vote: participants.Conflict("a row is locked")})
		if r.MustRun(ct.KeyedTransfer("o2", "a"), txn.Commit).Replayed {
			t.Error("the second run of one request is marked as replayed")
		}
	})
}

// A participant that committed its part of an aborted run would be charged again by the next run.
func TestADamagedAbortIsNotRetried(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Fakes["b"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Vote: participants.Conflict("a row is locked")})
		r.Fakes["a"].Script(participanttest.Abort, participanttest.AnyTx, participanttest.Answer{Err: &participants.Heuristic{Receipt: txn.HeuristicCommit}})
		for range 2 {
			if got := r.MustRun(ct.KeyedTransfer("o1", "a", "b"), txn.Abort); got.Transaction.Damage() != txn.HeuristicCommit {
				t.Errorf("the response reports damage %s", got.Transaction.Damage())
			}
			time.Sleep(time.Minute)
		}
		if n := r.Fakes["b"].Count(participanttest.Prepare, participanttest.AnyTx); n != 1 {
			t.Errorf("%d runs, want 1", n)
		}
	})
}
