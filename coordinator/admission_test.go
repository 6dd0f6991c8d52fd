package coordinator_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest"
)

// whileFull runs a scenario in which participant a is at its limit until it calls release.
func whileFull(t *testing.T, scenario func(r *ct.Rig, release func())) {
	ct.Run(t, coordinator.Config{PreparesInFlight: 1}, func(r *ct.Rig) {
		first, vote := ct.Transfer(r.NewID(), "a"), make(chan struct{})
		first.Timeout = time.Hour
		r.Fakes["a"].Script(participanttest.Prepare, first.ID, participanttest.Answer{Hold: vote})
		r.Submit(context.Background(), first).Answered()
		scenario(r, func() { close(vote) })
		time.Sleep(time.Minute)
		wantNoLeaks(r)
	})
}

func TestRefusedTransactionLeavesNothingBehind(t *testing.T) {
	for _, key := range []string{"", "order-1"} {
		whileFull(t, func(r *ct.Rig, release func()) {
			s := ct.Transfer(r.NewID(), "a", "b")
			s.Key = key
			first, retry := r.Submit(context.Background(), s), r.Submit(context.Background(), s)
			r.MustRun(ct.Transfer(r.NewID(), "b"), txn.Commit) // the waiting transaction does not hold the place of b
			for _, w := range []*ct.Pending{first, retry} {
				<-w.Done
				if busy, ok := errors.AsType[*coordinator.BusyError](w.Err); !ok || !strings.Contains(busy.What, `"a"`) {
					t.Errorf("got %v, want BUSY because of a", w.Err)
				}
			}
			if staged, prepared := r.Written("txn.Stage"), r.Fakes["b"].Count(participanttest.Prepare, participanttest.AnyTx); staged != 2 || prepared != 1 {
				t.Errorf("%d stagings and %d prepares at b, want only those of the other transactions", staged, prepared)
			}
			release()
			s.Branches = ct.Transfer(s.ID, "a", "c").Branches // even other content is accepted
			r.MustRun(s, txn.Commit)
		})
	}
}

func TestRetryJoinsAWaitingTransaction(t *testing.T) {
	whileFull(t, func(r *ct.Rig, release func()) {
		s := ct.Transfer(r.NewID(), "a", "b")
		first, retry := r.Submit(context.Background(), s), r.Submit(context.Background(), s)
		time.Sleep(time.Second)
		if result, err := r.Coordinator.Inquire(context.Background(), s.ID); err != nil || result.Decision() != txn.Undecided {
			t.Errorf("the inquiry got %v, %v; want undecided", result, err)
		}
		if got := r.Coordinator.Timelines(s.ID)[0].Branches[1].WaitsFor; !strings.Contains(got, `admission, because participant "a"`) {
			t.Errorf("the branch at b waits for %q", got)
		}
		r.WantCalls("b", s.ID)
		release()
		r.MustEnd(first, txn.Commit)
		r.MustEnd(retry, txn.Commit)
		r.WantCalls("b", s.ID, participanttest.Prepare, participanttest.Commit)
	})
}

// A prepare that is still waiting when its transaction is decided is never sent (R8, R14).
func TestQueuedPrepareEndsWithTheDecision(t *testing.T) {
	whileFull(t, func(r *ct.Rig, release func()) {
		s, keyed := ct.Transfer(r.NewID(), "a", "b"), ct.Transfer(r.NewID(), "a", "b")
		keyed.Key = "order-1"
		byID, byKey := r.Submit(context.Background(), s), r.Submit(context.Background(), keyed)
		time.Sleep(time.Second)
		result, err := r.Coordinator.Abort(context.Background(), s.ID, "", coordinator.WaitDelivery)
		r.MustDecide(result, err, txn.Abort)
		result, err = r.Coordinator.AbortKey(context.Background(), txn.Owner{}, keyed.Key, "", coordinator.WaitDelivery)
		r.MustDecide(result, err, txn.Abort)
		release()
		r.MustEnd(byID, txn.Abort)
		r.MustEnd(byKey, txn.Abort)
		r.WantCalls("a", s.ID, participanttest.Abort)
		r.WantCalls("b", result.Transaction.ID, participanttest.Abort)
	})
}

func TestWaitingTransactionGetsAnOutcomeAfterItsClientLeaves(t *testing.T) {
	for wait, want := range map[time.Duration]txn.Decision{time.Second: txn.Commit, time.Minute: txn.Abort} {
		whileFull(t, func(r *ct.Rig, release func()) {
			ctx, cancel := context.WithTimeout(context.Background(), time.Second)
			defer cancel()
			s := ct.Transfer(r.NewID(), "a")
			if _, err := r.Run(ctx, s); !errors.Is(err, coordinator.ErrOutcomeUnknown) {
				t.Errorf("got %v, want an unknown outcome", err)
			}
			time.Sleep(wait)
			release()
			time.Sleep(time.Second)
			if tx := r.Stored(s.ID); tx == nil || tx.Decision() != want {
				t.Errorf("got %v, want %s", tx, want)
			}
		})
	}
}

func TestRetryOfAPreparedTransactionDoesNotWaitForAdmission(t *testing.T) {
	whileFull(t, func(r *ct.Rig, release func()) {
		s := ct.Transfer(r.NewID(), "a", "b")
		left := r.Branch(s.ID, 2)
		left.Digest = s.Branches[1].Digest
		r.Fakes["b"].Stage(left)
		r.MustRun(s, txn.Abort) // BUSY would leave the branch prepared
		if held := r.Fakes["b"].Held(); held != 0 {
			t.Errorf("%d branches are still prepared", held)
		}
		release()
	})
}

func TestOneRequestDisplacesOnlyOneStagedTransaction(t *testing.T) {
	slow := func() *model { return &model{prepare: takes(time.Minute)} }
	underLoad(t, coordinator.Config{PreparesInFlight: 1, MaxUnfinished: 20}, only(slow), func(t *testing.T, r *loadRig) {
		batch := r.arrive(20, 0, r.order("batch", time.Hour, "p"))
		time.Sleep(coordinator.MaxUnstagedWait + time.Second)
		r.arrive(1, 0, r.order("web", time.Hour, "p"))
		if r.clients.Wait(); len(batch.commits) != 19 {
			t.Error(batch)
		}
	})
}

func TestWaitingTransactionIsSentToTheNextLeader(t *testing.T) {
	whileFull(t, func(r *ct.Rig, release func()) {
		s := ct.Transfer(r.NewID(), "a")
		w := r.Submit(context.Background(), s)
		time.Sleep(time.Second)
		r.Depose()
		if <-w.Done; !errors.Is(w.Err, coordinator.ErrNotLeader) || r.Stored(s.ID) != nil {
			t.Errorf("got %v and the state %v, want ErrNotLeader and nothing", w.Err, r.Stored(s.ID))
		}
		release()
		r.Lead()
		r.MustRun(s, txn.Commit)
	})
}
