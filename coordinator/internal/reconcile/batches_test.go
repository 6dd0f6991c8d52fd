package reconcile_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest"
)

func TestOperatorDecidesBatchesFirstAfterARestore(t *testing.T) {
	ct.RunWithBatches(t, coordinator.Config{}, func(r *ct.Rig) {
		other := r.NewID()
		ids, _ := r.SubmitTogether("ok", "ok")
		batch := r.PreparedBatch()
		r.Depose()
		r.Fakes["a"].Stage(r.Branch(other, 1))
		r.Log.Mu.Lock()
		r.Log.ClusterState.Restored = txn.Restored{Epoch: 2, Until: r.Log.Now()}
		r.Log.Mu.Unlock()
		r.Lead()
		if list, _, _, err := r.Coordinator.Unresolved(context.Background()); err != nil || len(list) != 2 || list[0].ID != batch {
			t.Fatalf("got %v and %v, want the batch first", list, err)
		}
		for i, step := range []struct {
			id   txn.TxID
			want error
		}{{ids[0], coordinator.ErrBatchFirst}, {other, nil}, {batch, nil}, {ids[0], nil}} {
			if _, err := r.Coordinator.Arbitrate(context.Background(), []txn.Command{txn.Arbitrate{ID: step.id, Decision: txn.Abort}}, false); !errors.Is(err, step.want) {
				t.Fatalf("decision %d: got %v, want %v", i, err, step.want)
			}
		}
	})
}

// The members have no evidence until the operator's commit of their batch has reached a database.
func TestMemberIsNotDecidedBeforeItsBatchIsDelivered(t *testing.T) {
	ct.RunWithBatches(t, coordinator.Config{}, func(r *ct.Rig) {
		empty := r.Save()
		ids, _ := r.SubmitTogether("ok", "ok")
		batch := r.PreparedBatch()
		r.Restore(empty)
		decide := func(id txn.TxID, d txn.Decision, want error) {
			t.Helper()
			if _, err := r.Coordinator.Arbitrate(context.Background(), []txn.Command{txn.Arbitrate{ID: id, Decision: d}}, false); !errors.Is(err, want) {
				r.T.Fatalf("%s of %s: got %v, want %v", d, id, err, want)
			}
		}
		for _, f := range r.Fakes {
			f.Script(participanttest.Commit, batch, participanttest.Answer{Fate: participanttest.Dropped, Stay: true})
		}
		decide(batch, txn.Commit, nil)
		decide(ids[0], txn.Abort, coordinator.ErrBatchFirst)
		for _, f := range r.Fakes {
			f.Unscript(participanttest.Commit, batch)
		}
		decide(batch, txn.Commit, nil)
		decide(ids[0], txn.Commit, nil)
	})
}

func TestBatchScanLogsOnlyFailures(t *testing.T) {
	var log strings.Builder
	ct.RunWithBatches(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Depose()
		r.SetLogger(hclog.New(&hclog.LoggerOptions{Output: &log, Level: hclog.Debug}))
		r.Fakes["a"].Script(participanttest.Recover, participanttest.AnyTx, participanttest.Answer{Err: errors.New("down"), Stay: true})
		r.Lead()
		time.Sleep(r.Config.OrphanGrace / 2)
	})
	const failure = "cannot scan for orphaned batches"
	for line := range strings.Lines(log.String()) {
		if strings.Contains(line, failure) && !strings.Contains(line, "down") {
			t.Errorf("a successful scan logged %s", line)
		}
	}
	if !strings.Contains(log.String(), failure) {
		t.Errorf("the failure is not in the log:\n%s", &log)
	}
}
