package coordinator

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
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
			calls = append(calls, r.submit(context.Background(), transfer(id, "b", "a")))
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
			if _, err := r.c.Arbitrate(context.Background(), []txn.Command{txn.Arbitrate{ID: id, Decision: d}}, false); !errors.Is(err, want) {
				r.t.Fatalf("%s of %s: got %v, want %v", d, id, err, want)
			}
		}
		for _, f := range r.fakes {
			f.Script(participanttest.Commit, batch, participanttest.Answer{Fate: participanttest.Dropped, Stay: true})
		}
		decide(batch, txn.Commit, nil)
		decide(ids[0], txn.Abort, ErrBatchFirst)
		for _, f := range r.fakes {
			f.Unscript(participanttest.Commit, batch)
		}
		decide(batch, txn.Commit, nil)
		decide(ids[0], txn.Commit, nil)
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
	failedOverDriver struct{ batchDriver }
	failedOverFake   struct{ batchFake }
)

func (d failedOverDriver) Open(ctx context.Context, r participants.Registration, log hclog.Logger) (participants.Participant, error) {
	p, err := d.batchDriver.Open(ctx, r, log)
	return failedOverFake{p.(batchFake)}, err
}

func (f failedOverFake) Commit(ctx context.Context, b participants.Branch) error {
	db, ok := ctx.Value(failedOverKey{}).(*failedOver)
	if !ok {
		return f.batchFake.Commit(ctx, b)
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
func withCommittedBatch(t *testing.T, receipt txn.Receipt, resolved txn.Decision, scenario func(r *rig, members []*txn.Transaction)) {
	runWithDriver(t, Config{}, false, func(d participants.Driver) participants.Driver { return failedOverDriver{batchDriver{d}} }, func(r *rig) {
		ids, calls := r.submitTogether("ok", "ok")
		r.wantBatched(calls, true, true)
		id, _ := r.stored(ids[0]).Batch()
		batch := *r.stored(id)
		batch.Branches = slices.Clone(batch.Branches)
		batch.Branches[0].Receipt, batch.Branches[0].Resolved = receipt, resolved
		r.log.mu.Lock()
		r.log.state[id] = &batch
		r.log.mu.Unlock()
		scenario(r, []*txn.Transaction{r.stored(ids[0]), r.stored(ids[1])})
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
		withCommittedBatch(t, c.receipt, c.resolved, func(r *rig, members []*txn.Transaction) {
			db := c.db
			lost, err := r.c.Term().CompleteBatches(context.WithValue(context.Background(), failedOverKey{}, &db), "a", members)
			if len(lost) != c.lost || db.commits != c.commits || (err != nil) != c.fails {
				r.t.Errorf("%s: got %d lost members, %d commits and the error %v", name, len(lost), db.commits, err)
			}
		})
	}
}

func TestMissingCommitOutsideABatchNeedsNoFurtherCheck(t *testing.T) {
	withCommittedBatch(t, txn.Done, txn.Undecided, func(r *rig, members []*txn.Transaction) {
		alone := r.mustRun(transfer(r.id(), "a"), txn.Commit).Transaction
		expired := *alone
		expired.Extra = &txn.Extra{Batch: txn.BatchID(r.log.Now(), 1)}
		var db failedOver
		lost, err := r.c.Term().CompleteBatches(context.WithValue(context.Background(), failedOverKey{}, &db), "a", []*txn.Transaction{alone, &expired})
		if len(lost) != 2 || err != nil || db.checks > 0 {
			r.t.Errorf("got %d lost commits, %d checks and the error %v", len(lost), db.checks, err)
		}
		if r.c.Term().BatchOf(members[0], "broker") != nil {
			r.t.Error("a member's message belongs to its batch")
		}
		if err := errors.Join(r.c.Term().CheckBatchResolved(alone, 1), r.c.Term().CheckBatchResolved(members[0], 2)); err != nil {
			r.t.Errorf("a branch without an unsettled batch cannot be resolved: %v", err)
		}
	})
}

func TestBatchScanSkipsParticipantsWithoutBatches(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		if r.c.Term().ScanBatches() {
			r.t.Error("the scan expects batches")
		}
	})
}

func TestBatchScanLogsOnlyFailures(t *testing.T) {
	var log strings.Builder
	runWithBatches(t, Config{}, func(r *rig) {
		r.depose()
		r.setLogger(hclog.New(&hclog.LoggerOptions{Output: &log, Level: hclog.Debug}))
		r.fakes["a"].Script(participanttest.Recover, participanttest.AnyTx, participanttest.Answer{Err: errors.New("down"), Stay: true})
		r.lead()
		time.Sleep(r.config.OrphanGrace / 2)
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

func TestOnlyAnUnresolvedBatchDelaysADecision(t *testing.T) {
	runWithBatches(t, Config{}, func(r *rig) {
		finished := r.mustRun(transfer(r.id(), "a"), txn.Commit).Transaction.ID
		lost, other, batch := r.id(), r.id(), txn.BatchID(r.log.Now(), 1)
		r.restore(r.save())
		check := func(id txn.TxID) error {
			return r.c.Term().CheckBatchesDecided(context.Background(), []txn.Command{txn.Arbitrate{ID: id, Decision: txn.Abort}})
		}
		want := func(what string, id txn.TxID, want error) {
			if err := check(id); !errors.Is(err, want) {
				r.t.Errorf("%s: got %v, want %v", what, err, want)
			}
		}
		time.Sleep(2 * txn.MaxSkew)
		synctest.Wait()
		r.fakes["a"].Script(participanttest.Abort, participanttest.AnyTx, participanttest.Answer{Fate: participanttest.Dropped, Stay: true})
		r.fakes["a"].Stage(r.branch(other, 1))
		r.fakes["a"].Stage(r.branch(txn.BatchID(r.log.Now(), 2), 1))
		want("beside a lost transaction and a new batch", lost, nil)

		r.fakes["a"].Stage(r.branch(batch, 1))
		want("beside a lost batch", lost, ErrBatchFirst)
		want("a finished transaction", finished, nil)
		want("a new transaction", r.id(), nil)
		want("another batch", txn.BatchID(batch.Time(), 3), nil)
		r.failBarriers(true)
		if err := check(lost); err == nil || errors.Is(err, ErrBatchFirst) {
			r.t.Errorf("got %v, want the failure to collect evidence", err)
		}
		r.failBarriers(false)

		r.arbitrate(txn.Abort, batch)
		want("beside an aborted batch that is still prepared", lost, nil)
	})
}
