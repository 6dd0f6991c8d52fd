package coordinator

// A key must not commit twice when authentication is turned on or off, or after a restore.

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

var anonymous, ann, bob = txn.Owner{}, txn.OwnerOf("client/ann"), txn.OwnerOf("client/bob")

func keyedTransferBy(owner txn.Owner, key string, names ...string) Submission {
	s := keyedTransfer(key, names...)
	s.Owner = owner
	return s
}

// inBothDirections runs a scenario twice: once with authentication being turned on, and once with it being
// turned off.
func inBothDirections(t *testing.T, scenario func(r *rig, before, after txn.Owner)) {
	t.Run("on", func(t *testing.T) { run(t, Config{}, func(r *rig) { scenario(r, anonymous, ann) }) })
	t.Run("off", func(t *testing.T) { run(t, Config{}, func(r *rig) { scenario(r, ann, anonymous) }) })
}

func (r *rig) mustReplay(s Submission, first Result) {
	r.t.Helper()
	if again := r.mustRun(s, first.Decision()); again.Transaction.ID != first.Transaction.ID || !again.Replayed {
		r.t.Errorf("got %s (replayed: %t), want a replay of %s", again.Transaction.ID, again.Replayed, first.Transaction.ID)
	}
}

func TestKeyIsReplayedAfterAuthenticationChanges(t *testing.T) {
	inBothDirections(t, func(r *rig, before, after txn.Owner) {
		first := r.mustRun(keyedTransferBy(before, "o1", "a"), txn.Commit)
		time.Sleep(time.Minute)
		r.mustReplay(keyedTransferBy(after, "o1", "a"), first)

		_, err := r.run(context.Background(), keyedTransferBy(after, "o1", "b"))
		if !errors.Is(err, txn.ErrKeyReused) {
			r.t.Fatalf("other content: got %v, want ErrKeyReused", err)
		}
		if _, named := errors.AsType[*KeyReusedError](err); named == after.Known() {
			r.t.Errorf("caller %q got %q; only a caller who may see the first run receives its txid", after, err)
		}
	})
}

func TestUnstagedRunIsJoinedAfterAuthenticationChanges(t *testing.T) {
	inBothDirections(t, func(r *rig, before, after txn.Owner) {
		first := r.submit(context.Background(), keyedTransferBy(before, "o1", "a"))
		synctest.Wait()
		second := r.mustRun(keyedTransferBy(after, "o1", "a"), txn.Commit)
		r.mustEnd(first, txn.Commit)
		if second.Transaction.ID != first.result.Transaction.ID {
			r.t.Errorf("the key ran as %s and as %s", first.result.Transaction.ID, second.Transaction.ID)
		}
	})
}

func TestRetryAfterAuthenticationChangesCountsInBothScopes(t *testing.T) {
	inBothDirections(t, func(r *rig, before, after txn.Owner) {
		r.abortRetryably(keyedTransferBy(before, "o1", "a"))
		retry := r.mustRun(keyedTransferBy(after, "o1", "a"), txn.Commit)
		time.Sleep(time.Minute)
		r.mustReplay(keyedTransferBy(before, "o1", "a"), retry)
	})
}

func TestAnonymousRequestFindsTheOwnerWithItsContent(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		anns := r.mustRun(keyedTransferBy(ann, "o1", "a"), txn.Commit)
		bobs := r.mustRun(keyedTransferBy(bob, "o1", "b"), txn.Commit)
		time.Sleep(time.Minute)
		r.mustReplay(keyedTransfer("o1", "a"), anns)
		r.mustReplay(keyedTransfer("o1", "b"), bobs)
	})
}

// abortRetryably has every run of a request fail on a lock at participant a.
func (r *rig) abortRetryably(s Submission) {
	r.t.Helper()
	r.fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Vote: participants.Conflict("a row is locked"), Stay: true})
	r.mustRun(s, txn.Abort)
	r.fakes["a"].Unscript(participanttest.Prepare, participanttest.AnyTx)
	time.Sleep(time.Minute)
}

// loseKeys restores a backup of the present state, and waits until new txids are accepted.
func (r *rig) loseKeys() {
	r.restore(r.save())
	time.Sleep(txn.MaxSkew + time.Second)
}

func (r *rig) acceptKeys() {
	r.log.mu.Lock()
	defer r.log.mu.Unlock()
	r.log.cluster.Restored.KeysAccepted = true
}

func TestOnlyFinalAnswersAreReplayedWhileKeysAreLost(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		committed := r.mustRun(keyedTransfer("committed", "a"), txn.Commit)
		r.fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Vote: participants.No("the account is empty")})
		refused := r.mustRun(keyedTransfer("refused", "a"), txn.Abort)
		r.abortRetryably(keyedTransfer("retryable", "a"))
		r.loseKeys()

		r.mustReplay(keyedTransfer("committed", "a"), committed)
		r.mustReplay(keyedTransfer("refused", "a"), refused)
		for _, s := range []Submission{keyedTransfer("retryable", "a"), keyedTransfer("retryable", "b"), keyedTransferBy(ann, "retryable", "a")} {
			if _, err := r.run(context.Background(), s); !errors.Is(err, txn.ErrKeysLost) {
				t.Errorf("%q at %s: got %v, want ErrKeysLost", s.Owner, s.Branches[0].Participant, err)
			}
		}
		r.acceptKeys()
		r.mustRun(keyedTransfer("retryable", "a"), txn.Commit)
	})
}

// The run that an operator aborts may have been followed by one that committed and was lost. A
// client that received "aborted" would pay again under a new key.
func TestOperatorAbortIsNotReplayedWhileKeysAreLost(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		r.fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Hold: make(chan struct{})})
		r.submit(context.Background(), keyedTransfer("o1", "a"))
		time.Sleep(time.Second)
		r.loseKeys()
		held, _ := r.log.LastRun(anonymous, "o1")
		if _, err := r.c.Arbitrate(context.Background(), []txn.Command{txn.Arbitrate{ID: held.ID, Decision: txn.Abort}}, false); err != nil {
			t.Fatal(err)
		}
		if _, err := r.run(context.Background(), keyedTransfer("o1", "a")); !errors.Is(err, txn.ErrKeysLost) {
			t.Errorf("got %v, want ErrKeysLost", err)
		}
		r.acceptKeys()
		r.mustRun(keyedTransfer("o1", "a"), txn.Abort)
	})
}
