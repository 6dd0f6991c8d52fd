package coordinator

// These tests take each admission and queue limit to its edge (R14). One more request is rejected or waits,
// and finished work frees capacity again.

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest"
)

// wantBusy checks that a call was refused with a delay after which to try again.
func wantBusy(t testing.TB, what string, err error) {
	t.Helper()
	var busy *BusyError
	if !errors.As(err, &busy) || busy.RetryAfter <= 0 {
		t.Errorf("%s: got %v, want a BusyError with a delay", what, err)
	}
}

// shortContext is for calls that must be rejected, and that could block forever if they were not.
func (r *rig) shortContext() context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	r.t.Cleanup(cancel)
	return ctx
}

// One-shot and interactive transactions both count against the limit. A retry of an existing one does not
// (R14).
func TestUnfinishedTransactionsAreBounded(t *testing.T) {
	run(t, Config{MaxUnfinished: 2}, func(r *rig) {
		vote := make(chan struct{})
		r.fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Hold: vote, Stay: true})
		first, second := r.id(), r.id()
		w := r.submit(context.Background(), transfer(first, "a"))
		time.Sleep(time.Second)
		if _, err := r.c.Begin(context.Background(), second, time.Hour); err != nil {
			t.Fatal(err)
		}
		_, err := r.run(r.shortContext(), transfer(r.id(), "b"))
		wantBusy(t, "a third, one-shot", err)
		_, err = r.c.Begin(r.shortContext(), r.id(), time.Hour)
		wantBusy(t, "a third, interactive", err)
		if _, err := r.c.Begin(context.Background(), second, time.Hour); err != nil {
			t.Errorf("the second again: %v", err)
		}
		close(vote)
		r.mustEnd(w, txn.Commit)
		time.Sleep(time.Second)
		res, err := r.run(r.shortContext(), transfer(r.id(), "b"))
		r.mustDecide(res, err, txn.Commit)
	})
}

// The payloads of a transaction count against the limit only until its decision (R14).
func TestUndecidedPayloadsAreBounded(t *testing.T) {
	run(t, Config{MaxUndecidedBytes: 100}, func(r *rig) {
		big := func(id txn.TxID, name string) Submission {
			s := transfer(id, name)
			s.Branches[0] = txn.NewBranch(name, make([]byte, 60))
			return s
		}
		vote := make(chan struct{})
		held := r.id()
		r.fakes["a"].Script(participanttest.Prepare, held, participanttest.Answer{Hold: vote})
		w := r.submit(context.Background(), big(held, "a"))
		time.Sleep(time.Second)
		_, err := r.run(r.shortContext(), big(r.id(), "b"))
		wantBusy(t, "too many bytes in total", err)
		close(vote)
		<-w.done
		for range 5 {
			res, err := r.run(r.shortContext(), big(r.id(), "b"))
			r.mustDecide(res, err, txn.Commit)
		}
	})
}

// While Config.Admit fails, as it does when the disk is nearly full, no transaction or branch is admitted.
// Transactions in progress are still decided and delivered, and inquiries still work.
func TestAdmittedTransactionsFinishWhileAdmissionIsClosed(t *testing.T) {
	var full atomic.Bool
	admit := func() error {
		if full.Load() {
			return &BusyError{What: "the disk is nearly full", RetryAfter: time.Second}
		}
		return nil
	}
	run(t, Config{Admit: admit}, func(r *rig) {
		vote := make(chan struct{})
		admitted, open := r.id(), r.id()
		r.fakes["a"].Script(participanttest.Prepare, admitted, participanttest.Answer{Hold: vote})
		w := r.submit(context.Background(), transfer(admitted, "a", "b"))
		if _, err := r.c.Begin(context.Background(), open, time.Hour); err != nil {
			t.Fatal(err)
		}
		if _, err := r.c.Enlist(context.Background(), open, txn.NewBranch("a", nil)); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		full.Store(true)

		_, err := r.run(r.shortContext(), transfer(r.id(), "b"))
		wantBusy(t, "a new one", err)
		_, err = r.c.Begin(r.shortContext(), r.id(), time.Hour)
		wantBusy(t, "a new interactive one", err)
		_, err = r.c.Enlist(r.shortContext(), open, txn.NewBranch("b", nil))
		wantBusy(t, "a new branch", err)
		if _, err := r.c.Enlist(context.Background(), open, txn.NewBranch("a", nil)); err != nil {
			t.Errorf("a branch again: %v", err)
		}
		again := r.submit(context.Background(), transfer(admitted, "a", "b"))
		close(vote)
		for _, s := range []*submission{w, again} {
			r.mustEnd(s, txn.Commit)
		}
		res, err := r.c.Commit(context.Background(), open, nil, WaitDelivery)
		r.mustDecide(res, err, txn.Commit)
		res, err = r.c.Inquire(context.Background(), r.id())
		r.mustDecide(res, err, txn.Abort)

		full.Store(false)
		r.mustRun(transfer(r.id(), "b"), txn.Commit)
	})
}

// Enlist is subject to the same limits as Submit (R14).
func TestEnlistingIsBounded(t *testing.T) {
	run(t, Config{MaxUnfinishedPerParticipant: 1, MaxTransactionBytes: 100}, func(r *rig) {
		first, second := r.id(), r.id()
		for _, id := range []txn.TxID{first, second} {
			if _, err := r.c.Begin(context.Background(), id, time.Hour); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := r.c.Enlist(context.Background(), first, txn.NewBranch("a", make([]byte, 60))); err != nil {
			t.Fatal(err)
		}
		_, err := r.c.Enlist(r.shortContext(), second, txn.NewBranch("a", nil))
		wantBusy(t, "past the participant's quota", err)
		if _, err := r.c.Enlist(r.shortContext(), first, txn.NewBranch("b", make([]byte, 60))); !errors.Is(err, ErrTooLarge) {
			t.Errorf("past the transaction's bytes: %v", err)
		}
		if tx := r.stored(first); len(tx.Branches) != 1 {
			t.Errorf("%d branches, want the one that was not refused", len(tx.Branches))
		}
		res, err := r.c.Commit(context.Background(), first, nil, WaitDelivery)
		r.mustDecide(res, err, txn.Commit)
		time.Sleep(time.Second) // its receipt is logged after ReceiptDelay
		if _, err := r.c.Enlist(context.Background(), second, txn.NewBranch("a", nil)); err != nil {
			t.Errorf("after the first has ended: %v", err)
		}
	})
}

// callsInFlight counts the calls of op that a participant has not answered.
func callsInFlight(f *participanttest.Fake, op participanttest.Op) (n int) {
	for _, c := range f.Calls() {
		if c.Op == op && !c.Ended {
			n++
		}
	}
	return n
}

// The prepares in flight to one participant are bounded. The others wait in a queue, and all are eventually
// sent (R14).
func TestPreparesInFlightAreBounded(t *testing.T) {
	cfg := Config{PreparesInFlight: 3}
	run(t, cfg, func(r *rig) {
		r.fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Delay: time.Second / 4, Stay: true})
		var all []*submission
		for range 20 {
			all = append(all, r.submit(context.Background(), transfer(r.id(), "a")))
			all[len(all)-1].answered() // waits until the submission has been admitted
			if n := callsInFlight(r.fakes["a"], participanttest.Prepare); n > cfg.PreparesInFlight {
				t.Fatalf("%d prepares in flight, want at most %d", n, cfg.PreparesInFlight)
			}
		}
		for _, w := range all {
			r.mustEnd(w, txn.Commit)
		}
	})
}

// A participant that is down gets one call at a time, however many deliveries are waiting for it (R14).
func TestDownParticipantIsTriedOneAtATime(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		down := participanttest.Answer{Fate: participanttest.Dropped, Delay: time.Second, Stay: true}
		r.fakes["a"].Script(participanttest.Commit, participanttest.AnyTx, down)
		for range 50 {
			s := transfer(r.id(), "a")
			s.Wait = WaitDecision
			r.mustRun(s, txn.Commit)
		}
		time.Sleep(time.Minute)
		for range 100 {
			time.Sleep(time.Second / 2)
			if n := callsInFlight(r.fakes["a"], participanttest.Commit); n > 1 {
				t.Fatalf("%d deliveries in flight to a participant that is down", n)
			}
		}
		r.fakes["a"].Unscript(participanttest.Commit, participanttest.AnyTx)
		time.Sleep(time.Minute)
		if held := r.fakes["a"].Held(); held != 0 {
			t.Errorf("%d branches still prepared a minute after it came back", held)
		}
	})
}

// A branch that always fails keeps its backoff, although other deliveries keep showing that the participant
// is up (R14).
func TestPoisonedBranchKeepsItsBackoff(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		poisoned := r.id()
		r.fakes["a"].Script(participanttest.Commit, poisoned, participanttest.Answer{Fate: participanttest.Dropped, Stay: true})
		s := transfer(poisoned, "a")
		s.Wait = WaitDecision
		r.mustRun(s, txn.Commit)
		const minutes = 10
		for range minutes * 60 {
			time.Sleep(time.Second)
			r.nextID = 0 // ids differ by their time
			r.mustRun(transfer(r.id(), "a"), txn.Commit)
		}
		tries := r.fakes["a"].Count(participanttest.Commit, poisoned)
		perMinute := 2 * time.Minute / r.config.BackoffCap // full jitter: half the cap on average
		if limit := 2*minutes*int(perMinute) + 20; tries > limit {
			t.Errorf("%d tries in %d minutes, want at most %d", tries, minutes, limit)
		}
	})
}
