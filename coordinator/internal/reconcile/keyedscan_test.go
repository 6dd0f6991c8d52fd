package reconcile_test

import (
	"context"
	"testing"
	"time"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/coordinator/internal/recovery"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// leaveOrphan prepares a branch at participant a, as if a leader had failed before staging it.
func leaveOrphan(r *ct.Rig, id txn.TxID) participants.Branch {
	b := r.Branch(id, 1)
	b.Digest = ct.Transfer(id, "a").Branches[0].Digest
	r.Fakes["a"].Stage(b)
	return b
}

func TestKeyedRetryEndsOnlyItsOwnOrphan(t *testing.T) {
	ct.Run(t, coordinator.Config{OrphanGrace: time.Hour}, func(r *ct.Rig) {
		own, byTxID := leaveOrphan(r, txn.KeyedID(ct.Anonymous, "o1", r.Log.Now())), leaveOrphan(r, r.NewID())
		time.Sleep(time.Second)
		r.MustRun(ct.KeyedTransfer("o1", "a"), txn.Commit)
		time.Sleep(recovery.KeysPause)
		if s := r.Fakes["a"].State(own); s != participants.StatusAborted {
			t.Errorf("the first run of the key is %s", s)
		}
		r.MustRun(ct.Transfer(byTxID.TxID, "a"), txn.Commit)
	})
}

// The old leader's prepare may complete only after the retry has started to wait for its locks.
func TestKeyedRetryEndsAnOrphanThatAppearsLater(t *testing.T) {
	ct.Run(t, coordinator.Config{OrphanGrace: time.Hour}, func(r *ct.Rig) {
		first := txn.KeyedID(ct.Anonymous, "o1", r.Log.Now())
		time.Sleep(time.Second)
		lock := make(chan struct{})
		r.Fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Hold: lock})
		retry := r.Submit(context.Background(), ct.KeyedTransfer("o1", "a"))
		time.Sleep(time.Second)
		own := leaveOrphan(r, first)
		time.Sleep(2 * recovery.KeysPause)
		if s := r.Fakes["a"].State(own); s != participants.StatusAborted {
			t.Errorf("the first run of the key is %s", s)
		}
		close(lock)
		r.MustEnd(retry, txn.Commit)
	})
}

func TestKeyedScansStopAfterTheFirstOrphanScan(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		time.Sleep(r.Config.OrphanGrace + time.Second)
		before := r.Fakes["a"].Count(participanttest.Recover, participanttest.AnyTx)
		r.MustRun(ct.KeyedTransfer("o1", "a"), txn.Commit)
		time.Sleep(time.Second)
		if n := r.Fakes["a"].Count(participanttest.Recover, participanttest.AnyTx) - before; n != 0 {
			t.Errorf("a keyed request caused %d scans", n)
		}
	})
}
