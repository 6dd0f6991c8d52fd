package coordinator

// Once an operator has resolved a branch, no leader retries its delivery, and waiting clients are answered.
// If its participant returns with the branch still prepared, the scan sends it the decision, unless the
// operator resolved the branch against the decision.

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

// stuckAtB runs a transaction whose commit b never acknowledges.
func stuckAtB(r *rig) (id txn.TxID, waiting *submission) {
	id = r.id()
	r.fakes["b"].Script(participanttest.Commit, id, participanttest.Answer{Fate: participanttest.Dropped, Err: errors.New("connection refused"), Stay: true})
	waiting = r.submit(context.Background(), transfer(id, "a", "b"))
	time.Sleep(3 * time.Second) // time for a few attempts and for a's receipt
	return id, waiting
}

// Only an operator's resolution ends the delivery (R10).
func TestResolvedBranchGetsNoMoreDeliveries(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		r.fakes["b"].Mute(true) // otherwise the orphan scan would send it the decision
		id, waiting := stuckAtB(r)
		if waiting.answered() {
			t.Fatal("the client was answered although b has not acknowledged")
		}
		if _, err := r.c.Resolve(context.Background(), txn.Resolve{ID: r.id(), Branch: 1, As: txn.Commit}); !errors.Is(err, txn.ErrUnknown) {
			t.Error(err)
		}
		tx, err := r.c.Resolve(context.Background(), txn.Resolve{ID: id, Branch: 2, As: txn.Commit})
		if err != nil || tx.State != txn.Committed || tx.Damage() != txn.ReceiptNone {
			t.Fatalf("%+v, %v", tx, err)
		}
		time.Sleep(time.Second)
		if !waiting.answered() {
			t.Error("the client still waits for b")
		}
		if n := unfinished(r); n != 0 {
			t.Errorf("%d transactions are still driven", n)
		}
		tries := r.fakes["b"].Count(participanttest.Commit, id)
		r.depose()
		r.lead()
		time.Sleep(10 * time.Minute)
		if n := r.fakes["b"].Count(participanttest.Commit, id); tries == 0 || n > tries+1 { // one may have been in flight
			t.Errorf("%d commits sent after the resolution, %d before", n-tries, tries)
		}
		if _, err := r.c.Resolve(context.Background(), txn.Resolve{ID: id, Branch: 2, As: txn.Abort}); !errors.Is(err, txn.ErrResolved) {
			t.Errorf("a conflicting resolution: %v", err)
		}
		if _, err := r.c.Resolve(context.Background(), txn.Resolve{ID: id, Branch: 1, As: txn.Commit}); !errors.Is(err, txn.ErrSettled) {
			t.Errorf("a branch that is done: %v", err)
		}
	})
}

func TestResolvingOneBranchKeepsRetryingTheOther(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		id := r.id()
		down := participanttest.Answer{Fate: participanttest.Dropped, Err: errors.New("connection refused"), Stay: true}
		r.fakes["a"].Script(participanttest.Commit, id, down)
		r.fakes["b"].Script(participanttest.Commit, id, down)
		r.submit(context.Background(), transfer(id, "a", "b"))
		time.Sleep(3 * time.Second)
		tx, err := r.c.Resolve(context.Background(), txn.Resolve{ID: id, Branch: 2, As: txn.Abort})
		if err != nil || tx.State != txn.Committing {
			t.Fatalf("%+v, %v", tx, err)
		}
		time.Sleep(time.Second)
		commitsAtB, commitsAtA := r.fakes["b"].Count(participanttest.Commit, id), r.fakes["a"].Count(participanttest.Commit, id)
		time.Sleep(10 * time.Minute)
		if n := r.fakes["b"].Count(participanttest.Commit, id); n != commitsAtB {
			t.Errorf("b received %d more commits", n-commitsAtB)
		}
		if r.fakes["a"].Count(participanttest.Commit, id) == commitsAtA {
			t.Error("a is not tried any more")
		}
		r.fakes["a"].Unscript(participanttest.Commit, id)
		time.Sleep(10 * time.Minute)
		if tx := r.stored(id); tx.State != txn.Committed || tx.Damage() != txn.HeuristicAbort || tx.Troubled() {
			t.Errorf("%+v", tx)
		}
		r.fakes["b"].Unscript(participanttest.Commit, id)
		time.Sleep(10 * time.Minute) // it is back, and holds the branch prepared
		if s := r.fakes["b"].State(r.branch(id, 2)); s != participants.StatusPrepared {
			t.Errorf("the branch at b is %s; the scan must not end a branch that was resolved against the decision", s)
		}
		r.fakes["b"].Abort(context.Background(), r.branch(id, 2)) // as the operator would
	})
}

// The operator's resolution agrees with the decision, so the scan may commit the branch.
func TestResolvedBranchGetsTheDecisionWhenItsParticipantReturns(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		id, _ := stuckAtB(r)
		if _, err := r.c.Resolve(context.Background(), txn.Resolve{ID: id, Branch: 2, As: txn.Commit}); err != nil {
			t.Fatal(err)
		}
		r.fakes["b"].Unscript(participanttest.Commit, id)
		time.Sleep(10 * time.Minute)
		if s := r.fakes["b"].State(r.branch(id, 2)); s != participants.StatusCommitted {
			t.Errorf("the branch that b held is %s", s)
		}
	})
}

func TestExamineReportsTheCurrentBranchStatus(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		id, _ := stuckAtB(r)
		for branch, want := range map[int]participants.Status{1: participants.StatusCommitted, 2: participants.StatusPrepared} {
			tx, found, err := r.c.Examine(context.Background(), id, branch)
			if err != nil || tx.ID != id || found.Status != want || found.Err != nil {
				t.Errorf("branch %d: %+v, %v, want %s", branch, found, err, want)
			}
		}
		if _, _, err := r.c.Examine(context.Background(), id, 3); !errors.Is(err, txn.ErrNoSuchBranch) {
			t.Error(err)
		}
		if _, _, err := r.c.Examine(context.Background(), r.id(), 1); !errors.Is(err, txn.ErrUnknown) {
			t.Error(err)
		}
		if _, err := r.c.Resolve(context.Background(), txn.Resolve{ID: id, Branch: 2, As: txn.Commit}); err != nil {
			t.Fatal(err)
		}
		r.fakes["b"].Unscript(participanttest.Commit, id)
	})
}

// unfinished counts the branches of the transactions that the leader still drives.
func unfinished(r *rig) (n int) {
	synctest.Wait()
	for _, l := range r.c.Loads() {
		n += l.Unfinished
	}
	return n
}
