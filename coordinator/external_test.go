package coordinator_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

func external(participant string) txn.Branch {
	b := txn.NewBranch(participant, nil)
	b.External = true
	return b
}

// enlistExternal enlists a branch, and prepares it as its application would if prepared is set.
func enlistExternal(r *ct.Rig, ctx context.Context, id txn.TxID, participant string, prepared bool) txn.BranchVote {
	r.T.Helper()
	tx, err := r.Coordinator.Enlist(ctx, id, external(participant))
	if err != nil {
		r.T.Fatal(err)
	}
	b := r.Branch(id, tx.Branch(participant))
	if b.Epoch = r.Epoch; prepared {
		r.Fakes[participant].Stage(b)
	}
	return txn.BranchVote{Branch: b.Number, Vote: txn.VoteCommit}
}

func TestYesVoteThatIsNotConfirmedAborts(t *testing.T) {
	ct.RunWithDatabases(t, func(r *ct.Rig) {
		for participant, want := range map[string]txn.ReasonCode{"b": txn.ReasonVote, "c": txn.ReasonUnavailable} {
			id := r.BeginInteractive()
			votes := []txn.BranchVote{enlistExternal(r, context.Background(), id, "a", true), enlistExternal(r, context.Background(), id, participant, false)}
			res, err := r.Coordinator.Commit(context.Background(), id, votes, coordinator.WaitDelivery)
			r.MustDecide(res, err, txn.Abort)
			if why := res.Transaction.Reason; why.Code != want || why.Branch != 2 {
				t.Errorf("%s: the reason is %s", participant, why)
			}
			if state := r.Fakes["a"].State(r.Branch(id, 1)); state != participants.StatusAborted {
				t.Errorf("%s: the other branch is %s", participant, state)
			}
		}
	})
}

func TestClientThatGivesUpDuringConfirmationDoesNotAbort(t *testing.T) {
	ct.RunWithDatabases(t, func(r *ct.Rig) {
		id := r.BeginInteractive()
		ctx, cancel := context.WithTimeout(context.Background(), time.Millisecond)
		defer cancel()
		_, err := r.Coordinator.Commit(ctx, id, []txn.BranchVote{enlistExternal(r, context.Background(), id, "c", true)}, coordinator.WaitDelivery)
		if time.Sleep(time.Minute); !errors.Is(err, coordinator.ErrOutcomeUnknown) || r.Stored(id).State != txn.Active {
			t.Errorf("got %v, and the transaction is %s", err, r.Stored(id).State)
		}
	})
}

func TestJoinedBranchGetsItsVoteFromTheDatabase(t *testing.T) {
	ct.RunWithDatabases(t, func(r *ct.Rig) {
		for prepared, want := range map[bool]txn.Decision{true: txn.Commit, false: txn.Abort} {
			id := r.BeginInteractive()
			own := enlistExternal(r, context.Background(), id, "a", true)
			enlistExternal(r, coordinator.As(context.Background(), coordinator.Caller{Secret: ct.SomeSecret}), id, "b", prepared)
			r.Depose()
			r.Lead()
			res, err := r.Coordinator.Commit(context.Background(), id, []txn.BranchVote{own}, coordinator.WaitDelivery)
			r.MustDecide(res, err, want)
		}
	})
}

func TestJoiningServiceMayOnlyEnlistAndAbort(t *testing.T) {
	ct.RunWithDatabases(t, func(r *ct.Rig) {
		billing := txn.OwnerOf("client/billing")
		as := func(secret string) context.Context {
			return coordinator.As(context.Background(), coordinator.Caller{Owner: billing, Secret: secret})
		}
		id := r.BeginInteractive()
		own := enlistExternal(r, context.Background(), id, "a", true)
		for _, secret := range []string{"", ct.OtherSecret} {
			_, enlisting := r.Coordinator.Enlist(as(secret), id, external("b"))
			_, aborting := r.Coordinator.Abort(as(secret), id, "", coordinator.WaitDecision)
			if !errors.Is(enlisting, coordinator.ErrNotTheirs) || !errors.Is(aborting, coordinator.ErrNotTheirs) {
				t.Errorf("with the secret %q: enlist: %v; abort: %v", secret, enlisting, aborting)
			}
		}
		if _, err := r.Coordinator.Enlist(as(ct.SomeSecret), id, external("a")); !errors.Is(err, txn.ErrDuplicateBranch) {
			t.Errorf("taking over the owner's branch: %v", err)
		}
		enlistExternal(r, as(ct.SomeSecret), id, "b", true)
		if _, err := r.Coordinator.Commit(as(""), id, nil, coordinator.WaitDecision); !errors.Is(err, coordinator.ErrNotTheirs) {
			t.Errorf("committing after joining: %v", err)
		}
		res, err := r.Coordinator.Commit(context.Background(), id, []txn.BranchVote{own}, coordinator.WaitDelivery)
		r.MustDecide(res, err, txn.Commit)
		if _, err := r.Coordinator.Abort(as(ct.SomeSecret), id, "", coordinator.WaitDecision); !errors.Is(err, txn.ErrSealed) {
			t.Errorf("aborting after the commit: %v", err)
		}

		id = r.BeginInteractive()
		for range 2 {
			res, err = r.Coordinator.Abort(as(ct.SomeSecret), id, "out of stock", coordinator.WaitDelivery)
			r.MustDecide(res, err, txn.Abort)
		}
		if _, err := r.Coordinator.Enlist(as(ct.SomeSecret), id, external("b")); !errors.Is(err, coordinator.ErrAborted) {
			t.Errorf("joining after the abort: %v", err)
		}
		unknown := r.NewID()
		if _, err := r.Coordinator.Abort(as(ct.SomeSecret), unknown, "", coordinator.WaitDecision); !errors.Is(err, txn.ErrUnknown) || r.Stored(unknown) != nil {
			t.Errorf("aborting an unknown transaction: %v", err)
		}
	})
}

func TestJoiningNeedsADatabaseThatCanConfirm(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		_, err := r.Coordinator.Enlist(coordinator.As(context.Background(), coordinator.Caller{Secret: ct.SomeSecret}), r.BeginInteractive(), external("a"))
		if !errors.Is(err, coordinator.ErrInvalid) || !strings.Contains(err.Error(), "SQL database") {
			t.Errorf("got %v", err)
		}
	})
}

func TestKeyOfAnInteractiveTransactionCommitsOnce(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		open := func(secret string) (coordinator.Result, error) {
			return r.Coordinator.Open(context.Background(), coordinator.Opening{Key: "order-1", Secret: secret, External: []string{"a"}, Timeout: time.Minute})
		}
		attempt := func(secret string) txn.TxID {
			res, err := open(secret)
			if err != nil || res.Replayed || res.Transaction.State != txn.Active {
				t.Fatalf("got %+v, %v, want an open transaction", res, err)
			}
			return res.Transaction.ID
		}
		crashed := attempt(ct.SomeSecret)
		r.Depose()
		r.Lead()
		if attempt(ct.SomeSecret) != crashed {
			t.Error("a retry of Begin opened another transaction")
		}
		if _, err := open(ct.OtherSecret); !errors.Is(err, coordinator.ErrKeyInProgress) {
			t.Errorf("a competing attempt got %v", err)
		}
		time.Sleep(2 * time.Minute)
		res, err := r.Coordinator.Abort(context.Background(), attempt(ct.OtherSecret), "an exception", coordinator.WaitDelivery)
		r.MustDecide(res, err, txn.Abort)

		id := attempt(ct.SomeSecret)
		votes := []txn.BranchVote{enlistExternal(r, context.Background(), id, "a", true)}
		res, err = r.Coordinator.Seal(context.Background(), txn.Prepare{ID: id, Votes: votes, Value: []byte("4711")}, coordinator.WaitDecision)
		r.MustDecide(res, err, txn.Commit)
		for _, secret := range []string{ct.SomeSecret, ct.OtherSecret} {
			res, err = open(secret)
			r.MustDecide(res, err, txn.Commit)
			if !res.Replayed || !res.Delivered || res.Transaction.ID != id || string(res.Transaction.Value()) != "4711" {
				t.Errorf("the replay is %+v", res)
			}
			r.Depose()
			r.Lead()
		}
		oneShot := ct.Transfer(txn.TxID{}, "a")
		oneShot.Key = "order-1"
		if _, err := r.Coordinator.Submit(context.Background(), oneShot); !errors.Is(err, txn.ErrKeyReused) {
			t.Errorf("a one-shot transaction with the same key got %v", err)
		}
	})
}
