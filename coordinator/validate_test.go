package coordinator_test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// validators makes the fakes a and b serializable, and prepares the fake c last if last is set.
type validators struct {
	ct.ConfirmingDriver
	last bool

	mu     sync.Mutex
	asked  []string                                                          // guarded by mu
	answer func(ctx context.Context, name string) (participants.Vote, error) // guarded by mu; nil votes yes
}

func (v *validators) Traits() participants.Traits {
	plain := func(config []byte) bool { return config != nil }
	return participants.Traits{
		Serializable: func(config []byte) bool { return !plain(config) },
		PreparesLast: func(config []byte) bool { return v.last && plain(config) },
		KeepsJournal: func(config []byte) bool { return v.last && plain(config) },
	}
}

func (v *validators) Open(ctx context.Context, r participants.Registration, log hclog.Logger) (participants.Participant, error) {
	p, err := v.Driver.Open(ctx, r, log)
	return validator{ct.ConfirmingFake{Participant: p}, v, r.Name}, err
}

func (v *validators) script(answer func(context.Context, string) (participants.Vote, error)) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.answer = answer
}

// wantAsked checks which participants have validated a branch since the last check.
func (v *validators) wantAsked(t *testing.T, want ...string) {
	t.Helper()
	synctest.Wait()
	v.mu.Lock()
	defer v.mu.Unlock()
	if slices.Sort(v.asked); !slices.Equal(v.asked, want) {
		t.Errorf("validated at %v, want %v", v.asked, want)
	}
	v.asked = nil
}

type validator struct {
	ct.ConfirmingFake
	of   *validators
	name string
}

func (v validator) Validate(ctx context.Context, _ participants.Branch) (participants.Vote, error) {
	v.of.mu.Lock()
	v.of.asked = append(v.of.asked, v.name)
	answer := v.of.answer
	v.of.mu.Unlock()
	if answer == nil {
		return participants.Yes(), nil
	}
	return answer(ctx, v.name)
}

func runWithValidators(t *testing.T, last bool, scenario func(*ct.Rig, *validators)) {
	v := &validators{last: last}
	ct.RunWithDriver(t, coordinator.Config{}, false, func(d participants.Driver) participants.Driver { v.Driver = d; return v }, func(r *ct.Rig) {
		r.Log.Mu.Lock()
		r.Log.Registrations["c"] = participants.Registration{Name: "c", Driver: "fake", Revision: 2, Config: []byte("{}")}
		r.Log.Mu.Unlock()
		scenario(r, v)
	})
}

func conflictAtB(_ context.Context, name string) (participants.Vote, error) {
	if name == "b" {
		return participants.Conflict("outdated"), nil
	}
	return participants.Yes(), nil
}

func neverAnswers(ctx context.Context, _ string) (participants.Vote, error) {
	<-ctx.Done()
	return participants.Vote{}, ctx.Err()
}

func holdPrepare(r *ct.Rig, name string, id txn.TxID) (release func()) {
	hold := make(chan struct{})
	r.Fakes[name].Script(participanttest.Prepare, id, participanttest.Answer{Hold: hold})
	return func() { close(hold) }
}

func wantConflictAt(r *ct.Rig, res coordinator.Result, err error, branch int) {
	r.T.Helper()
	r.MustDecide(res, err, txn.Abort)
	if got, want := res.Transaction.Reason, (txn.Reason{Code: txn.ReasonVote, Branch: branch, Detail: "outdated", Retry: true}); got != want {
		r.T.Errorf("the reason is %+v, want %+v", got, want)
	}
}

func TestValidationWaitsForTheSerializableBranchesOnly(t *testing.T) {
	runWithValidators(t, false, func(r *ct.Rig, v *validators) {
		id := r.NewID()
		releaseB, releaseC := holdPrepare(r, "b", id), holdPrepare(r, "c", id)
		w := r.Submit(context.Background(), ct.Transfer(id, "a", "b", "c"))
		time.Sleep(time.Second)
		v.wantAsked(t)
		releaseB()
		v.wantAsked(t, "a", "b")
		releaseC()
		r.MustEnd(w, txn.Commit)
		r.MustRun(ct.Transfer(r.NewID(), "c"), txn.Commit)
		v.wantAsked(t)
	})
}

func TestOnlyAValidatedTransactionCommits(t *testing.T) {
	runWithValidators(t, false, func(r *ct.Rig, v *validators) {
		v.script(conflictAtB)
		s := ct.Transfer(r.NewID(), "a", "b")
		res, err := r.Run(context.Background(), s)
		wantConflictAt(r, res, err, 2)
		r.WantBlock(coordinator.Opening{ID: s.ID, External: []string{"a", "b"}}, participants.StatusAborted)

		o := r.PreparedBlock()
		res, err = r.CommitBlock(o)
		wantConflictAt(r, res, err, 2)
		r.WantBlock(o, participants.StatusAborted)

		v.script(func(context.Context, string) (participants.Vote, error) {
			return participants.Yes(), errors.New("lost")
		})
		if why := r.MustRun(ct.Transfer(r.NewID(), "a"), txn.Abort).Transaction.Reason; why.Code != txn.ReasonUnavailable {
			t.Errorf("after an error, the reason is %+v", why)
		}
		v.script(neverAnswers)
		r.MustRun(ct.Transfer(r.NewID(), "a"), txn.Abort)
	})
}

func TestValidatedBlockTakesOneLogEntry(t *testing.T) {
	runWithValidators(t, false, func(r *ct.Rig, v *validators) {
		r.Log.Batches = true
		res, err := r.CommitBlock(r.PreparedBlock(), receiptMail)
		r.MustDecide(res, err, txn.Commit)
		if got := r.Log.AppliedIndex(); got != 1 {
			t.Errorf("the block took %d entries: %v", got, r.Log.Entries)
		}
		v.wantAsked(t, "a", "b")
	})
}

func TestBlockIsValidatedAfterTheBranchesThatDecreePrepares(t *testing.T) {
	runWithValidators(t, false, func(r *ct.Rig, v *validators) {
		id := r.BeginInteractive()
		vote := enlistExternal(r, context.Background(), id, "a", true)
		release := holdPrepare(r, "b", id)
		p := txn.Prepare{ID: id, Votes: []txn.BranchVote{vote}, Branches: []txn.Branch{txn.NewBranch("b", nil)}}
		wait := ct.InBackground(func() (coordinator.Result, error) {
			return r.Coordinator.Seal(context.Background(), p, coordinator.WaitDelivery)
		})
		time.Sleep(100 * time.Millisecond)
		v.wantAsked(t)
		release()
		err := wait()
		r.MustDecide(coordinator.ResultOf(r.Stored(id)), err, txn.Commit)
		v.wantAsked(t, "a", "b")
	})
}

func TestBranchThatIsPreparedEarlyIsValidatedAtTheCommit(t *testing.T) {
	runWithValidators(t, false, func(r *ct.Rig, v *validators) {
		v.script(conflictAtB)
		id := r.BeginInteractive()
		if _, err := r.Coordinator.EnlistPrepared(context.Background(), id, txn.NewBranch("b", nil)); err != nil {
			t.Fatal(err)
		}
		v.wantAsked(t)
		res, err := r.Coordinator.Commit(context.Background(), id, nil, coordinator.WaitDelivery)
		wantConflictAt(r, res, err, 1)
	})
}

func TestBranchThatIsPreparedDuringValidationRepeatsIt(t *testing.T) {
	runWithValidators(t, false, func(r *ct.Rig, v *validators) {
		id := r.BeginInteractive()
		vote := enlistExternal(r, context.Background(), id, "a", true)
		v.script(func(context.Context, string) (participants.Vote, error) {
			v.script(nil)
			_, err := r.Coordinator.EnlistPrepared(context.Background(), id, txn.NewBranch("b", nil))
			return participants.Yes(), err
		})
		res, err := r.Coordinator.Commit(context.Background(), id, []txn.BranchVote{vote}, coordinator.WaitDelivery)
		r.MustDecide(res, err, txn.Commit)
		v.wantAsked(t, "a", "a", "b")
	})
}

func TestNewLeaderValidatesAgain(t *testing.T) {
	runWithValidators(t, false, func(r *ct.Rig, v *validators) {
		id := r.BeginInteractive()
		votes := []txn.BranchVote{enlistExternal(r, context.Background(), id, "b", true)}
		r.Depose()
		// The log has every vote of this transaction and no decision, so the new leader has nothing to prepare.
		r.Log.Propose(r.Log.Cluster().Epoch, txn.Prepare{ID: id, Votes: votes}, func(*txn.Transaction, error) {})
		time.Sleep(100 * time.Millisecond)
		if state := r.Stored(id).State; state != txn.Preparing {
			t.Fatalf("the transaction is %s", state)
		}
		v.script(conflictAtB)
		r.Lead()
		time.Sleep(100 * time.Millisecond)
		wantConflictAt(r, coordinator.ResultOf(r.Stored(id)), nil, 1)
	})
}

func TestConflictIsFoundBeforeTheLastPrepare(t *testing.T) {
	runWithValidators(t, true, func(r *ct.Rig, v *validators) {
		r.MustRun(ct.Transfer(r.NewID(), "a", "b", "c"), txn.Commit)
		v.script(conflictAtB)
		s := ct.Transfer(r.NewID(), "a", "b", "c")
		res, err := r.Run(context.Background(), s)
		wantConflictAt(r, res, err, 2)
		r.WantCalls("c", s.ID, participanttest.Abort)
	})
}
