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

// A key must not commit twice when authentication is turned on or off, or after a restore.

func keyedTransferBy(owner txn.Owner, key string, names ...string) coordinator.Submission {
	s := ct.KeyedTransfer(key, names...)
	s.Owner = owner
	return s
}

// inBothDirections runs a scenario twice: once with authentication being turned on, and once with it being
// turned off.
func inBothDirections(t *testing.T, scenario func(r *ct.Rig, before, after txn.Owner)) {
	t.Run("on", func(t *testing.T) {
		ct.Run(t, coordinator.Config{}, func(r *ct.Rig) { scenario(r, ct.Anonymous, ct.Ann) })
	})
	t.Run("off", func(t *testing.T) {
		ct.Run(t, coordinator.Config{}, func(r *ct.Rig) { scenario(r, ct.Ann, ct.Anonymous) })
	})
}

func mustReplay(r *ct.Rig, s coordinator.Submission, first coordinator.Result) {
	r.T.Helper()
	if again := r.MustRun(s, first.Decision()); again.Transaction.ID != first.Transaction.ID || !again.Replayed {
		r.T.Errorf("got %s (replayed: %t), want a replay of %s", again.Transaction.ID, again.Replayed, first.Transaction.ID)
	}
}

func TestKeyIsReplayedAfterAuthenticationChanges(t *testing.T) {
	inBothDirections(t, func(r *ct.Rig, before, after txn.Owner) {
		first := r.MustRun(keyedTransferBy(before, "o1", "a"), txn.Commit)
		time.Sleep(time.Minute)
		mustReplay(r, keyedTransferBy(after, "o1", "a"), first)

		_, err := r.Run(context.Background(), keyedTransferBy(after, "o1", "b"))
		if !errors.Is(err, txn.ErrKeyReused) {
			r.T.Fatalf("other content: got %v, want ErrKeyReused", err)
		}
		if _, named := errors.AsType[*coordinator.KeyReusedError](err); named == after.Known() {
			r.T.Errorf("caller %q got %q; only a caller who may see the first run receives its txid", after, err)
		}
	})
}

func TestUnstagedRunIsJoinedAfterAuthenticationChanges(t *testing.T) {
	inBothDirections(t, func(r *ct.Rig, before, after txn.Owner) {
		first := r.Submit(context.Background(), keyedTransferBy(before, "o1", "a"))
		synctest.Wait()
		second := r.MustRun(keyedTransferBy(after, "o1", "a"), txn.Commit)
		r.MustEnd(first, txn.Commit)
		if second.Transaction.ID != first.Result.Transaction.ID {
			r.T.Errorf("the key ran as %s and as %s", first.Result.Transaction.ID, second.Transaction.ID)
		}
	})
}

func TestRetryAfterAuthenticationChangesCountsInBothScopes(t *testing.T) {
	inBothDirections(t, func(r *ct.Rig, before, after txn.Owner) {
		abortRetryably(r, keyedTransferBy(before, "o1", "a"))
		retry := r.MustRun(keyedTransferBy(after, "o1", "a"), txn.Commit)
		time.Sleep(time.Minute)
		mustReplay(r, keyedTransferBy(before, "o1", "a"), retry)
	})
}

func TestAnonymousRequestFindsTheOwnerWithItsContent(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		anns := r.MustRun(keyedTransferBy(ct.Ann, "o1", "a"), txn.Commit)
		bobs := r.MustRun(keyedTransferBy(ct.Bob, "o1", "b"), txn.Commit)
		time.Sleep(time.Minute)
		mustReplay(r, ct.KeyedTransfer("o1", "a"), anns)
		mustReplay(r, ct.KeyedTransfer("o1", "b"), bobs)
	})
}

// abortRetryably has every run of a request fail on a lock at participant a.
func abortRetryably(r *ct.Rig, s coordinator.Submission) {
	r.T.Helper()
	r.Fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Vote: participants.Conflict("a row is locked"), Stay: true})
	r.MustRun(s, txn.Abort)
	r.Fakes["a"].Unscript(participanttest.Prepare, participanttest.AnyTx)
	time.Sleep(time.Minute)
}

// loseKeys restores a backup of the present state, and waits until new txids are accepted.
func loseKeys(r *ct.Rig) {
	r.Restore(r.Save())
	time.Sleep(txn.MaxSkew + time.Second)
}

func acceptKeys(r *ct.Rig) {
	r.Log.Mu.Lock()
	defer r.Log.Mu.Unlock()
	r.Log.ClusterState.Restored.KeysAccepted = true
}

func TestOnlyFinalAnswersAreReplayedWhileKeysAreLost(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		committed := r.MustRun(ct.KeyedTransfer("committed", "a"), txn.Commit)
		r.Fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Vote: participants.No("the account is empty")})
		refused := r.MustRun(ct.KeyedTransfer("refused", "a"), txn.Abort)
		abortRetryably(r, ct.KeyedTransfer("retryable", "a"))
		loseKeys(r)

		mustReplay(r, ct.KeyedTransfer("committed", "a"), committed)
		mustReplay(r, ct.KeyedTransfer("refused", "a"), refused)
		for _, s := range []coordinator.Submission{ct.KeyedTransfer("retryable", "a"), ct.KeyedTransfer("retryable", "b"), keyedTransferBy(ct.Ann, "retryable", "a")} {
			if _, err := r.Run(context.Background(), s); !errors.Is(err, txn.ErrKeysLost) {
				t.Errorf("%q at %s: got %v, want ErrKeysLost", s.Owner, s.Branches[0].Participant, err)
			}
		}
		acceptKeys(r)
		r.MustRun(ct.KeyedTransfer("retryable", "a"), txn.Commit)
	})
}

// The run that an operator aborts may have been followed by one that committed and was lost. A
// client that received "aborted" would pay again under a new key.
func TestOperatorAbortIsNotReplayedWhileKeysAreLost(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Hold: make(chan struct{})})
		r.Submit(context.Background(), ct.KeyedTransfer("o1", "a"))
		time.Sleep(time.Second)
		loseKeys(r)
		held, _ := r.Log.LastRun(ct.Anonymous, "o1")
		if _, err := r.Coordinator.Arbitrate(context.Background(), []txn.Command{txn.Arbitrate{ID: held.ID, Decision: txn.Abort}}, false); err != nil {
			t.Fatal(err)
		}
		if _, err := r.Run(context.Background(), ct.KeyedTransfer("o1", "a")); !errors.Is(err, txn.ErrKeysLost) {
			t.Errorf("got %v, want ErrKeysLost", err)
		}
		acceptKeys(r)
		r.MustRun(ct.KeyedTransfer("o1", "a"), txn.Abort)
	})
}
