//test:race

package reconcile_test

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/coordinator/internal/drivers"
	"github.com/decree-tx/decree/coordinator/internal/reconcile"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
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
		decide(ids[0], txn.Commit, nil) // It delivers the batch first.
	})
}

func TestBatchScanLogsOnlyFailures(t *testing.T) {
	var log strings.Builder
	ct.RunWithBatches(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Depose()
		r.SetLogger(hclog.New(&hclog.LoggerOptions{Output: &log, Level: hclog.Debug}))
		r.Fakes["a"].Script(participanttest.Recover, participanttest.AnyTx, participanttest.Answer{Err: errors.New("down"), Stay: true})
		r.Lead()
		time.Sleep(r.Config.OrphanGrace + time.Second) // The end of the term must not interrupt a scan for batches.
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

var errProposed = errors.New("the command was proposed")

// refusingTerm is a reconcile.Term that drives nothing, and fails every command with errProposed.
type refusingTerm struct{ reconcile.Term }

func (refusingTerm) ProposeAll(_ context.Context, commands ...txn.Command) ([]*txn.Transaction, error) {
	if len(commands) == 0 {
		return nil, nil
	}
	return make([]*txn.Transaction, len(commands)), errProposed
}

func (refusingTerm) Resume(...txn.TxID) error { return nil }

func (refusingTerm) Branch(_ string, id txn.TxID, number int) participants.Branch {
	return participants.Branch{Cluster: "test-cluster", TxID: id, Number: number}
}

// newJob returns a job that sees the rig's log and participants, but changes neither.
func newJob(r *ct.Rig) (job *reconcile.Job, end func()) {
	env, end := r.NewEnv(r.Drivers)
	return reconcile.New(env, refusingTerm{}, reconcile.Config{Pool: drivers.NewPool(env, ct.IdleTerm{})}), end
}

func TestBatchScanSkipsParticipantsWithoutBatches(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		job, end := newJob(r)
		defer end()
		if job.ScanBatches() {
			r.T.Error("the scan expects batches")
		}
	})
}

func TestOnlyAnUnresolvedBatchDelaysADecision(t *testing.T) {
	ct.RunWithBatches(t, coordinator.Config{}, func(r *ct.Rig) {
		finished := r.MustRun(ct.Transfer(r.NewID(), "a"), txn.Commit).Transaction.ID
		lost, other, batch := r.NewID(), r.NewID(), txn.BatchID(r.Log.Now(), 1)
		r.Restore(r.Save())
		job, end := newJob(r)
		defer end()
		// check returns nil if the decision gets as far as its proposal.
		check := func(id txn.TxID) error {
			api := reconcile.API(func() *reconcile.Job { return job })
			_, err := api.Arbitrate(context.Background(), []txn.Command{txn.Arbitrate{ID: id, Decision: txn.Abort}}, false)
			if errors.Is(err, errProposed) {
				return nil
			}
			return cmp.Or(err, errors.New("nothing was proposed"))
		}
		want := func(what string, id txn.TxID, want error) {
			if err := check(id); !errors.Is(err, want) {
				r.T.Errorf("%s: got %v, want %v", what, err, want)
			}
		}
		time.Sleep(2 * txn.MaxSkew)
		synctest.Wait()
		r.Fakes["a"].Script(participanttest.Abort, participanttest.AnyTx, participanttest.Answer{Fate: participanttest.Dropped, Stay: true})
		r.Fakes["a"].Stage(r.Branch(other, 1))
		r.Fakes["a"].Stage(r.Branch(txn.BatchID(r.Log.Now(), 2), 1))
		want("beside a lost transaction and a new batch", lost, nil)

		r.Fakes["a"].Stage(r.Branch(batch, 1))
		want("beside a lost batch", lost, coordinator.ErrBatchFirst)
		want("a finished transaction", finished, nil)
		want("a new transaction", r.NewID(), nil)
		want("another batch", txn.BatchID(batch.Time(), 3), nil)
		r.FailBarriers(true)
		if err := check(lost); err == nil || errors.Is(err, coordinator.ErrBatchFirst) {
			r.T.Errorf("got %v, want the failure to collect evidence", err)
		}
		r.FailBarriers(false)

		r.Arbitrate(txn.Abort, batch)
		want("beside an aborted batch that is still prepared", lost, nil)
	})
}
