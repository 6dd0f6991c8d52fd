package coordinatortest

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// BatchDriver adds batches to the fakes. A member's payload says what happens to it, and its result is its txid.
type BatchDriver struct{ participants.Driver }

// BatchFake is a participant of BatchDriver.
type BatchFake struct{ *participanttest.Fake }

// Traits implements participants.TraitsDriver.
func (BatchDriver) Traits() participants.Traits {
	return participants.Traits{Batches: func([]byte) bool { return true }}
}

// Open implements participants.Driver.
func (d BatchDriver) Open(_ context.Context, r participants.Registration, _ hclog.Logger) (participants.Participant, error) {
	return BatchFake{d.Driver.(participanttest.Fakes)[r.Name]}, nil
}

// Close implements participants.Participant.
func (BatchFake) Close() error { return nil }

// Batchable implements participants.Batcher.
func (BatchFake) Batchable(payload []byte) bool { return string(payload) != "raw" }

// Commit fails for a member, because the fake has no marker rows.
func (f BatchFake) Commit(ctx context.Context, b participants.Branch) error {
	if f.State(b) == participants.StatusUnknown {
		return errors.New("no record of the branch")
	}
	return f.Fake.Commit(ctx, b)
}

// BatchStep is how long a pass and a prepare each take.
const BatchStep = 10 * time.Millisecond

// RunBatch implements participants.Batcher.
func (f BatchFake) RunBatch(ctx context.Context, batch participants.Branch, members []participants.Branch, decide func(participants.Pass) bool) error {
	var pass participants.Pass
	for i, m := range members {
		switch pass.Results = append(pass.Results, m.TxID.String()); string(m.Payload) {
		case "fails":
			pass.Failed = append(pass.Failed, i)
		case "locked":
			pass.Blocked = []int{i}
		case "large":
			pass.Results[i] = strings.Repeat("x", txn.MaxResult+1)
		case "hangs":
			<-ctx.Done()
		}
	}
	if !async.Sleep(ctx, BatchStep) || !decide(pass) {
		return ctx.Err()
	}
	_, err := f.Prepare(ctx, batch)
	async.Sleep(ctx, BatchStep)
	return err
}

// RunWithBatches runs a scenario with BatchDriver.
func RunWithBatches(t *testing.T, cfg coordinator.Config, scenario func(*Rig)) {
	RunWithDriver(t, cfg, false, func(d participants.Driver) participants.Driver { return BatchDriver{d} }, scenario)
}

// SubmitTogether submits a transfer that runs alone, and meanwhile one with each payload at b.
func (r *Rig) SubmitTogether(payloads ...string) (ids []txn.TxID, calls []*Pending) {
	for _, payload := range append([]string{"first"}, payloads...) {
		s := Transfer(r.NewID(), "b", "a")
		s.Branches[0] = txn.NewBranch("b", []byte(payload))
		ids, calls = append(ids, s.ID), append(calls, r.Submit(context.Background(), s))
		synctest.Wait()
	}
	return ids[1:], calls[1:]
}

// PreparedBatch waits until the batch of SubmitTogether is prepared but has not voted, and returns its txid.
func (r *Rig) PreparedBatch() txn.TxID {
	time.Sleep(BatchStep * 3 / 2)
	prepared, _ := r.Fakes["a"].Recover(context.Background(), r.Log.ClusterID())
	if len(prepared) != 1 || !prepared[0].TxID.IsBatch() {
		r.T.Fatalf("got prepared branches %v, want one batch", prepared)
	}
	return prepared[0].TxID
}

// CommitBatch commits a batch of two transfers, and returns its members once they have finished.
func (r *Rig) CommitBatch() (members []*txn.Transaction) {
	r.T.Helper()
	ids, calls := r.SubmitTogether("ok", "ok")
	for _, c := range calls {
		r.MustEnd(c, txn.Commit)
	}
	time.Sleep(time.Second)
	for _, id := range ids {
		tx := r.Stored(id)
		if _, batched := tx.Batch(); !batched || !tx.State.Finished() {
			r.T.Fatalf("a member is %s, and batched is %t", tx.State, batched)
		}
		members = append(members, tx)
	}
	return members
}
