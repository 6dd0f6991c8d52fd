package coordinator_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// The clients' clocks pass the end of the lost period before the leader's does.
func TestBatchCommitsRightAfterARestore(t *testing.T) {
	ct.RunWithBatches(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Restore(r.Save())
		time.Sleep(txn.MaxSkew - time.Minute)
		var calls []*ct.Pending
		for _, name := range []string{"first", "second", "third"} {
			id := txn.KeyedID(txn.Owner{}, name, r.Log.Now().Add(2*time.Minute))
			calls = append(calls, r.Submit(context.Background(), ct.Transfer(id, "b", "a")))
			synctest.Wait()
		}
		wantBatched(r, calls, false, true, true)
	})
}

// failedOver is a database after a failover. It has the members' commits exactly if it has their batch's. It
// affects only the calls whose context carries it, so that the coordinator's own checks do not interfere.
type failedOver struct {
	batch           participants.Status
	commitErr       error
	failingCheck    int // counted from 1
	checks, commits int
}

type (
	failedOverKey    struct{}
	failedOverDriver struct{ ct.BatchDriver }
	failedOverFake   struct{ ct.BatchFake }
)

func (d failedOverDriver) Open(ctx context.Context, r participants.Registration, log hclog.Logger) (participants.Participant, error) {
	p, err := d.BatchDriver.Open(ctx, r, log)
	return failedOverFake{p.(ct.BatchFake)}, err
}

func (f failedOverFake) Commit(ctx context.Context, b participants.Branch) error {
	db, ok := ctx.Value(failedOverKey{}).(*failedOver)
	if !ok {
		return f.BatchFake.Commit(ctx, b)
	}
	if db.commits++; db.commitErr == nil {
		db.batch = participants.StatusCommitted
	}
	return db.commitErr
}

func (failedOverFake) CheckCommits(ctx context.Context, branches []participants.Branch) (statuses []participants.Status, _ error) {
	db, ok := ctx.Value(failedOverKey{}).(*failedOver)
	if !ok {
		db = &failedOver{batch: participants.StatusCommitted}
	}
	if db.checks++; db.checks == db.failingCheck {
		return nil, errors.New("down")
	}
	for _, b := range branches {
		if b.TxID.IsBatch() || db.batch == participants.StatusCommitted {
			statuses = append(statuses, db.batch)
		} else {
			statuses = append(statuses, participants.StatusAborted)
		}
	}
	return statuses, nil
}

// withCommittedBatch runs a scenario after a batch of two has finished. Its branch at a has the given end.
func withCommittedBatch(t *testing.T, receipt txn.Receipt, resolved txn.Decision, scenario func(r *ct.Rig, members []*txn.Transaction)) {
	ct.RunWithDriver(t, coordinator.Config{}, false, func(d participants.Driver) participants.Driver { return failedOverDriver{ct.BatchDriver{Driver: d}} }, func(r *ct.Rig) {
		ids, calls := r.SubmitTogether("ok", "ok")
		wantBatched(r, calls, true, true)
		id, _ := r.Stored(ids[0]).Batch()
		batch := *r.Stored(id)
		batch.Branches = slices.Clone(batch.Branches)
		batch.Branches[0].Receipt, batch.Branches[0].Resolved = receipt, resolved
		r.Log.Mu.Lock()
		r.Log.Transactions[id] = &batch
		r.Log.Mu.Unlock()
		scenario(r, []*txn.Transaction{r.Stored(ids[0]), r.Stored(ids[1])})
	})
}

func TestMissingMembersAreRepairedThroughTheirBatch(t *testing.T) {
	prepared := failedOver{batch: participants.StatusPrepared}
	for name, c := range map[string]struct {
		db            failedOver
		receipt       txn.Receipt
		resolved      txn.Decision
		commits, lost int
		fails         bool
	}{
		"prepared":            {db: prepared, receipt: txn.Done, commits: 1},
		"not prepared":        {db: failedOver{batch: participants.StatusAborted}, receipt: txn.Done, lost: 2},
		"repaired by hand":    {db: prepared, receipt: txn.HeuristicAbort, resolved: txn.Commit, lost: 2},
		"resolved as aborted": {db: prepared, resolved: txn.Abort, lost: 2},
		"commit finds damage": {db: failedOver{batch: prepared.batch, commitErr: &participants.Heuristic{}}, receipt: txn.Done, commits: 1, lost: 2},
		"commit fails":        {db: failedOver{batch: prepared.batch, commitErr: errors.New("down")}, receipt: txn.Done, commits: 1, fails: true},
		"first check fails":   {db: failedOver{batch: prepared.batch, failingCheck: 1}, receipt: txn.Done, fails: true},
		"second check fails":  {db: failedOver{batch: prepared.batch, failingCheck: 2}, receipt: txn.Done, commits: 1, fails: true},
	} {
		withCommittedBatch(t, c.receipt, c.resolved, func(r *ct.Rig, members []*txn.Transaction) {
			db := c.db
			lost, err := r.Coordinator.Term().CompleteBatches(context.WithValue(context.Background(), failedOverKey{}, &db), "a", members)
			if len(lost) != c.lost || db.commits != c.commits || (err != nil) != c.fails {
				r.T.Errorf("%s: got %d lost members, %d commits and the error %v", name, len(lost), db.commits, err)
			}
		})
	}
}

func TestMissingCommitOutsideABatchNeedsNoFurtherCheck(t *testing.T) {
	withCommittedBatch(t, txn.Done, txn.Undecided, func(r *ct.Rig, members []*txn.Transaction) {
		alone := r.MustRun(ct.Transfer(r.NewID(), "a"), txn.Commit).Transaction
		expired := *alone
		expired.Extra = &txn.Extra{Batch: txn.BatchID(r.Log.Now(), 1)}
		var db failedOver
		lost, err := r.Coordinator.Term().CompleteBatches(context.WithValue(context.Background(), failedOverKey{}, &db), "a", []*txn.Transaction{alone, &expired})
		if len(lost) != 2 || err != nil || db.checks > 0 {
			r.T.Errorf("got %d lost commits, %d checks and the error %v", len(lost), db.checks, err)
		}
		if r.Coordinator.Term().BatchOf(members[0], "broker") != nil {
			r.T.Error("a member's message belongs to its batch")
		}
		if err := errors.Join(r.Coordinator.Term().CheckBatchResolved(alone, 1), r.Coordinator.Term().CheckBatchResolved(members[0], 2)); err != nil {
			r.T.Errorf("a branch without an unsettled batch cannot be resolved: %v", err)
		}
	})
}

func TestBatchScanSkipsParticipantsWithoutBatches(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		if r.Coordinator.Term().ScanBatches() {
			r.T.Error("the scan expects batches")
		}
	})
}

func TestOnlyAnUnresolvedBatchDelaysADecision(t *testing.T) {
	ct.RunWithBatches(t, coordinator.Config{}, func(r *ct.Rig) {
		finished := r.MustRun(ct.Transfer(r.NewID(), "a"), txn.Commit).Transaction.ID
		lost, other, batch := r.NewID(), r.NewID(), txn.BatchID(r.Log.Now(), 1)
		r.Restore(r.Save())
		check := func(id txn.TxID) error {
			return r.Coordinator.Term().CheckBatchesDecided(context.Background(), []txn.Command{txn.Arbitrate{ID: id, Decision: txn.Abort}})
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
