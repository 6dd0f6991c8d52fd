package coordinator_test

import (
	"context"
	"errors"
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

func mustPrepareEarly(r *ct.Rig, id txn.TxID, participant, want string) {
	r.T.Helper()
	tx, err := r.Coordinator.EnlistPrepared(context.Background(), id, txn.NewBranch(participant, nil))
	if err != nil {
		r.T.Fatal(err)
	}
	if got := string(tx.Result(tx.Branch(participant))); got != want {
		r.T.Fatalf("the result is %q, want %q", got, want)
	}
}

func TestEarlyResultSurvivesAFailoverWithoutASecondPrepare(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		id := r.BeginInteractive()
		r.Fakes["a"].Script(participanttest.Prepare, id, participanttest.Answer{Vote: participants.Yes().With("41")})
		mustPrepareEarly(r, id, "a", "41")
		r.Depose()
		r.Lead()
		mustPrepareEarly(r, id, "a", "41")
		mustPrepareEarly(r, id, "b", "")
		time.Sleep(10 * time.Minute) // later prepares get their own time limit
		if _, err := r.Coordinator.Enlist(context.Background(), id, txn.NewBranch("c", nil)); err != nil {
			t.Fatal(err)
		}
		if state := r.Stored(id).State; state != txn.Active {
			t.Fatalf("the transaction is %s before its commit", state)
		}
		res, err := r.Coordinator.Commit(context.Background(), id, nil, coordinator.WaitDelivery)
		r.MustDecide(res, err, txn.Commit)
		if got := string(res.Transaction.Result(1)); got != "41" {
			t.Errorf("the committed result is %q", got)
		}
		for _, name := range []string{"a", "b", "c"} {
			r.WantCalls(name, id, participanttest.Prepare, participanttest.Commit)
		}
	})
}

func TestEarlyNoVoteAbortsTheTransaction(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		id := r.BeginInteractive()
		mustPrepareEarly(r, id, "a", "")
		r.Fakes["b"].Script(participanttest.Prepare, id, participanttest.Answer{Vote: participants.No("card declined")})
		for range 2 {
			_, err := r.Coordinator.EnlistPrepared(context.Background(), id, txn.NewBranch("b", nil))
			if !errors.Is(err, coordinator.ErrAborted) || !strings.Contains(err.Error(), "card declined") {
				t.Errorf("got %v, want an abort with the participant's reason", err)
			}
			time.Sleep(time.Minute)
		}
		r.WantCalls("a", id, participanttest.Prepare, participanttest.Abort)
	})
}

func TestEarlyPrepareIsRepeatedWhenItsVoteIsLost(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		id := r.BeginInteractive()
		r.Fakes["a"].Script(participanttest.Prepare, id, participanttest.Answer{Vote: participants.Yes().With("41")})
		r.FailFirst(isA[txn.RecordVote], ct.Fault{Lost: true, Err: coordinator.ErrOutcomeUnknown})
		if _, err := r.Coordinator.EnlistPrepared(context.Background(), id, txn.NewBranch("a", nil)); !errors.Is(err, coordinator.ErrOutcomeUnknown) {
			t.Fatalf("got %v for a vote that was not replicated", err)
		}
		time.Sleep(time.Second)
		mustPrepareEarly(r, id, "a", "41")
	})
}

// The vote arrives after the seal is applied, or arrives earlier but follows the seal in the log.
func TestCommitOvertakesAnEarlyPrepare(t *testing.T) {
	for _, voteAfter := range []time.Duration{5 * time.Millisecond, time.Second} {
		ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
			id, hold := r.BeginInteractive(), make(chan struct{})
			r.Fakes["a"].Script(participanttest.Prepare, id, participanttest.Answer{Vote: participants.Yes().With("41"), Hold: hold})
			done := make(chan struct{})
			go func() {
				defer close(done)
				if tx, err := r.Coordinator.EnlistPrepared(context.Background(), id, txn.NewBranch("a", nil)); err != nil || string(tx.Result(1)) != "41" {
					t.Errorf("the early prepare returned %v, %v", tx, err)
				}
			}()
			time.Sleep(time.Second)
			synctest.Wait()
			r.Log.Latency = 10 * time.Millisecond
			time.AfterFunc(voteAfter, func() { close(hold) })
			res, err := r.Coordinator.Commit(context.Background(), id, nil, coordinator.WaitDelivery)
			r.MustDecide(res, err, txn.Commit)
			<-done
			r.WantCalls("a", id, participanttest.Prepare, participanttest.Commit)
		})
	}
}

func TestOnlyBranchesThatDecreePreparesCanBePreparedEarly(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		id := r.BeginInteractive()
		for _, b := range []txn.Branch{external("a"), txn.NewBranch("mail", nil)} {
			if _, err := r.Coordinator.EnlistPrepared(context.Background(), id, b); !errors.Is(err, coordinator.ErrInvalid) {
				t.Errorf("%s: got %v", b.Participant, err)
			}
		}
		if tx := r.Stored(id); len(tx.Branches) > 0 {
			t.Errorf("a rejected branch was enlisted: %v", tx.Branches)
		}
	})
}
