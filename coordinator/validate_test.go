package coordinator

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// validators makes the fakes a and b serializable, and prepares the fake c last if last is set.
type validators struct {
	databases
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
	return validator{database{Participant: p}, v, r.Name}, err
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
	database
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

func runWithValidators(t *testing.T, last bool, scenario func(*rig, *validators)) {
	v := &validators{last: last}
	runWithDriver(t, Config{}, false, func(d participants.Driver) participants.Driver { v.Driver = d; return v }, func(r *rig) {
		r.log.mu.Lock()
		r.log.participants["c"] = participants.Registration{Name: "c", Driver: "fake", Revision: 2, Config: []byte("{}")}
		r.log.mu.Unlock()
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

func (r *rig) holdPrepare(name string, id txn.TxID) (release func()) {
	hold := make(chan struct{})
	r.fakes[name].Script(participanttest.Prepare, id, participanttest.Answer{Hold: hold})
	return func() { close(hold) }
}

func (r *rig) wantConflictAt(res Result, err error, branch int) {
	r.t.Helper()
	r.mustDecide(res, err, txn.Abort)
	if got, want := res.Transaction.Reason, (txn.Reason{Code: txn.ReasonVote, Branch: branch, Detail: "outdated", Retry: true}); got != want {
		r.t.Errorf("the reason is %+v, want %+v", got, want)
	}
}

func TestValidationWaitsForTheSerializableBranchesOnly(t *testing.T) {
	runWithValidators(t, false, func(r *rig, v *validators) {
		id := r.id()
		releaseB, releaseC := r.holdPrepare("b", id), r.holdPrepare("c", id)
		w := r.submit(context.Background(), transfer(id, "a", "b", "c"))
		time.Sleep(time.Second)
		v.wantAsked(t)
		releaseB()
		v.wantAsked(t, "a", "b")
		releaseC()
		r.mustEnd(w, txn.Commit)
		r.mustRun(transfer(r.id(), "c"), txn.Commit)
		v.wantAsked(t)
	})
}

func TestOnlyAValidatedTransactionCommits(t *testing.T) {
	runWithValidators(t, false, func(r *rig, v *validators) {
		v.script(conflictAtB)
		s := transfer(r.id(), "a", "b")
		res, err := r.run(context.Background(), s)
		r.wantConflictAt(res, err, 2)
		r.wantBlock(Opening{ID: s.ID, External: []string{"a", "b"}}, participants.StatusAborted)

		o := r.preparedBlock()
		res, err = r.commitBlock(o)
		r.wantConflictAt(res, err, 2)
		r.wantBlock(o, participants.StatusAborted)

		v.script(func(context.Context, string) (participants.Vote, error) {
			return participants.Yes(), errors.New("lost")
		})
		if why := r.mustRun(transfer(r.id(), "a"), txn.Abort).Transaction.Reason; why.Code != txn.ReasonUnavailable {
			t.Errorf("after an error, the reason is %+v", why)
		}
		v.script(neverAnswers)
		r.mustRun(transfer(r.id(), "a"), txn.Abort)
	})
}

func TestValidatedBlockTakesOneLogEntry(t *testing.T) {
	runWithValidators(t, false, func(r *rig, v *validators) {
		r.log.batches = true
		res, err := r.commitBlock(r.preparedBlock(), receiptMail)
		r.mustDecide(res, err, txn.Commit)
		if got := r.log.AppliedIndex(); got != 1 {
			t.Errorf("the block took %d entries: %v", got, r.log.entries)
		}
		v.wantAsked(t, "a", "b")
	})
}

func TestBlockIsValidatedAfterTheBranchesThatDecreePrepares(t *testing.T) {
	runWithValidators(t, false, func(r *rig, v *validators) {
		id := r.beginInteractive()
		vote := r.enlistExternal(context.Background(), id, "a", true)
		release := r.holdPrepare("b", id)
		p := txn.Prepare{ID: id, Votes: []txn.BranchVote{vote}, Branches: []txn.Branch{txn.NewBranch("b", nil)}}
		wait := inBackground(func() (Result, error) { return r.c.Seal(context.Background(), p, WaitDelivery) })
		time.Sleep(100 * time.Millisecond)
		v.wantAsked(t)
		release()
		err := wait()
		r.mustDecide(ResultOf(r.stored(id)), err, txn.Commit)
		v.wantAsked(t, "a", "b")
	})
}

func TestBranchThatIsPreparedEarlyIsValidatedAtTheCommit(t *testing.T) {
	runWithValidators(t, false, func(r *rig, v *validators) {
		v.script(conflictAtB)
		id := r.beginInteractive()
		if _, err := r.c.EnlistPrepared(context.Background(), id, txn.NewBranch("b", nil)); err != nil {
			t.Fatal(err)
		}
		v.wantAsked(t)
		res, err := r.c.Commit(context.Background(), id, nil, WaitDelivery)
		r.wantConflictAt(res, err, 1)
	})
}

func TestBranchThatIsPreparedDuringValidationRepeatsIt(t *testing.T) {
	runWithValidators(t, false, func(r *rig, v *validators) {
		id := r.beginInteractive()
		vote := r.enlistExternal(context.Background(), id, "a", true)
		v.script(func(context.Context, string) (participants.Vote, error) {
			v.script(nil)
			_, err := r.c.EnlistPrepared(context.Background(), id, txn.NewBranch("b", nil))
			return participants.Yes(), err
		})
		res, err := r.c.Commit(context.Background(), id, []txn.BranchVote{vote}, WaitDelivery)
		r.mustDecide(res, err, txn.Commit)
		v.wantAsked(t, "a", "a", "b")
	})
}

func TestNewLeaderValidatesAgain(t *testing.T) {
	runWithValidators(t, false, func(r *rig, v *validators) {
		id := r.beginInteractive()
		votes := []txn.BranchVote{r.enlistExternal(context.Background(), id, "b", true)}
		r.depose()
		// The log has every vote of this transaction and no decision, so the new leader has nothing to prepare.
		r.log.Propose(r.log.Cluster().Epoch, txn.Prepare{ID: id, Votes: votes}, func(*txn.Transaction, error) {})
		time.Sleep(100 * time.Millisecond)
		if state := r.stored(id).State; state != txn.Preparing {
			t.Fatalf("the transaction is %s", state)
		}
		v.script(conflictAtB)
		r.lead()
		time.Sleep(100 * time.Millisecond)
		r.wantConflictAt(ResultOf(r.stored(id)), nil, 1)
	})
}

func TestConflictIsFoundBeforeTheLastPrepare(t *testing.T) {
	runWithValidators(t, true, func(r *rig, v *validators) {
		r.mustRun(transfer(r.id(), "a", "b", "c"), txn.Commit)
		v.script(conflictAtB)
		s := transfer(r.id(), "a", "b", "c")
		res, err := r.run(context.Background(), s)
		r.wantConflictAt(res, err, 2)
		r.wantCalls("c", s.ID, participanttest.Abort)
	})
}
