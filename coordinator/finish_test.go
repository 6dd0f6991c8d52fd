package coordinator

// When the whole cluster shuts down, Finish admits nothing new, leaves nothing prepared at reachable
// participants, and names the unreachable ones, all within a bounded time (R7, R14).

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

func TestFinishLeavesNothingPrepared(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		quick, slow, open := r.id(), r.id(), r.id()
		r.fakes["b"].Script(participanttest.Prepare, quick, participanttest.Answer{Delay: FinishVoteTimeout / 2})
		r.fakes["b"].Script(participanttest.Prepare, slow, participanttest.Answer{Delay: 9 * time.Second})
		committed := r.submit(context.Background(), transfer(quick, "a", "b"))
		aborted := r.submit(context.Background(), transfer(slow, "a", "b"))
		if _, err := r.c.Begin(context.Background(), open, time.Hour); err != nil {
			t.Fatal(err)
		}
		external := txn.NewBranch("c", nil)
		external.External = true
		if _, err := r.c.Enlist(context.Background(), open, external); err != nil {
			t.Fatal(err)
		}
		staged := r.branch(open, 1)
		staged.Epoch = r.epoch
		r.fakes["c"].Stage(staged)
		orphan := r.branch(r.id(), 1) // its leader failed before staging it
		orphan.Epoch = r.epoch
		r.fakes["c"].Stage(orphan)

		began := time.Now()
		if err := r.c.Finish(context.Background()); err != nil {
			t.Error(err)
		}
		if took := time.Since(began); took < FinishVoteTimeout || took > FinishVoteTimeout+time.Second {
			t.Errorf("it took %s", took)
		}
		r.mustEnd(committed, txn.Commit)
		r.mustEnd(aborted, txn.Abort)
		for _, id := range []txn.TxID{quick, slow, open} {
			if tx := r.stored(id); !tx.State.Finished() {
				t.Errorf("%s is %s", id, tx.State)
			}
		}
		for name, f := range r.fakes {
			if n := f.Held(); n > 0 {
				t.Errorf("%s holds %d branches prepared", name, n)
			}
		}

		var busy *BusyError
		if _, err := r.c.Submit(context.Background(), transfer(r.id(), "a")); !errors.As(err, &busy) {
			t.Errorf("a new transaction is answered with %v", err)
		}
	})
}

func TestFinishGivesUpOnUnreachableParticipants(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		id := r.id()
		r.fakes["b"].Script(participanttest.Commit, id, participanttest.Answer{Err: errDown, Stay: true})
		result, err := r.run(context.Background(), Submission{ID: id, Wait: WaitDecision, Branches: transfer(id, "a", "b").Branches})
		r.mustDecide(result, err, txn.Commit)
		began := time.Now()
		if err := r.c.Finish(context.Background()); !errors.Is(err, ErrParticipantsUnreachable) || !strings.HasSuffix(err.Error(), ": b") {
			t.Errorf("Finish returned %v", err)
		}
		if took := time.Since(began); took > FinishVoteTimeout {
			t.Errorf("it took %s", took)
		}
		if at := r.fakes["a"].State(r.branch(id, 1)); at != participants.StatusCommitted {
			t.Errorf("a is %s", at)
		}

		r.fakes["b"].Unscript(participanttest.Commit, id)
		r.fakes["b"].Script(participanttest.Commit, id, participanttest.Answer{Delay: time.Hour, Stay: true})
		bound, cancel := context.WithTimeout(context.Background(), 3*time.Second)
		defer cancel()
		if err := r.c.Finish(bound); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("with a participant that hangs Finish returned %v", err)
		}
		r.fakes["b"].Unscript(participanttest.Commit, id)
	})
}
