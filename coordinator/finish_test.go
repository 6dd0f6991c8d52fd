package coordinator_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// When the whole cluster shuts down, Finish admits nothing new, leaves nothing prepared at reachable
// participants, and names the unreachable ones, all within a bounded time (R7, R14).

func TestFinishLeavesNothingPrepared(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		quick, slow, open := r.NewID(), r.NewID(), r.NewID()
		r.Fakes["b"].Script(participanttest.Prepare, quick, participanttest.Answer{Delay: coordinator.FinishVoteTimeout / 2})
		r.Fakes["b"].Script(participanttest.Prepare, slow, participanttest.Answer{Delay: 9 * time.Second})
		committed := r.Submit(context.Background(), ct.Transfer(quick, "a", "b"))
		aborted := r.Submit(context.Background(), ct.Transfer(slow, "a", "b"))
		if _, err := r.Coordinator.Begin(context.Background(), open, time.Hour); err != nil {
			t.Fatal(err)
		}
		external := txn.NewBranch("c", nil)
		external.External = true
		if _, err := r.Coordinator.Enlist(context.Background(), open, external); err != nil {
			t.Fatal(err)
		}
		staged := r.Branch(open, 1)
		staged.Epoch = r.Epoch
		r.Fakes["c"].Stage(staged)
		orphan := r.Branch(r.NewID(), 1) // its leader failed before staging it
		orphan.Epoch = r.Epoch
		r.Fakes["c"].Stage(orphan)

		began := time.Now()
		if err := r.Coordinator.Finish(context.Background()); err != nil {
			t.Error(err)
		}
		if took := time.Since(began); took < coordinator.FinishVoteTimeout || took > coordinator.FinishVoteTimeout+time.Second {
			t.Errorf("it took %s", took)
		}
		r.MustEnd(committed, txn.Commit)
		r.MustEnd(aborted, txn.Abort)
		for _, id := range []txn.TxID{quick, slow, open} {
			if tx := r.Stored(id); !tx.State.Finished() {
				t.Errorf("%s is %s", id, tx.State)
			}
		}
		for name, f := range r.Fakes {
			if n := f.Held(); n > 0 {
				t.Errorf("%s holds %d branches prepared", name, n)
			}
		}

		var busy *coordinator.BusyError
		if _, err := r.Coordinator.Submit(context.Background(), ct.Transfer(r.NewID(), "a")); !errors.As(err, &busy) {
			t.Errorf("a new transaction is answered with %v", err)
		}
	})
}

func TestFinishGivesUpOnUnreachableParticipants(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		id := r.NewID()
		r.Fakes["b"].Script(participanttest.Commit, id, participanttest.Answer{Err: ct.ErrDown, Stay: true})
		result, err := r.Run(context.Background(), coordinator.Submission{ID: id, Wait: coordinator.WaitDecision, Branches: ct.Transfer(id, "a", "b").Branches})
		r.MustDecide(result, err, txn.Commit)
		began := time.Now()
		if err := r.Coordinator.Finish(context.Background()); err == nil || err.Error() != "branches may remain prepared at b" {
			t.Errorf("Finish returned %v", err)
		}
		if took := time.Since(began); took > coordinator.FinishVoteTimeout {
			t.Errorf("it took %s", took)
		}
		if at := r.Fakes["a"].State(r.Branch(id, 1)); at != participants.StatusCommitted {
			t.Errorf("a is %s", at)
		}

		r.Fakes["b"].Unscript(participanttest.Commit, id)
		r.Fakes["b"].Script(participanttest.Commit, id, participanttest.Answer{Delay: time.Hour, Stay: true})
		bound, cancel := context.WithTimeout(context.Background(), 3*time.Second)
		defer cancel()
		if err := r.Coordinator.Finish(bound); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("with a participant that hangs Finish returned %v", err)
		}
		r.Fakes["b"].Unscript(participanttest.Commit, id)
	})
}
