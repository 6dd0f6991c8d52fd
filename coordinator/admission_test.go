package coordinator

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest"
)

// whileFull runs a scenario in which participant a is at its limit until it calls release.
func whileFull(t *testing.T, scenario func(r *rig, release func())) {
	run(t, Config{PreparesInFlight: 1}, func(r *rig) {
		first, vote := transfer(r.id(), "a"), make(chan struct{})
		first.Timeout = time.Hour
		r.fakes["a"].Script(participanttest.Prepare, first.ID, participanttest.Answer{Hold: vote})
		r.submit(context.Background(), first).answered()
		scenario(r, func() { close(vote) })
		time.Sleep(time.Minute)
		r.wantNoLeaks()
	})
}

func TestRefusedTransactionLeavesNothingBehind(t *testing.T) {
	for _, key := range []string{"", "order-1"} {
		whileFull(t, func(r *rig, release func()) {
			s := transfer(r.id(), "a", "b")
			s.Key = key
			first, retry := r.submit(context.Background(), s), r.submit(context.Background(), s)
			r.mustRun(transfer(r.id(), "b"), txn.Commit) // the waiting transaction does not hold the place of b
			for _, w := range []*submission{first, retry} {
				<-w.done
				if busy, ok := errors.AsType[*BusyError](w.err); !ok || !strings.Contains(busy.What, `"a"`) {
					t.Errorf("got %v, want BUSY because of a", w.err)
				}
			}
			if staged, prepared := r.written("txn.Stage"), r.fakes["b"].Count(participanttest.Prepare, participanttest.AnyTx); staged != 2 || prepared != 1 {
				t.Errorf("%d stagings and %d prepares at b, want only those of the other transactions", staged, prepared)
			}
			release()
			s.Branches = transfer(s.ID, "a", "c").Branches // even other content is accepted
			r.mustRun(s, txn.Commit)
		})
	}
}

func TestRetryJoinsAWaitingTransaction(t *testing.T) {
	whileFull(t, func(r *rig, release func()) {
		s := transfer(r.id(), "a", "b")
		first, retry := r.submit(context.Background(), s), r.submit(context.Background(), s)
		time.Sleep(time.Second)
		if result, err := r.c.Inquire(context.Background(), s.ID); err != nil || result.Decision() != txn.Undecided {
			t.Errorf("the inquiry got %v, %v; want undecided", result, err)
		}
		if got := r.c.Timelines(s.ID)[0].Branches[1].WaitsFor; !strings.Contains(got, `admission, because participant "a"`) {
			t.Errorf("the branch at b waits for %q", got)
		}
		r.wantCalls("b", s.ID)
		release()
		r.mustEnd(first, txn.Commit)
		r.mustEnd(retry, txn.Commit)
		r.wantCalls("b", s.ID, participanttest.Prepare, participanttest.Commit)
	})
}

// A prepare that is still waiting when its transaction is decided is never sent (R8, R14).
func TestQueuedPrepareEndsWithTheDecision(t *testing.T) {
	whileFull(t, func(r *rig, release func()) {
		s, keyed := transfer(r.id(), "a", "b"), transfer(r.id(), "a", "b")
		keyed.Key = "order-1"
		byID, byKey := r.submit(context.Background(), s), r.submit(context.Background(), keyed)
		time.Sleep(time.Second)
		result, err := r.c.Abort(context.Background(), s.ID, "", WaitDelivery)
		r.mustDecide(result, err, txn.Abort)
		result, err = r.c.AbortKey(context.Background(), txn.Owner{}, keyed.Key, "", WaitDelivery)
		r.mustDecide(result, err, txn.Abort)
		release()
		r.mustEnd(byID, txn.Abort)
		r.mustEnd(byKey, txn.Abort)
		r.wantCalls("a", s.ID, participanttest.Abort)
		r.wantCalls("b", result.Transaction.ID, participanttest.Abort)
	})
}

func TestWaitingTransactionGetsAnOutcomeAfterItsClientLeaves(t *testing.T) {
	for wait, want := range map[time.Duration]txn.Decision{time.Second: txn.Commit, time.Minute: txn.Abort} {
		whileFull(t, func(r *rig, release func()) {
			ctx, cancel := context.WithTimeout(context.Background(), time.Second)
			defer cancel()
			s := transfer(r.id(), "a")
			if _, err := r.run(ctx, s); !errors.Is(err, ErrOutcomeUnknown) {
				t.Errorf("got %v, want an unknown outcome", err)
			}
			time.Sleep(wait)
			release()
			time.Sleep(time.Second)
			if tx := r.stored(s.ID); tx == nil || tx.Decision() != want {
				t.Errorf("got %v, want %s", tx, want)
			}
		})
	}
}

func TestRetryOfAPreparedTransactionDoesNotWaitForAdmission(t *testing.T) {
	whileFull(t, func(r *rig, release func()) {
		s := transfer(r.id(), "a", "b")
		left := r.branch(s.ID, 2)
		left.Digest = s.Branches[1].Digest
		r.fakes["b"].Stage(left)
		r.mustRun(s, txn.Abort) // BUSY would leave the branch prepared
		if held := r.fakes["b"].Held(); held != 0 {
			t.Errorf("%d branches are still prepared", held)
		}
		release()
	})
}

func TestOneRequestDisplacesOnlyOneStagedTransaction(t *testing.T) {
	slow := func() *model { return &model{prepare: takes(time.Minute)} }
	underLoad(t, Config{PreparesInFlight: 1, MaxUnfinished: 20}, only(slow), func(t *testing.T, r *loadRig) {
		batch := r.arrive(20, 0, r.order("batch", time.Hour, "p"))
		time.Sleep(MaxUnstagedWait + time.Second)
		r.arrive(1, 0, r.order("web", time.Hour, "p"))
		if r.clients.Wait(); len(batch.commits) != 19 {
			t.Error(batch)
		}
	})
}

func TestWaitingTransactionIsSentToTheNextLeader(t *testing.T) {
	whileFull(t, func(r *rig, release func()) {
		s := transfer(r.id(), "a")
		w := r.submit(context.Background(), s)
		time.Sleep(time.Second)
		r.depose()
		if <-w.done; !errors.Is(w.err, ErrNotLeader) || r.stored(s.ID) != nil {
			t.Errorf("got %v and the state %v, want ErrNotLeader and nothing", w.err, r.stored(s.ID))
		}
		release()
		r.lead()
		r.mustRun(s, txn.Commit)
	})
}
