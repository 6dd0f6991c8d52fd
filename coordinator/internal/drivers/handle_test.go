//test:race

package drivers_test

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// The driver of a changed registration is reopened once its calls in flight have ended. The driver of a
// deleted registration is closed.
func TestDriverFollowsRegistrationChanges(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Depose()
		opened := &revisionRecorder{Driver: r.Drivers["fake"]}
		r.Drivers["fake"] = opened
		r.Lead()
		r.MustRun(ct.Transfer(r.NewID(), "a", "b"), txn.Commit)
		r.Register("a", 2)
		r.MustRun(ct.Transfer(r.NewID(), "a", "b"), txn.Commit)
		if got := opened.latest.Load(); got != 2 {
			t.Errorf("a is open at revision %d", got)
		}
		// The change waits for a call in flight, and both transactions commit.
		slow := r.NewID()
		r.Fakes["a"].Script(participanttest.Prepare, slow, participanttest.Answer{Delay: time.Second})
		inFlight := r.Submit(context.Background(), ct.Transfer(slow, "a", "b"))
		time.Sleep(time.Second / 2)
		r.Register("a", 3)
		r.MustRun(ct.Transfer(r.NewID(), "a", "b"), txn.Commit)
		r.MustEnd(inFlight, txn.Commit)
		if got := opened.latest.Load(); got != 3 {
			t.Errorf("a is open at revision %d", got)
		}
		r.Log.Mu.Lock()
		delete(r.Log.Registrations, "c")
		r.Log.Mu.Unlock()
		time.Sleep(2 * r.Config.ScanInterval)
		if slices.ContainsFunc(r.Coordinator.Loads(), func(l coordinator.Load) bool { return l.Participant == "c" }) {
			t.Error("a deleted participant keeps its queue")
		}
		if _, err := r.Coordinator.Check(context.Background(), "c"); !errors.Is(err, coordinator.ErrUnknownParticipant) {
			t.Errorf("check of a deleted participant: %v", err)
		}
		r.Fakes["b"].Stage(participants.Branch{Cluster: r.Log.ClusterID(), TxID: r.NewID(), Number: 1, Epoch: r.Epoch})
		if got, err := r.Coordinator.Check(context.Background(), "b"); err != nil || got.Prepared != 1 || !got.Recovers {
			t.Errorf("check: %+v, %v", got, err)
		}
	})
}

// revisionRecorder records the revision with which the participant a was last opened.
type revisionRecorder struct {
	participants.Driver
	latest atomic.Uint64
}

func (d *revisionRecorder) Open(ctx context.Context, r participants.Registration, log hclog.Logger) (participants.Participant, error) {
	if r.Name == "a" {
		d.latest.Store(r.Revision)
	}
	return d.Driver.Open(ctx, r, log)
}
