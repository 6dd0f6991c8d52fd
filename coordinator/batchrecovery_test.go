package coordinator

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest"
)

// The clients' clocks pass the end of the lost period before the leader's does.
func TestBatchCommitsRightAfterARestore(t *testing.T) {
	runWithBatches(t, Config{}, func(r *rig) {
		r.restore(r.save())
		time.Sleep(txn.MaxSkew - time.Minute)
		var calls []*submission
		for _, name := range []string{"first", "second", "third"} {
			id := txn.KeyedID(txn.Owner{}, name, r.log.Now().Add(2*time.Minute))
			calls = append(calls, r.submit(background, transfer(id, "b", "a")))
			synctest.Wait()
		}
		r.wantBatched(calls, false, true, true)
	})
}

// The members have no evidence until the operator's commit of their batch has reached a database.
func TestMemberIsNotDecidedBeforeItsBatchIsDelivered(t *testing.T) {
	runWithBatches(t, Config{}, func(r *rig) {
		empty := r.save()
		ids, _ := r.submitTogether("ok", "ok")
		batch := r.preparedBatch()
		r.restore(empty)
		decide := func(id txn.TxID, d txn.Decision, want error) {
			t.Helper()
			if _, err := r.c.Arbitrate(background, []txn.Command{txn.Arbitrate{ID: id, Decision: d}}); !errors.Is(err, want) {
				r.t.Fatalf("%s of %s: got %v, want %v", d, id, err, want)
			}
		}
		for _, f := range r.fakes {
			f.Script(commitOp, batch, participanttest.Answer{Fate: participanttest.Dropped, Stay: true})
		}
		decide(batch, txn.Commit, nil)
		decide(ids[0], txn.Abort, ErrBatchFirst)
		for _, f := range r.fakes {
			f.Unscript(commitOp, batch)
		}
		decide(batch, txn.Commit, nil)
		decide(ids[0], txn.Commit, nil)
	})
}
