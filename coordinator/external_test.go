package coordinator

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

const someSecret, otherSecret = "0123456789abcdef", "fedcba9876543210"

func external(participant string) txn.Branch {
	b := txn.NewBranch(participant, nil)
	b.External = true
	return b
}

// databases makes fakes confirm votes, as SQL databases do. Confirmations at c hang.
type databases struct{ participants.Driver }

func (d databases) Open(ctx context.Context, r participants.Registration, log hclog.Logger) (participants.Participant, error) {
	p, err := d.Driver.Open(ctx, r, log)
	return database{p, r.Name == "c"}, err
}

type database struct {
	participants.Participant
	hangs bool
}

func (d database) ConfirmPrepared(ctx context.Context, b participants.Branch) (participants.Vote, error) {
	if d.hangs {
		<-ctx.Done()
		return participants.Vote{}, ctx.Err()
	}
	status, err := d.Participant.(participants.StatusReporter).Status(ctx, b)
	if status != participants.StatusPrepared {
		return participants.No("the branch is not prepared"), err
	}
	return participants.Yes(), err
}

func runWithDatabases(t *testing.T, scenario func(r *rig)) {
	runWithDriver(t, Config{}, false, func(d participants.Driver) participants.Driver { return databases{d} }, scenario)
}

// enlistExternal enlists a branch, and prepares it as its application would if prepared is set.
func (r *rig) enlistExternal(ctx context.Context, id txn.TxID, participant string, prepared bool) txn.BranchVote {
	r.t.Helper()
	tx, err := r.c.Enlist(ctx, id, external(participant))
	if err != nil {
		r.t.Fatal(err)
	}
	b := r.branch(id, tx.Branch(participant))
	if b.Epoch = r.epoch; prepared {
		r.fakes[participant].Stage(b)
	}
	return txn.BranchVote{Branch: b.Number, Vote: txn.VoteCommit}
}

func TestYesVoteThatIsNotConfirmedAborts(t *testing.T) {
	runWithDatabases(t, func(r *rig) {
		for participant, want := range map[string]txn.ReasonCode{"b": txn.ReasonVote, "c": txn.ReasonUnavailable} {
			id := r.beginInteractive()
			votes := []txn.BranchVote{r.enlistExternal(context.Background(), id, "a", true), r.enlistExternal(context.Background(), id, participant, false)}
			res, err := r.c.Commit(context.Background(), id, votes, WaitDelivery)
			r.mustDecide(res, err, txn.Abort)
			if why := res.Transaction.Reason; why.Code != want || why.Branch != 2 {
				t.Errorf("%s: the reason is %s", participant, why)
			}
			if state := r.fakes["a"].State(r.branch(id, 1)); state != participants.StatusAborted {
				t.Errorf("%s: the other branch is %s", participant, state)
			}
		}
	})
}

func TestClientThatGivesUpDuringConfirmationDoesNotAbort(t *testing.T) {
	runWithDatabases(t, func(r *rig) {
		id := r.beginInteractive()
		ctx, cancel := context.WithTimeout(context.Background(), time.Millisecond)
		defer cancel()
		_, err := r.c.Commit(ctx, id, []txn.BranchVote{r.enlistExternal(context.Background(), id, "c", true)}, WaitDelivery)
		if time.Sleep(time.Minute); !errors.Is(err, ErrOutcomeUnknown) || r.stored(id).State != txn.Active {
			t.Errorf("got %v, and the transaction is %s", err, r.stored(id).State)
		}
	})
}

func TestJoinedBranchGetsItsVoteFromTheDatabase(t *testing.T) {
	runWithDatabases(t, func(r *rig) {
		for prepared, want := range map[bool]txn.Decision{true: txn.Commit, false: txn.Abort} {
			id := r.beginInteractive()
			own := r.enlistExternal(context.Background(), id, "a", true)
			r.enlistExternal(As(context.Background(), Caller{Secret: someSecret}), id, "b", prepared)
			r.depose()
			r.lead()
			res, err := r.c.Commit(context.Background(), id, []txn.BranchVote{own}, WaitDelivery)
			r.mustDecide(res, err, want)
		}
	})
}

func TestJoiningServiceMayOnlyEnlistAndAbort(t *testing.T) {
	runWithDatabases(t, func(r *rig) {
		billing := txn.OwnerOf("client/billing")
		as := func(secret string) context.Context {
			return As(context.Background(), Caller{Owner: billing, Secret: secret})
		}
		id := r.beginInteractive()
		own := r.enlistExternal(context.Background(), id, "a", true)
		for _, secret := range []string{"", otherSecret} {
			_, enlisting := r.c.Enlist(as(secret), id, external("b"))
			_, aborting := r.c.Abort(as(secret), id, "", WaitDecision)
			if !errors.Is(enlisting, ErrNotTheirs) || !errors.Is(aborting, ErrNotTheirs) {
				t.Errorf("with the secret %q: enlist: %v; abort: %v", secret, enlisting, aborting)
			}
		}
		if _, err := r.c.Enlist(as(someSecret), id, external("a")); !errors.Is(err, txn.ErrDuplicateBranch) {
			t.Errorf("taking over the owner's branch: %v", err)
		}
		r.enlistExternal(as(someSecret), id, "b", true)
		if _, err := r.c.Commit(as(""), id, nil, WaitDecision); !errors.Is(err, ErrNotTheirs) {
			t.Errorf("committing after joining: %v", err)
		}
		res, err := r.c.Commit(context.Background(), id, []txn.BranchVote{own}, WaitDelivery)
		r.mustDecide(res, err, txn.Commit)
		if _, err := r.c.Abort(as(someSecret), id, "", WaitDecision); !errors.Is(err, txn.ErrSealed) {
			t.Errorf("aborting after the commit: %v", err)
		}

		id = r.beginInteractive()
		for range 2 {
			res, err = r.c.Abort(as(someSecret), id, "out of stock", WaitDelivery)
			r.mustDecide(res, err, txn.Abort)
		}
		if _, err := r.c.Enlist(as(someSecret), id, external("b")); !errors.Is(err, ErrAborted) {
			t.Errorf("joining after the abort: %v", err)
		}
		unknown := r.id()
		if _, err := r.c.Abort(as(someSecret), unknown, "", WaitDecision); !errors.Is(err, txn.ErrUnknown) || r.stored(unknown) != nil {
			t.Errorf("aborting an unknown transaction: %v", err)
		}
	})
}

func TestJoiningNeedsADatabaseThatCanConfirm(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		_, err := r.c.Enlist(As(context.Background(), Caller{Secret: someSecret}), r.beginInteractive(), external("a"))
		if !errors.Is(err, ErrInvalid) || !strings.Contains(err.Error(), "SQL database") {
			t.Errorf("got %v", err)
		}
	})
}

func TestKeyOfAnInteractiveTransactionCommitsOnce(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		open := func(secret string) (Result, error) {
			return r.c.Open(context.Background(), Opening{Key: "order-1", Secret: secret, External: []string{"a"}, Timeout: time.Minute})
		}
		attempt := func(secret string) txn.TxID {
			res, err := open(secret)
			if err != nil || res.Replayed || res.Transaction.State != txn.Active {
				t.Fatalf("got %+v, %v, want an open transaction", res, err)
			}
			return res.Transaction.ID
		}
		crashed := attempt(someSecret)
		r.depose()
		r.lead()
		if attempt(someSecret) != crashed {
			t.Error("a retry of Begin opened another transaction")
		}
		if _, err := open(otherSecret); !errors.Is(err, ErrKeyInProgress) {
			t.Errorf("a competing attempt got %v", err)
		}
		time.Sleep(2 * time.Minute)
		res, err := r.c.Abort(context.Background(), attempt(otherSecret), "an exception", WaitDelivery)
		r.mustDecide(res, err, txn.Abort)

		id := attempt(someSecret)
		votes := []txn.BranchVote{r.enlistExternal(context.Background(), id, "a", true)}
		res, err = r.c.Seal(context.Background(), txn.Prepare{ID: id, Votes: votes, Value: []byte("4711")}, WaitDecision)
		r.mustDecide(res, err, txn.Commit)
		for _, secret := range []string{someSecret, otherSecret} {
			res, err = open(secret)
			r.mustDecide(res, err, txn.Commit)
			if !res.Replayed || !res.Delivered || res.Transaction.ID != id || string(res.Transaction.Value()) != "4711" {
				t.Errorf("the replay is %+v", res)
			}
			r.depose()
			r.lead()
		}
		oneShot := transfer(txn.TxID{}, "a")
		oneShot.Key = "order-1"
		if _, err := r.c.Submit(context.Background(), oneShot); !errors.Is(err, txn.ErrKeyReused) {
			t.Errorf("a one-shot transaction with the same key got %v", err)
		}
	})
}
