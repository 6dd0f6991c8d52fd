package maintenance_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/participants/participanttest"
)

func TestRepointFollowsTheHeldStagings(t *testing.T) {
	ct.RunWithDatabases(t, func(r *ct.Rig) {
		held, late := r.PreparedBlock(), r.PreparedBlock()
		err := errors.Join(r.Coordinator.Start(context.Background(), held), r.Coordinator.Repoint(context.Background(), "a", func(context.Context) error {
			if r.Stored(held.ID) == nil {
				t.Error("the registration can change before the log has the block")
			}
			if _, busy := errors.AsType[*coordinator.BusyError](r.Coordinator.Start(context.Background(), late)); !busy {
				t.Error("a block was admitted during the change")
			}
			return nil
		}))
		if err = errors.Join(err, r.Coordinator.Start(context.Background(), late)); err != nil {
			t.Error(err)
		}
	})
}

// A client's Check call belongs to the term. It is canceled when the term ends, and none may start
// afterwards, because it would keep the resource open forever (R3).
func TestCheckEndsWithItsTerm(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		time.Sleep(time.Second) // the first scan is over
		r.Fakes["a"].Script(participanttest.Recover, participanttest.AnyTx, participanttest.Answer{Hold: make(chan struct{})})
		errs := make(chan error, 1)
		go func() {
			_, err := r.Coordinator.Check(context.Background(), "a")
			errs <- err
		}()
		synctest.Wait()
		start := time.Now()
		r.Depose()
		if took := time.Since(start); took != 0 { // virtual
			t.Errorf("the term's end waited %s for a check", took)
		}
		if err := <-errs; !errors.Is(err, coordinator.ErrNotLeader) {
			t.Errorf("the check in progress: %v", err)
		}
		if _, err := r.Coordinator.Check(context.Background(), "a"); !errors.Is(err, coordinator.ErrNotLeader) {
			t.Errorf("a check after the term: %v", err)
		}
		r.Lead()
	})
}

func TestVerifyingAnUnknownParticipantAddsNoLoad(t *testing.T) {
	ct.Run(t, coordinator.Config{Databases: &ct.Lineages{}}, func(r *ct.Rig) {
		if _, err := r.Coordinator.VerifyCommits(context.Background(), "nobody"); !errors.Is(err, coordinator.ErrUnknownParticipant) {
			t.Errorf("got %v, want ErrUnknownParticipant", err)
		}
		if slices.ContainsFunc(r.Coordinator.Loads(), func(l coordinator.Load) bool { return l.Participant == "nobody" }) {
			t.Error("the leader reports a load for a name that is not registered")
		}
	})
}
