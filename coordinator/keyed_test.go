package coordinator

// Of all runs with one key, at most one commits, and a repeated request returns that run (R11). The
// simulators check the same with random schedules.

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// keyedTransfer is a submission with a key.
func keyedTransfer(key string, names ...string) Submission {
	s := transfer(txn.TxID{}, names...)
	s.Key = key
	return s
}

// A lock conflict is not a final outcome, so the request starts another run. It returns the run that
// committed, and so does every retry.
func TestKeyIsRerunAfterRetryableAborts(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		r.fakes["b"].Script(participanttest.Prepare, participanttest.AnyTx,
			participanttest.Answer{Vote: participants.Conflict("a row is locked")}, participanttest.Answer{Err: errors.New("cut")})
		first := r.mustRun(keyedTransfer("o1", "a", "b"), txn.Commit)
		if n := r.fakes["b"].Count(participanttest.Prepare, participanttest.AnyTx); n != 3 {
			t.Errorf("%d runs, want 3", n)
		}
		if again := r.mustRun(keyedTransfer("o1", "a", "b"), txn.Commit); again.Transaction.ID != first.Transaction.ID {
			t.Errorf("the retry returned %s, want %s", again.Transaction.ID, first.Transaction.ID)
		}
		if _, err := r.run(context.Background(), keyedTransfer("o1", "a")); !errors.Is(err, txn.ErrKeyReused) {
			t.Errorf("other content: %v", err)
		}
	})
}

// An aborted run stays unfinished while its participant is down, even across a failover. A retry must still
// find the later run that committed.
func TestUnfinishedAbortedRunDoesNotHideALaterCommit(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		r.fakes["b"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Vote: participants.Conflict("a row is locked")})
		r.fakes["a"].Script(participanttest.Abort, participanttest.AnyTx, participanttest.Answer{Fate: participanttest.Dropped, Err: errors.New("cut"), Stay: true})
		first := r.mustRun(keyedTransfer("o1", "a", "b"), txn.Commit)
		time.Sleep(time.Minute) // its receipts are in the log
		r.depose()
		r.lead()
		if n := driven(r); n != 1 {
			t.Fatalf("%d transactions are driven, want the aborted run", n)
		}
		prepared := r.fakes["a"].Count(participanttest.Prepare, participanttest.AnyTx)
		if again := r.mustRun(keyedTransfer("o1", "a", "b"), txn.Commit); again.Transaction.ID != first.Transaction.ID {
			t.Errorf("the retry returned %s, want %s", again.Transaction.ID, first.Transaction.ID)
		}
		if n := r.fakes["a"].Count(participanttest.Prepare, participanttest.AnyTx); n != prepared {
			t.Errorf("%d prepares were sent for a key that has committed", n-prepared)
		}
		r.fakes["a"].Unscript(participanttest.Abort, participanttest.AnyTx)
	})
}

// Concurrent and repeated requests with one key run once, and all return the same transaction and results.
func TestKeyRunsOnce(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		r.fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Vote: yesWith(`{"id":17}`), Delay: time.Second})
		first, second := r.submit(context.Background(), keyedTransfer("o1", "a", "b")), r.submit(context.Background(), keyedTransfer("o1", "a", "b"))
		r.mustEnd(first, txn.Commit)
		r.mustEnd(second, txn.Commit)
		third := r.mustRun(keyedTransfer("o1", "a", "b"), txn.Commit)
		for _, other := range []Result{second.result, third} {
			if other.Transaction.ID != first.result.Transaction.ID || string(other.Transaction.Result(1)) != `{"id":17}` {
				t.Errorf("answered with %s and %q, the first with %s", other.Transaction.ID, other.Transaction.Result(1), first.result.Transaction.ID)
			}
		}
		if n := r.fakes["a"].Count(participanttest.Commit, participanttest.AnyTx); n != 1 {
			t.Errorf("%d commits", n)
		}
	})
}

func yesWith(result string) participants.Vote {
	return participants.Vote{Kind: txn.VoteCommit, Result: result}
}

// A no vote is final: a retry returns the same abort and runs nothing.
func TestKeyReplaysANoVote(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		r.fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Vote: participants.No("account is empty")})
		refused := r.mustRun(keyedTransfer("o1", "a", "b"), txn.Abort)
		again := r.mustRun(keyedTransfer("o1", "a", "b"), txn.Abort)
		if again.Transaction.ID != refused.Transaction.ID || refused.Transaction.Reason.MayRetry() {
			t.Errorf("refused as %s (%s), then as %s", refused.Transaction.ID, refused.Transaction.Reason, again.Transaction.ID)
		}
	})
}

// A request's timeout covers all of its runs. The next request with the key starts another run.
func TestRerunsStopAtTheRequestTimeout(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		r.fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Vote: participants.Conflict("row locked"), Stay: true})
		began := time.Now()
		if res := r.mustRun(keyedTransfer("o1", "a"), txn.Abort); !res.Transaction.Reason.MayRetry() {
			t.Errorf("the abort is not retryable: %s", res.Transaction.Reason)
		}
		if took := time.Since(began); took > keyedTransfer("", "a").Timeout {
			t.Errorf("answered after %s", took)
		}
		r.fakes["a"].Unscript(participanttest.Prepare, participanttest.AnyTx)
		r.mustRun(keyedTransfer("o1", "a"), txn.Commit)
	})
}

// A canceled request returns immediately, whether it is in a run or in the backoff after one, and no further
// run starts.
func TestRerunsStopWhenTheClientCancels(t *testing.T) {
	run(t, Config{BackoffBase: time.Second, BackoffCap: time.Second}, func(r *rig) {
		r.fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Vote: participants.Conflict("row locked"), Stay: true})
		ctx, cancel := context.WithCancel(context.Background())
		w := r.submit(ctx, keyedTransfer("o1", "a"))
		time.Sleep(3 * time.Second)
		cancel()
		if !w.answered() || w.err == nil && w.result.Decision() != txn.Abort || w.err != nil && !errors.Is(w.err, ErrOutcomeUnknown) {
			t.Errorf("answered %t, with %v and %v", w.answered(), w.result.Transaction, w.err)
		}
		time.Sleep(100 * time.Millisecond) // the staging of the last run may still be replicating
		runs := r.written("txn.Stage")
		time.Sleep(time.Minute)
		if n := r.written("txn.Stage"); n != runs {
			t.Errorf("%d more runs", n-runs)
		}
	})
}

// An abort that reaches the log before its run leaves the key unused. It must not be reported as final,
// because a retry could still commit.
func TestAbortThatOvertakesItsRunIsNotFinal(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		r.log.latency = time.Second
		overtaken := func(s Submission) (Result, error) {
			go r.c.Abort(context.Background(), txn.KeyedID(s.Owner, s.Key, r.log.Now()), "", WaitDelivery) // the run's result shows the effect
			synctest.Wait()
			return r.run(context.Background(), s)
		}
		res, err := overtaken(keyedTransfer("o1", "a"))
		r.mustDecide(res, err, txn.Commit)

		shortTimeout := keyedTransfer("o2", "a")
		shortTimeout.Timeout = time.Second
		if res, err := overtaken(shortTimeout); !errors.Is(err, ErrOutcomeUnknown) {
			t.Errorf("without time for another run: %v, %v", res.Transaction, err)
		}
		r.mustRun(keyedTransfer("o2", "a"), txn.Commit)
	})
}

// The new leader finds the run that the old leader staged, and the client's retry joins it.
func TestKeyedRetryJoinsItsRunAfterAFailover(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		held := make(chan struct{})
		r.fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Hold: held})
		lost := r.submit(context.Background(), keyedTransfer("o1", "a", "b"))
		time.Sleep(time.Second)
		r.depose()
		if <-lost.done; !errors.Is(lost.err, ErrOutcomeUnknown) {
			t.Fatalf("the deposed leader answered %v", lost.err)
		}
		close(held)
		r.lead()
		r.mustRun(keyedTransfer("o1", "a", "b"), txn.Commit)
		if n := r.written("txn.Stage"); n != 1 {
			t.Errorf("%d runs", n)
		}
	})
}

// After a restore, an unknown key may have been used since the backup. Keyed requests fail until an operator
// confirms that clients no longer retry old keys.
func TestKeysAreLostWithARestore(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		r.log.mu.Lock()
		r.log.cluster.Restored = txn.Restored{Epoch: r.epoch, Until: r.log.cluster.Now}
		r.log.mu.Unlock()
		time.Sleep(time.Second)
		if _, err := r.run(context.Background(), keyedTransfer("o1", "a")); !errors.Is(err, txn.ErrKeysLost) {
			t.Errorf("got %v", err)
		}
		r.mustRun(transfer(r.id(), "a"), txn.Commit)
		r.log.mu.Lock()
		r.log.cluster.Restored.KeysAccepted = true
		r.log.mu.Unlock()
		r.mustRun(keyedTransfer("o1", "a"), txn.Commit)
	})
}

// About one pair of owners in a few thousand get identical txids for the same key. Each owner still gets its
// own run, even within the same millisecond.
func TestOwnersWithCollidingTxidsGetSeparateRuns(t *testing.T) {
	other := bob
	for n := 0; txn.KeyedID(ann, "o1", 0) != txn.KeyedID(other, "o1", 0); n++ {
		other = txn.OwnerOf(fmt.Sprint("client/bob", n))
	}
	run(t, Config{}, func(r *rig) {
		for range 2 {
			first, second := r.submit(context.Background(), keyedTransferBy(ann, "o1", "a", "b")), r.submit(context.Background(), keyedTransferBy(other, "o1", "a", "b"))
			r.mustEnd(first, txn.Commit)
			r.mustEnd(second, txn.Commit)
			if first.result.Transaction.ID == second.result.Transaction.ID {
				t.Fatalf("both calls returned %s", first.result.Transaction.ID)
			}
		}
		if n := r.fakes["a"].Count(participanttest.Prepare, participanttest.AnyTx); n != 2 {
			t.Errorf("%d runs, want 2", n)
		}
	})
}

// A service that is unaware of decree may identify the work to undo by its payload, which all runs share. A
// late undo would then reverse the run that committed. So no run starts until the previous one is undone,
// even after a failover.
func TestNoRunBeginsBeforeTheLastIsUndone(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		r.log.mu.Lock()
		r.log.participants["a"] = participants.Registration{Name: "a", Driver: "fake", Mode: txn.WithPayload, Revision: 1}
		r.log.mu.Unlock()
		r.fakes["b"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Vote: participants.Conflict("a row is locked")})
		r.fakes["a"].Script(participanttest.Abort, participanttest.AnyTx, participanttest.Answer{Fate: participanttest.Dropped, Err: errors.New("cut"), Stay: true})
		for range 2 {
			if res := r.mustRun(keyedTransfer("o1", "a", "b"), txn.Abort); !res.Transaction.Reason.MayRetry() {
				t.Errorf("the abort is not retryable: %s", res.Transaction.Reason)
			}
			r.depose()
			r.lead()
		}
		r.fakes["a"].Unscript(participanttest.Abort, participanttest.AnyTx)
		longTimeout := keyedTransfer("o1", "a", "b")
		longTimeout.Timeout = time.Minute
		r.mustRun(longTimeout, txn.Commit)
		if n := r.written("txn.Stage"); n != 2 {
			t.Errorf("%d runs, want 2", n)
		}
	})
}

// StopWaiting works on a Waiter that was used for a keyed request and is then reused for one with a txid.
func TestWaiterCanBeReusedAfterAKeyedRequest(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		w, answers := &Waiter{}, make(answerChan, 1)
		if err := r.c.SubmitAsync(keyedTransfer("o1", "a"), w, answers); err != nil {
			t.Fatal(err)
		}
		<-answers
		r.fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Delay: time.Second})
		if err := r.c.SubmitAsync(transfer(r.id(), "a"), w, answers); err != nil {
			t.Fatal(err)
		}
		r.c.StopWaiting(w, context.Canceled)
		if a := <-answers; !errors.Is(a.err, context.Canceled) {
			t.Errorf("the wait has ended with %v", a.err)
		}
	})
}

func TestKeyReusedNamesTheFirstRequest(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		reuse := func() KeyReusedError {
			t.Helper()
			var reused *KeyReusedError
			if _, err := r.run(context.Background(), keyedTransfer("o1", "b")); !errors.As(err, &reused) {
				t.Fatalf("got %v, want a KeyReusedError", err)
			}
			return *reused
		}
		held := make(chan struct{})
		r.fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Hold: held})
		first := r.submit(context.Background(), keyedTransfer("o1", "a"))
		synctest.Wait()
		running := reuse()
		close(held)
		r.mustEnd(first, txn.Commit)
		id := first.result.Transaction.ID
		if want := (KeyReusedError{TxID: id}); running != want {
			t.Errorf("while the run is in progress: got %+v, want %+v", running, want)
		}
		for range 2 { // before and after the transaction finishes
			if got, want := reuse(), (KeyReusedError{id, txn.Commit}); got != want {
				t.Errorf("got %+v, want %+v", got, want)
			}
			time.Sleep(time.Minute)
		}
	})
}

func TestOnlyRepeatedRequestsAreReplayed(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		for _, s := range []Submission{keyedTransfer("o1", "a"), transfer(r.id(), "a")} {
			r.fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Vote: participants.Yes(), Delay: time.Second})
			first := r.submit(context.Background(), s)
			synctest.Wait()
			joined := r.mustRun(s, txn.Commit)
			r.mustEnd(first, txn.Commit)
			time.Sleep(time.Minute)
			late := r.mustRun(s, txn.Commit)
			if first.result.Replayed || !joined.Replayed || !late.Replayed {
				t.Errorf("key %q: Replayed is %t, %t, %t; want false, true, true", s.Key, first.result.Replayed, joined.Replayed, late.Replayed)
			}
		}
		r.fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Vote: participants.Conflict("a row is locked")})
		if r.mustRun(keyedTransfer("o2", "a"), txn.Commit).Replayed {
			t.Error("the second run of one request is marked as replayed")
		}
	})
}

// A participant that committed its part of an aborted run would be charged again by the next run.
func TestADamagedAbortIsNotRetried(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		r.fakes["b"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Vote: participants.Conflict("a row is locked")})
		r.fakes["a"].Script(participanttest.Abort, participanttest.AnyTx, participanttest.Answer{Err: &participants.Heuristic{Receipt: txn.HeuristicCommit}})
		for range 2 {
			if got := r.mustRun(keyedTransfer("o1", "a", "b"), txn.Abort); got.Transaction.Damage() != txn.HeuristicCommit {
				t.Errorf("the response reports damage %s", got.Transaction.Damage())
			}
			time.Sleep(time.Minute)
		}
		if n := r.fakes["b"].Count(participanttest.Prepare, participanttest.AnyTx); n != 1 {
			t.Errorf("%d runs, want 1", n)
		}
	})
}
