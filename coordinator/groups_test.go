package coordinator_test

import (
	"context"
	"errors"
	"testing"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/group"
	"github.com/decree-tx/decree/fsm/txn"
)

// Every call rejects a transaction of another group before anything is written or sent, and the scan does not
// touch its prepared branches (R1, R6).

func TestAnotherGroupsTransactionIsRefusedByEveryCall(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Join(group.Group{Number: 1, Of: 2})
		own, foreign := r.IDOf(group.Group{Number: 1, Of: 2}), r.IDOf(group.Group{Number: 2, Of: 2})
		before := r.Log.Index
		for name, call := range map[string]func(ctx context.Context) error{
			"submit": func(ctx context.Context) error { _, err := r.Run(ctx, ct.Transfer(foreign, "a", "b")); return err },
			"begin":  func(ctx context.Context) error { _, err := r.Coordinator.Begin(ctx, foreign, 0); return err },
			"enlist": func(ctx context.Context) error {
				_, err := r.Coordinator.Enlist(ctx, foreign, txn.NewBranch("a", nil))
				return err
			},
			"commit": func(ctx context.Context) error {
				_, err := r.Coordinator.Commit(ctx, foreign, nil, coordinator.WaitDecision)
				return err
			},
			"abort": func(ctx context.Context) error {
				_, err := r.Coordinator.Abort(ctx, foreign, "", coordinator.WaitDecision)
				return err
			},
			"inquire":  func(ctx context.Context) error { _, err := r.Coordinator.Inquire(ctx, foreign); return err },
			"examine":  func(ctx context.Context) error { _, _, err := r.Coordinator.Examine(ctx, foreign, 1); return err },
			"evidence": func(ctx context.Context) error { _, err := r.Coordinator.Evidence(ctx, foreign); return err },
		} {
			if err := call(context.Background()); !errors.Is(err, txn.ErrOtherGroup) || errors.Is(err, txn.ErrUnknown) {
				t.Errorf("%s: %v", name, err)
			}
		}
		if r.Log.Index != before || driven(r) != 0 {
			t.Errorf("%d entries were written, %d are driven", r.Log.Index-before, driven(r))
		}
		r.WantCalls("a", foreign)
		_, err := r.Coordinator.Arbitrate(context.Background(), []txn.Command{txn.Arbitrate{ID: foreign, Decision: txn.Commit}}, false)
		if !errors.Is(err, txn.ErrOtherGroup) {
			t.Errorf("arbitrate: %v", err)
		}
		r.MustRun(ct.Transfer(own, "a", "b"), txn.Commit)
	})
}

// If the cluster is assigned its group while a submission is being admitted, it rejects the submission before
// sending a prepare (R4). The test assigns the group between the check of the txid and the lookup of the
// participants, which a real client could not time.
func TestGroupIsCheckedAfterTheParticipants(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		g := group.Group{Number: 1, Of: 2}
		foreign := r.IDOf(group.Group{Number: 2, Of: 2})
		onLookup := func(do func()) {
			r.Log.Mu.Lock()
			defer r.Log.Mu.Unlock()
			r.Log.OnParticipantLookup = do
		}
		onLookup(func() { r.Log.ClusterState.Group = g })
		_, err := r.Run(context.Background(), ct.Transfer(foreign, "a", "b"))
		onLookup(nil)
		if !errors.Is(err, txn.ErrOtherGroup) {
			t.Errorf("got %v, want ErrOtherGroup", err)
		}
		r.WantCalls("a", foreign)
		r.WantCalls("b", foreign)
	})
}
