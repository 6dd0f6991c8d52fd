package coordinator

// Every call rejects a transaction of another group before anything is written or sent, and the scan does not
// touch its prepared branches (R1, R6).

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/group"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// idOf returns a txid that belongs to a group.
func (r *rig) idOf(g group.Group) txn.TxID {
	for {
		if id := r.id(); g.Takes(id) {
			return id
		}
	}
}

// join assigns the cluster to a group.
func (r *rig) join(g group.Group) {
	r.log.mu.Lock()
	defer r.log.mu.Unlock()
	r.log.cluster.Group = g
}

func TestAnotherGroupsTransactionIsRefusedByEveryCall(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		r.join(group.Group{Number: 1, Of: 2})
		own, foreign := r.idOf(group.Group{Number: 1, Of: 2}), r.idOf(group.Group{Number: 2, Of: 2})
		before := r.log.index
		for name, call := range map[string]func(ctx context.Context) error{
			"submit": func(ctx context.Context) error { _, err := r.run(ctx, transfer(foreign, "a", "b")); return err },
			"begin":  func(ctx context.Context) error { _, err := r.c.Begin(ctx, foreign, 0); return err },
			"enlist": func(ctx context.Context) error {
				_, err := r.c.Enlist(ctx, foreign, txn.NewBranch("a", nil))
				return err
			},
			"commit":   func(ctx context.Context) error { _, err := r.c.Commit(ctx, foreign, nil, WaitDecision); return err },
			"abort":    func(ctx context.Context) error { _, err := r.c.Abort(ctx, foreign, "", WaitDecision); return err },
			"inquire":  func(ctx context.Context) error { _, err := r.c.Inquire(ctx, foreign); return err },
			"examine":  func(ctx context.Context) error { _, _, err := r.c.Examine(ctx, foreign, 1); return err },
			"evidence": func(ctx context.Context) error { _, err := r.c.Evidence(ctx, foreign); return err },
		} {
			if err := call(context.Background()); !errors.Is(err, txn.ErrOtherGroup) || errors.Is(err, txn.ErrUnknown) {
				t.Errorf("%s: %v", name, err)
			}
		}
		if r.log.index != before || driven(r) != 0 {
			t.Errorf("%d entries were written, %d are driven", r.log.index-before, driven(r))
		}
		r.wantCalls("a", foreign)
		_, err := r.c.Arbitrate(context.Background(), []txn.Command{txn.Arbitrate{ID: foreign, Decision: txn.Commit}}, false)
		if !errors.Is(err, txn.ErrOtherGroup) {
			t.Errorf("arbitrate: %v", err)
		}
		r.mustRun(transfer(own, "a", "b"), txn.Commit)
	})
}

// Only a faulty participant can have another group's branch prepared under this cluster's id. The scan
// neither writes a tombstone for that branch nor ends it, but still ends other orphans.
func TestScanIgnoresAnotherGroupsBranches(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		r.join(group.Group{Number: 1, Of: 2})
		foreign := r.branch(r.idOf(group.Group{Number: 2, Of: 2}), 1)
		orphan := r.branch(r.idOf(group.Group{Number: 1, Of: 2}), 1)
		foreign.Epoch, orphan.Epoch = r.epoch, r.epoch
		r.fakes["a"].Stage(foreign)
		r.fakes["a"].Stage(orphan)
		time.Sleep(3 * r.config.ScanInterval)
		if s := r.fakes["a"].State(foreign); s != participants.StatusPrepared || r.stored(foreign.TxID) != nil {
			t.Errorf("the foreign branch is %s, and the log has %v", s, r.stored(foreign.TxID))
		}
		if s := r.fakes["a"].State(orphan); s != participants.StatusAborted {
			t.Errorf("the orphan is %s", s)
		}
		r.fakes["a"].Abort(context.Background(), foreign) // as an operator would, at the participant
	})
}

// If the cluster is assigned its group while a submission is being admitted, it rejects the submission before
// sending a prepare (R4). The test assigns the group between the check of the txid and the lookup of the
// participants, which a real client could not time.
func TestGroupIsCheckedAfterTheParticipants(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		g := group.Group{Number: 1, Of: 2}
		foreign := r.idOf(group.Group{Number: 2, Of: 2})
		onLookup := func(do func()) {
			r.log.mu.Lock()
			defer r.log.mu.Unlock()
			r.log.onParticipantLookup = do
		}
		onLookup(func() { r.log.cluster.Group = g })
		_, err := r.run(context.Background(), transfer(foreign, "a", "b"))
		onLookup(nil)
		if !errors.Is(err, txn.ErrOtherGroup) {
			t.Errorf("got %v, want ErrOtherGroup", err)
		}
		r.wantCalls("a", foreign)
		r.wantCalls("b", foreign)
	})
}
