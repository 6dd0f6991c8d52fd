package coordinator

import (
	"context"
	"testing"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/recovery"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// leaveOrphan prepares a branch at participant a, as if a leader had failed before staging it.
func (r *rig) leaveOrphan(id txn.TxID) participants.Branch {
	b := r.branch(id, 1)
	b.Digest = transfer(id, "a").Branches[0].Digest
	r.fakes["a"].Stage(b)
	return b
}

func TestKeyedRetryEndsOnlyItsOwnOrphan(t *testing.T) {
	run(t, Config{OrphanGrace: time.Hour}, func(r *rig) {
		own, byTxID := r.leaveOrphan(txn.KeyedID(anonymous, "o1", r.log.Now())), r.leaveOrphan(r.id())
		time.Sleep(time.Second)
		r.mustRun(keyedTransfer("o1", "a"), txn.Commit)
		time.Sleep(recovery.KeysPause)
		if s := r.fakes["a"].State(own); s != participants.StatusAborted {
			t.Errorf("the first run of the key is %s", s)
		}
		r.mustRun(transfer(byTxID.TxID, "a"), txn.Commit)
	})
}

// The old leader's prepare may complete only after the retry has started to wait for its locks.
func TestKeyedRetryEndsAnOrphanThatAppearsLater(t *testing.T) {
	run(t, Config{OrphanGrace: time.Hour}, func(r *rig) {
		first := txn.KeyedID(anonymous, "o1", r.log.Now())
		time.Sleep(time.Second)
		lock := make(chan struct{})
		r.fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Hold: lock})
		retry := r.submit(context.Background(), keyedTransfer("o1", "a"))
		time.Sleep(time.Second)
		own := r.leaveOrphan(first)
		time.Sleep(2 * recovery.KeysPause)
		if s := r.fakes["a"].State(own); s != participants.StatusAborted {
			t.Errorf("the first run of the key is %s", s)
		}
		close(lock)
		r.mustEnd(retry, txn.Commit)
	})
}

func TestKeyedScansStopAfterTheFirstOrphanScan(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		time.Sleep(r.config.OrphanGrace + time.Second)
		before := r.fakes["a"].Count(participanttest.Recover, participanttest.AnyTx)
		r.mustRun(keyedTransfer("o1", "a"), txn.Commit)
		time.Sleep(time.Second)
		if n := r.fakes["a"].Count(participanttest.Recover, participanttest.AnyTx) - before; n != 0 {
			t.Errorf("a keyed request caused %d scans", n)
		}
	})
}
