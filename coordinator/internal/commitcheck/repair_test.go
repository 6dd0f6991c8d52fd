package commitcheck_test

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/coordinator/internal/commitcheck"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/coordinator/internal/drivers"
	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// failedOver is a database after a failover, which has the members' commits exactly if it has their batch's. It is also
// its own driver, and the commitcheck.Term that sends it commits.
type failedOver struct {
	// These are nil, so the methods that a repair does not need panic.
	commitcheck.Term
	participants.Driver
	participants.Participant

	batch           participants.Status
	commitErr       error
	failingCheck    int // counted from 1
	checks, commits int
}

func (db *failedOver) Open(context.Context, participants.Registration, hclog.Logger) (participants.Participant, error) {
	return db, nil
}

func (*failedOver) Branch(_ string, id txn.TxID, number int) participants.Branch {
	return participants.Branch{TxID: id, Number: number}
}

func (db *failedOver) SendCommit(context.Context, *txn.Transaction, int) error {
	if db.commits++; db.commitErr == nil {
		db.batch = participants.StatusCommitted
	}
	return db.commitErr
}

func (db *failedOver) CheckCommits(_ context.Context, branches []participants.Branch) (statuses []participants.Status, _ error) {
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

// CompleteBatches runs that step of a repair, with db as the participant a.
func (db *failedOver) CompleteBatches(r *ct.Rig, missing ...*txn.Transaction) (lost []*txn.Transaction, err error) {
	env, end := r.NewEnv(participants.Drivers{"fake": db})
	defer end()
	job := commitcheck.New(env, db, drivers.NewPool(env, ct.IdleTerm{}), nil)
	return job.CompleteBatches(context.Background(), "a", missing)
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
		ct.RunWithBatches(t, coordinator.Config{}, func(r *ct.Rig) {
			members := r.CommitBatch()
			id, _ := members[0].Batch()
			batch := *r.Stored(id)
			batch.Branches = slices.Clone(batch.Branches)
			batch.Branches[0].Receipt, batch.Branches[0].Resolved = c.receipt, c.resolved
			r.Log.Mu.Lock()
			r.Log.Transactions[id] = &batch
			r.Log.Mu.Unlock()

			db := c.db
			lost, err := db.CompleteBatches(r, members...)
			if len(lost) != c.lost || db.commits != c.commits || (err != nil) != c.fails {
				r.T.Errorf("%s: got %d lost members, %d commits and the error %v", name, len(lost), db.commits, err)
			}
		})
	}
}

func TestMissingCommitOutsideABatchNeedsNoFurtherCheck(t *testing.T) {
	ct.RunWithBatches(t, coordinator.Config{}, func(r *ct.Rig) {
		members := r.CommitBatch()
		alone := r.MustRun(ct.Transfer(r.NewID(), "a"), txn.Commit).Transaction
		expired := *alone
		expired.Extra = &txn.Extra{Batch: txn.BatchID(r.Log.Now(), 1)}
		var db failedOver
		lost, err := db.CompleteBatches(r, alone, &expired)
		if len(lost) != 2 || err != nil || db.checks > 0 {
			r.T.Errorf("got %d lost commits, %d checks and the error %v", len(lost), db.checks, err)
		}
		if (&leader.Env{View: r.Log}).BatchOf(members[0], "broker") != nil {
			r.T.Error("a member's message belongs to its batch")
		}
	})
}
