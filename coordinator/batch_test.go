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

	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// batchDriver adds batches to the fakes. A member's payload says what happens to it, and its result is its txid.
type batchDriver struct{ participants.Driver }

type batchFake struct{ *participanttest.Fake }

func (batchDriver) Traits() participants.Traits {
	return participants.Traits{Batches: func([]byte) bool { return true }}
}

func (d batchDriver) Open(_ context.Context, r participants.Registration, _ hclog.Logger) (participants.Participant, error) {
	return batchFake{d.Driver.(participanttest.Fakes)[r.Name]}, nil
}

func (batchFake) Close() error                  { return nil }
func (batchFake) Batchable(payload []byte) bool { return string(payload) != "raw" }

// Commit fails for a member, because the fake has no marker rows.
func (f batchFake) Commit(ctx context.Context, b participants.Branch) error {
	if f.State(b) == participants.StatusUnknown {
		return errors.New("no record of the branch")
	}
	return f.Fake.Commit(ctx, b)
}

// batchStep is how long a pass and a prepare each take.
const batchStep = 10 * time.Millisecond

func (f batchFake) RunBatch(ctx context.Context, batch participants.Branch, members []participants.Branch, decide func(participants.Pass) bool) error {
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
	if !async.Sleep(ctx, batchStep) || !decide(pass) {
		return ctx.Err()
	}
	_, err := f.Prepare(ctx, batch)
	async.Sleep(ctx, batchStep)
	return err
}

func runWithBatches(t *testing.T, cfg Config, scenario func(*rig)) {
	runWithDriver(t, cfg, false, func(d participants.Driver) participants.Driver { return batchDriver{d} }, scenario)
}

// submitTogether submits a transfer that runs alone, and meanwhile one with each payload at b.
func (r *rig) submitTogether(payloads ...string) (ids []txn.TxID, calls []*submission) {
	for _, payload := range append([]string{"first"}, payloads...) {
		s := transfer(r.id(), "b", "a")
		s.Branches[0] = txn.NewBranch("b", []byte(payload))
		ids, calls = append(ids, s.ID), append(calls, r.submit(context.Background(), s))
		synctest.Wait()
	}
	return ids[1:], calls[1:]
}

// preparedBatch waits until the batch of submitTogether is prepared but has not voted, and returns its txid.
func (r *rig) preparedBatch() txn.TxID {
	time.Sleep(batchStep * 3 / 2)
	prepared, _ := r.fakes["a"].Recover(context.Background(), r.log.ClusterID())
	if len(prepared) != 1 || !prepared[0].TxID.IsBatch() {
		r.t.Fatalf("got prepared branches %v, want one batch", prepared)
	}
	return prepared[0].TxID
}

// wantBatched checks that submissions commit, and which of them do so in a batch.
func (r *rig) wantBatched(calls []*submission, want ...bool) {
	r.t.Helper()
	for i, c := range calls {
		r.mustEnd(c, txn.Commit)
		tx := c.result.Transaction
		if _, batched := tx.Batch(); batched != want[i] || batched && string(tx.Result(2)) != tx.ID.String() || !c.result.Delivered {
			r.t.Errorf("submission %d: batched is %t, delivered is %t, and the result is %q", i, batched, c.result.Delivered, tx.Result(2))
		}
	}
	r.wantNothingLeft()
}

func (r *rig) wantNothingLeft() {
	r.t.Helper()
	time.Sleep(time.Second)
	if driven, held := driven(r), r.fakes["a"].Held()+r.fakes["b"].Held(); driven+held > 0 {
		r.t.Errorf("%d drives and %d prepared branches are left", driven, held)
	}
	r.wantNothingAdmitted()
}

func TestMemberThatFailsInABatchCanCommitAlone(t *testing.T) {
	runWithBatches(t, Config{}, func(r *rig) {
		ids, calls := r.submitTogether("ok", "fails", "ok", "raw", "large")
		r.wantBatched(calls, true, false, true, false, false)
		r.wantCalls("a", ids[0])
	})
}

func TestBatchNeedsOnePlaceForAllMembers(t *testing.T) {
	runWithBatches(t, Config{PreparesInFlight: 4}, func(r *rig) {
		_, calls := r.submitTogether(slices.Repeat([]string{"ok"}, 3*txn.MaxMembers)...)
		// The last one is the probe of the third batch.
		if r.wantBatched(calls, append(slices.Repeat([]bool{true}, len(calls)-1), false)...); r.written("txn.CommitBatch") != 3 {
			t.Errorf("got %d batches, want 3", r.written("txn.CommitBatch"))
		}
	})
}

func TestSubmissionWithAMessageJoinsABatch(t *testing.T) {
	runWithBatches(t, Config{}, func(r *rig) {
		_, calls := r.submitTogether("ok")
		withMessage := r.submit(context.Background(), transfer(r.id(), "b", "a", "mail"))
		r.mustEnd(withMessage, txn.Commit)
		r.wantBatched(calls, true) // A batch needs two members.
	})
}

type serializableBatchDriver struct{ batchDriver }

func (d serializableBatchDriver) Traits() participants.Traits {
	traits := d.batchDriver.Traits()
	traits.Serializable = traits.Batches
	return traits
}

// A batch would skip the validation (R17).
func TestSerializableSubmissionJoinsNoBatch(t *testing.T) {
	runWithDriver(t, Config{}, false, func(d participants.Driver) participants.Driver { return serializableBatchDriver{batchDriver{d}} }, func(r *rig) {
		r.submitTogether("ok", "ok")
		if r.wantNothingLeft(); r.written("txn.CommitBatch") > 0 {
			t.Error("a batch has committed")
		}
	})
}

func TestSlowMemberDissolvesItsBatch(t *testing.T) {
	runWithBatches(t, Config{}, func(r *rig) {
		_, calls := r.submitTogether("ok", "hangs", "ok")
		r.wantBatched(calls, false, false, false)
	})
}

// After a lock timeout, a pass that is blocked at the first database takes no locks in the second.
func TestPassesVisitDatabasesInOrderAfterALockTimeout(t *testing.T) {
	runWithBatches(t, Config{}, func(r *rig) {
		_, calls := r.submitTogether("ok", "ok")
		for range 2 {
			s := transfer(r.id(), "b", "a")
			s.Branches = []txn.Branch{txn.NewBranch("b", []byte("ok")), txn.NewBranch("a", []byte("locked"))}
			calls = append(calls, r.submit(context.Background(), s))
		}
		began := time.Now()
		// The steps are a parallel pass, a pass at a alone, a pass at each, and the prepare.
		if <-calls[0].done; time.Since(began).Truncate(batchStep) != 5*batchStep {
			t.Errorf("the batch took %s of virtual time", time.Since(began))
		}
		r.wantBatched(calls, true, true, false, false)
	})
}

func TestMembersRunAloneIfTheLogRefusesTheirBatch(t *testing.T) {
	runWithBatches(t, Config{}, func(r *rig) {
		r.log.injectFaults(func(c txn.Command) (f fault) {
			if _, ok := c.(txn.CommitBatch); ok {
				f = fault{true, txn.ErrUnknown}
			}
			return f
		})
		_, calls := r.submitTogether("ok", "ok")
		r.wantBatched(calls, false, false)
	})
}

func TestLoadReportsSuspendedBatches(t *testing.T) {
	runWithBatches(t, Config{}, func(r *rig) {
		r.submitTogether("ok", "hangs")
		time.Sleep(400 * time.Millisecond)
		r.mustRun(transfer(r.id(), "a", "b"), txn.Commit)
		if got := r.c.Load().Suspended; len(got) != 1 || !slices.Equal(got[0].Participants, []string{"a", "b"}) {
			t.Errorf("got the suspensions %v, want one at a and b", got)
		}
		if r.wantNothingLeft(); r.c.Load().Suspended != nil {
			t.Error("the suspension has not ended")
		}
	})
}

func TestLargeOrImpatientSubmissionJoinsNoBatch(t *testing.T) {
	runWithBatches(t, Config{}, func(r *rig) {
		_, calls := r.submitTogether("ok", "ok", strings.Repeat("x", 129<<10))
		impatient := transfer(r.id(), "b", "a")
		impatient.Timeout = 399 * time.Millisecond
		r.wantBatched(append(calls, r.submit(context.Background(), impatient)), true, true, false, false)
	})
}

func TestBatchCommitsOnlyIfItsPrepareSucceeds(t *testing.T) {
	for _, failure := range []error{nil, errors.New("connection reset")} {
		runWithBatches(t, Config{}, func(r *rig) {
			_, calls := r.submitTogether("ok", "ok")
			time.Sleep(batchStep / 2)
			slow := make(chan struct{})
			r.fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Hold: slow, Err: failure})
			time.Sleep(time.Second) // The deadline for passes does not apply to the prepare.
			close(slow)
			r.wantBatched(calls, failure == nil, failure == nil)
		})
	}
}

func TestAbortOfAMemberAbortsOnlyItsPreparedBatch(t *testing.T) {
	runWithBatches(t, Config{}, func(r *rig) {
		ids, calls := r.submitTogether("ok", "ok", "ok")
		batch := r.preparedBatch()
		result, err := r.c.Abort(context.Background(), ids[0], "cancelled", WaitDecision)
		r.mustDecide(result, err, txn.Abort)
		if r.wantBatched(calls[1:], false, false); r.stored(batch).State != txn.Aborted {
			t.Errorf("the batch is %s", r.stored(batch).State)
		}
	})
}

func TestMembersCommitOnceAfterAnUnknownOutcome(t *testing.T) {
	for _, lost := range []bool{false, true} {
		runWithBatches(t, Config{}, func(r *rig) {
			r.log.injectFaults(func(c txn.Command) (f fault) {
				if _, ok := c.(txn.CommitBatch); ok {
					f = fault{lost, ErrOutcomeUnknown}
				}
				return f
			})
			ids, _ := r.submitTogether("ok", "ok")
			batch := r.preparedBatch()
			r.wantNothingLeft()
			for _, id := range ids {
				if n := r.fakes["a"].Effects(r.branch(batch, 1)) + r.fakes["a"].Effects(r.branch(id, 2)); n != 1 || r.stored(id).State != txn.Committed {
					t.Errorf("lost=%t: a member is %s with %d effects", lost, r.stored(id).State, n)
				}
			}
		})
	}
}

func TestNewLeaderEndsAnOrphanedBatchAtOnce(t *testing.T) {
	runWithBatches(t, Config{}, func(r *rig) {
		r.submitTogether("ok", "ok")
		r.preparedBatch()
		r.depose()
		r.lead()
		r.wantNothingLeft()
	})
}

func TestMemberIsResolvedOnlyAfterItsBatch(t *testing.T) {
	runWithBatches(t, Config{}, func(r *rig) {
		ids, calls := r.submitTogether("ok", "ok")
		batch := r.preparedBatch()
		r.fakes["a"].Script(participanttest.Commit, batch, slices.Repeat([]participanttest.Answer{{Err: errors.New("down")}}, 100)...)
		if r.mustEnd(calls[0], txn.Commit); !slices.Equal(calls[0].result.Owed, []string{"a"}) {
			t.Fatalf("the member is owed at %v, want a", calls[0].result.Owed)
		}
		if _, err := r.c.Resolve(context.Background(), txn.Resolve{ID: ids[0], Branch: 2, As: txn.Commit}); !errors.Is(err, ErrBatchFirst) || !strings.Contains(err.Error(), batch.String()) {
			t.Fatalf("got %v, want a refusal that names the batch", err)
		}
		skipped, err := r.c.ResolveDeliveries(context.Background(), []BranchID{{ID: ids[0], Branch: 2}, {ID: ids[1], Branch: 2}, {ID: batch, Branch: 1}}, txn.Commit)
		if err = errors.Join(append(skipped, err)...); err != nil || unfinished(r) > 0 {
			t.Fatalf("resolving all together: %v, and %d branches are left", err, unfinished(r))
		}
	})
}

func TestOperatorDecidesBatchesFirstAfterARestore(t *testing.T) {
	runWithBatches(t, Config{}, func(r *rig) {
		other := r.id()
		ids, _ := r.submitTogether("ok", "ok")
		batch := r.preparedBatch()
		r.depose()
		r.fakes["a"].Stage(r.branch(other, 1))
		r.log.mu.Lock()
		r.log.cluster.Restored = txn.Restored{Epoch: 2, Until: r.log.Now()}
		r.log.mu.Unlock()
		r.lead()
		if list, _, _, err := r.c.Unresolved(context.Background()); err != nil || len(list) != 2 || list[0].ID != batch {
			t.Fatalf("got %v and %v, want the batch first", list, err)
		}
		for i, step := range []struct {
			id   txn.TxID
			want error
		}{{ids[0], ErrBatchFirst}, {other, nil}, {batch, nil}, {ids[0], nil}} {
			if _, err := r.c.Arbitrate(context.Background(), []txn.Command{txn.Arbitrate{ID: step.id, Decision: txn.Abort}}, false); !errors.Is(err, step.want) {
				t.Fatalf("decision %d: got %v, want %v", i, err, step.want)
			}
		}
	})
}

// The timer would keep the members' payloads in memory.
func TestFinishedBatchStopsItsTimer(t *testing.T) {
	runWithBatches(t, Config{}, func(r *rig) {
		_, calls := r.submitTogether("ok", "ok")
		timer := r.c.LateTimer(r.preparedBatch())
		if r.mustEnd(calls[0], txn.Commit); timer.Stop() {
			t.Error("the timer was still running")
		}
	})
}
