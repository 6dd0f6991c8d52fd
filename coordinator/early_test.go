package coordinator

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// beginInteractive opens an interactive transaction with a long timeout.
func (r *rig) beginInteractive() txn.TxID {
	r.t.Helper()
	id := r.id()
	if _, err := r.c.Open(context.Background(), Opening{ID: id, Secret: someSecret, Timeout: time.Hour}); err != nil {
		r.t.Fatal(err)
	}
	return id
}

func (r *rig) mustPrepareEarly(id txn.TxID, participant, want string) {
	r.t.Helper()
	tx, err := r.c.EnlistPrepared(context.Background(), id, txn.NewBranch(participant, nil))
	if err != nil {
		r.t.Fatal(err)
	}
	if got := string(tx.Result(tx.Branch(participant))); got != want {
		r.t.Fatalf("the result is %q, want %q", got, want)
	}
}

func TestEarlyResultSurvivesAFailoverWithoutASecondPrepare(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		id := r.beginInteractive()
		r.fakes["a"].Script(participanttest.Prepare, id, participanttest.Answer{Vote: participants.Yes().With("41")})
		r.mustPrepareEarly(id, "a", "41")
		r.depose()
		r.lead()
		r.mustPrepareEarly(id, "a", "41")
		r.mustPrepareEarly(id, "b", "")
		time.Sleep(10 * time.Minute) // later prepares get their own time limit
		if _, err := r.c.Enlist(context.Background(), id, txn.NewBranch("c", nil)); err != nil {
			t.Fatal(err)
		}
		if state := r.stored(id).State; state != txn.Active {
			t.Fatalf("the transaction is %s before its commit", state)
		}
		res, err := r.c.Commit(context.Background(), id, nil, WaitDelivery)
		r.mustDecide(res, err, txn.Commit)
		if got := string(res.Transaction.Result(1)); got != "41" {
			t.Errorf("the committed result is %q", got)
		}
		for _, name := range []string{"a", "b", "c"} {
			r.wantCalls(name, id, participanttest.Prepare, participanttest.Commit)
		}
	})
}

func TestEarlyNoVoteAbortsTheTransaction(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		id := r.beginInteractive()
		r.mustPrepareEarly(id, "a", "")
		r.fakes["b"].Script(participanttest.Prepare, id, participanttest.Answer{Vote: participants.No("card declined")})
		for range 2 {
			_, err := r.c.EnlistPrepared(context.Background(), id, txn.NewBranch("b", nil))
			if !errors.Is(err, ErrAborted) || !strings.Contains(err.Error(), "card declined") {
				t.Errorf("got %v, want an abort with the participant's reason", err)
			}
			time.Sleep(time.Minute)
		}
		r.wantCalls("a", id, participanttest.Prepare, participanttest.Abort)
	})
}

func TestEarlyPrepareIsRepeatedWhenItsVoteIsLost(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		id := r.beginInteractive()
		r.fakes["a"].Script(participanttest.Prepare, id, participanttest.Answer{Vote: participants.Yes().With("41")})
		r.failFirst(isA[txn.RecordVote], fault{lost: true, err: ErrOutcomeUnknown})
		if _, err := r.c.EnlistPrepared(context.Background(), id, txn.NewBranch("a", nil)); !errors.Is(err, ErrOutcomeUnknown) {
			t.Fatalf("got %v for a vote that was not replicated", err)
		}
		time.Sleep(time.Second)
		r.mustPrepareEarly(id, "a", "41")
	})
}

// The vote arrives after the seal is applied, or arrives earlier but follows the seal in the log.
func TestCommitOvertakesAnEarlyPrepare(t *testing.T) {
	for _, voteAfter := range []time.Duration{5 * time.Millisecond, time.Second} {
		run(t, Config{}, func(r *rig) {
			id, hold := r.beginInteractive(), make(chan struct{})
			r.fakes["a"].Script(participanttest.Prepare, id, participanttest.Answer{Vote: participants.Yes().With("41"), Hold: hold})
			done := make(chan struct{})
			go func() {
				defer close(done)
				if tx, err := r.c.EnlistPrepared(context.Background(), id, txn.NewBranch("a", nil)); err != nil || string(tx.Result(1)) != "41" {
					t.Errorf("the early prepare returned %v, %v", tx, err)
				}
			}()
			time.Sleep(time.Second)
			synctest.Wait()
			r.log.latency = 10 * time.Millisecond
			time.AfterFunc(voteAfter, func() { close(hold) })
			res, err := r.c.Commit(context.Background(), id, nil, WaitDelivery)
			r.mustDecide(res, err, txn.Commit)
			<-done
			r.wantCalls("a", id, participanttest.Prepare, participanttest.Commit)
		})
	}
}

func TestOnlyBranchesThatDecreePreparesCanBePreparedEarly(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		id := r.beginInteractive()
		for _, b := range []txn.Branch{external("a"), txn.NewBranch("mail", nil)} {
			if _, err := r.c.EnlistPrepared(context.Background(), id, b); !errors.Is(err, ErrInvalid) {
				t.Errorf("%s: got %v", b.Participant, err)
			}
		}
		if tx := r.stored(id); len(tx.Branches) > 0 {
			t.Errorf("a rejected branch was enlisted: %v", tx.Branches)
		}
	})
}
