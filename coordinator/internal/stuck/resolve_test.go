package stuck_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/coordinator/internal/stuck"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// Once an operator has resolved a branch, no leader retries its delivery, and waiting clients are answered.
// If its participant returns with the branch still prepared, the scan sends it the decision, unless the
// operator resolved the branch against the decision.

// stuckAtB runs a transaction whose commit b never acknowledges.
func stuckAtB(r *ct.Rig) (id txn.TxID, waiting *ct.Pending) {
	id = r.NewID()
	r.Fakes["b"].Script(participanttest.Commit, id, participanttest.Answer{Fate: participanttest.Dropped, Err: errors.New("connection refused"), Stay: true})
	waiting = r.Submit(context.Background(), ct.Transfer(id, "a", "b"))
	time.Sleep(3 * time.Second) // time for a few attempts and for a's receipt
	return id, waiting
}

// Only an operator's resolution ends the delivery (R10).
func TestResolvedBranchGetsNoMoreDeliveries(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Fakes["b"].Mute(true) // otherwise the orphan scan would send it the decision
		id, waiting := stuckAtB(r)
		if waiting.Answered() {
			t.Fatal("the client was answered although b has not acknowledged")
		}
		if _, err := r.Coordinator.Resolve(context.Background(), txn.Resolve{ID: r.NewID(), Branch: 1, As: txn.Commit}); !errors.Is(err, txn.ErrUnknown) {
			t.Error(err)
		}
		tx, err := r.Coordinator.Resolve(context.Background(), txn.Resolve{ID: id, Branch: 2, As: txn.Commit})
		if err != nil || tx.State != txn.Committed || tx.Damage() != txn.ReceiptNone {
			t.Fatalf("%+v, %v", tx, err)
		}
		time.Sleep(time.Second)
		if !waiting.Answered() {
			t.Error("the client still waits for b")
		}
		if n := unfinished(r); n != 0 {
			t.Errorf("%d transactions are still driven", n)
		}
		tries := r.Fakes["b"].Count(participanttest.Commit, id)
		r.Depose()
		r.Lead()
		time.Sleep(10 * time.Minute)
		if n := r.Fakes["b"].Count(participanttest.Commit, id); tries == 0 || n > tries+1 { // one may have been in flight
			t.Errorf("%d commits sent after the resolution, %d before", n-tries, tries)
		}
		if _, err := r.Coordinator.Resolve(context.Background(), txn.Resolve{ID: id, Branch: 2, As: txn.Abort}); !errors.Is(err, txn.ErrResolved) {
			t.Errorf("a conflicting resolution: %v", err)
		}
		if _, err := r.Coordinator.Resolve(context.Background(), txn.Resolve{ID: id, Branch: 1, As: txn.Commit}); !errors.Is(err, txn.ErrSettled) {
			t.Errorf("a branch that is done: %v", err)
		}
	})
}

func TestResolvingOneBranchKeepsRetryingTheOther(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		id := r.NewID()
		down := participanttest.Answer{Fate: participanttest.Dropped, Err: errors.New("connection refused"), Stay: true}
		r.Fakes["a"].Script(participanttest.Commit, id, down)
		r.Fakes["b"].Script(participanttest.Commit, id, down)
		r.Submit(context.Background(), ct.Transfer(id, "a", "b"))
		time.Sleep(3 * time.Second)
		tx, err := r.Coordinator.Resolve(context.Background(), txn.Resolve{ID: id, Branch: 2, As: txn.Abort})
		if err != nil || tx.State != txn.Committing {
			t.Fatalf("%+v, %v", tx, err)
		}
		time.Sleep(time.Second)
		commitsAtB, commitsAtA := r.Fakes["b"].Count(participanttest.Commit, id), r.Fakes["a"].Count(participanttest.Commit, id)
		time.Sleep(10 * time.Minute)
		if n := r.Fakes["b"].Count(participanttest.Commit, id); n != commitsAtB {
			t.Errorf("b received %d more commits", n-commitsAtB)
		}
		if r.Fakes["a"].Count(participanttest.Commit, id) == commitsAtA {
			t.Error("a is not tried any more")
		}
		r.Fakes["a"].Unscript(participanttest.Commit, id)
		time.Sleep(10 * time.Minute)
		if tx := r.Stored(id); tx.State != txn.Committed || tx.Damage() != txn.HeuristicAbort || tx.Troubled() {
			t.Errorf("%+v", tx)
		}
		r.Fakes["b"].Unscript(participanttest.Commit, id)
		time.Sleep(10 * time.Minute) // it is back, and holds the branch prepared
		if s := r.Fakes["b"].State(r.Branch(id, 2)); s != participants.StatusPrepared {
			t.Errorf("the branch at b is %s; the scan must not end a branch that was resolved against the decision", s)
		}
		r.Fakes["b"].Abort(context.Background(), r.Branch(id, 2)) // as the operator would
	})
}

// The operator's resolution agrees with the decision, so the scan may commit the branch.
func TestResolvedBranchGetsTheDecisionWhenItsParticipantReturns(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		id, _ := stuckAtB(r)
		if _, err := r.Coordinator.Resolve(context.Background(), txn.Resolve{ID: id, Branch: 2, As: txn.Commit}); err != nil {
			t.Fatal(err)
		}
		r.Fakes["b"].Unscript(participanttest.Commit, id)
		time.Sleep(10 * time.Minute)
		if s := r.Fakes["b"].State(r.Branch(id, 2)); s != participants.StatusCommitted {
			t.Errorf("the branch that b held is %s", s)
		}
	})
}

func TestExamineReportsTheCurrentBranchStatus(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		id, _ := stuckAtB(r)
		for branch, want := range map[int]participants.Status{1: participants.StatusCommitted, 2: participants.StatusPrepared} {
			tx, found, err := r.Coordinator.Examine(context.Background(), id, branch)
			if err != nil || tx.ID != id || found.Status != want || found.Err != nil {
				t.Errorf("branch %d: %+v, %v, want %s", branch, found, err, want)
			}
		}
		if _, _, err := r.Coordinator.Examine(context.Background(), id, 3); !errors.Is(err, txn.ErrNoSuchBranch) {
			t.Error(err)
		}
		if _, _, err := r.Coordinator.Examine(context.Background(), r.NewID(), 1); !errors.Is(err, txn.ErrUnknown) {
			t.Error(err)
		}
		if _, err := r.Coordinator.Resolve(context.Background(), txn.Resolve{ID: id, Branch: 2, As: txn.Commit}); err != nil {
			t.Fatal(err)
		}
		r.Fakes["b"].Unscript(participanttest.Commit, id)
	})
}

// unfinished counts the branches of the transactions that the leader still drives.
func unfinished(r *ct.Rig) (n int) {
	synctest.Wait()
	for _, l := range r.Coordinator.Loads() {
		n += l.Unfinished
	}
	return n
}

func TestMemberIsResolvedOnlyAfterItsBatch(t *testing.T) {
	ct.RunWithBatches(t, coordinator.Config{}, func(r *ct.Rig) {
		ids, calls := r.SubmitTogether("ok", "ok")
		batch := r.PreparedBatch()
		r.Fakes["a"].Script(participanttest.Commit, batch, slices.Repeat([]participanttest.Answer{{Err: errors.New("down")}}, 100)...)
		if r.MustEnd(calls[0], txn.Commit); !slices.Equal(calls[0].Result.Owed, []string{"a"}) {
			t.Fatalf("the member is owed at %v, want a", calls[0].Result.Owed)
		}
		if _, err := r.Coordinator.Resolve(context.Background(), txn.Resolve{ID: ids[0], Branch: 2, As: txn.Commit}); !errors.Is(err, coordinator.ErrBatchFirst) || !strings.Contains(err.Error(), batch.String()) {
			t.Fatalf("got %v, want a refusal that names the batch", err)
		}
		skipped, err := r.Coordinator.ResolveDeliveries(context.Background(), []coordinator.BranchID{{ID: ids[0], Branch: 2}, {ID: ids[1], Branch: 2}, {ID: batch, Branch: 1}}, txn.Commit)
		if err = errors.Join(append(skipped, err)...); err != nil || unfinished(r) > 0 {
			t.Fatalf("resolving all together: %v, and %d branches are left", err, unfinished(r))
		}
	})
}

// acceptingTerm is a stuck.Term without deliveries, which accepts every command and logs none.
type acceptingTerm struct{ stuck.Term }

func (acceptingTerm) Delivery(string, txn.TxID) stuck.State { return stuck.State{} }

func (acceptingTerm) ProposeIf(context.Context, txn.Command, txn.BranchID, func(*txn.Transaction, stuck.State) error) (*txn.Transaction, error) {
	return nil, nil
}

func TestBranchWithoutAnUnsettledBatchCanBeResolved(t *testing.T) {
	ct.RunWithBatches(t, coordinator.Config{}, func(r *ct.Rig) {
		member := r.CommitBatch()[0]
		alone := r.MustRun(ct.Transfer(r.NewID(), "a"), txn.Commit).Transaction
		env, end := r.NewEnv(r.Drivers)
		defer end()
		api := stuck.API(func() *stuck.Job { return stuck.New(env, acceptingTerm{}, nil, nil) })
		for _, c := range []txn.Resolve{{ID: alone.ID, Branch: 1, As: txn.Commit}, {ID: member.ID, Branch: 2, As: txn.Commit}} {
			if _, err := api.Resolve(context.Background(), c); err != nil {
				r.T.Errorf("%+v: %v", c, err)
			}
		}
	})
}
