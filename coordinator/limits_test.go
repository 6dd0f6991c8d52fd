package coordinator_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// These tests take each admission and queue limit to its edge (R14). One more request is rejected or waits,
// and finished work frees capacity again.

// shortContext is for calls that must be rejected, and that could block forever if they were not.
func shortContext(r *ct.Rig) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	r.T.Cleanup(cancel)
	return ctx
}

// One-shot and interactive transactions both count against the limit. A retry of an existing one does not
// (R14).
func TestUnfinishedTransactionsAreBounded(t *testing.T) {
	ct.Run(t, coordinator.Config{MaxUnfinished: 2}, func(r *ct.Rig) {
		vote := make(chan struct{})
		r.Fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Hold: vote, Stay: true})
		first, second := r.NewID(), r.NewID()
		w := r.Submit(context.Background(), ct.Transfer(first, "a"))
		time.Sleep(time.Second)
		if _, err := r.Coordinator.Begin(context.Background(), second, time.Hour); err != nil {
			t.Fatal(err)
		}
		_, err := r.Run(shortContext(r), ct.Transfer(r.NewID(), "b"))
		ct.WantBusy(t, "a third, one-shot", err)
		_, err = r.Coordinator.Begin(shortContext(r), r.NewID(), time.Hour)
		ct.WantBusy(t, "a third, interactive", err)
		if _, err := r.Coordinator.Begin(context.Background(), second, time.Hour); err != nil {
			t.Errorf("the second again: %v", err)
		}
		close(vote)
		r.MustEnd(w, txn.Commit)
		time.Sleep(time.Second)
		res, err := r.Run(shortContext(r), ct.Transfer(r.NewID(), "b"))
		r.MustDecide(res, err, txn.Commit)
	})
}

// The payloads of a transaction count against the limit only until its decision (R14).
func TestUndecidedPayloadsAreBounded(t *testing.T) {
	ct.Run(t, coordinator.Config{MaxUndecidedBytes: 100}, func(r *ct.Rig) {
		big := func(id txn.TxID, name string) coordinator.Submission {
			s := ct.Transfer(id, name)
			s.Branches[0] = txn.NewBranch(name, make([]byte, 60))
			return s
		}
		vote := make(chan struct{})
		held := r.NewID()
		r.Fakes["a"].Script(participanttest.Prepare, held, participanttest.Answer{Hold: vote})
		w := r.Submit(context.Background(), big(held, "a"))
		time.Sleep(time.Second)
		_, err := r.Run(shortContext(r), big(r.NewID(), "b"))
		ct.WantBusy(t, "too many bytes in total", err)
		close(vote)
		<-w.Done
		for range 5 {
			res, err := r.Run(shortContext(r), big(r.NewID(), "b"))
			r.MustDecide(res, err, txn.Commit)
		}
	})
}

// While Config.Admit fails, as it does when the disk is nearly full, no transaction or branch is admitted.
// Transactions in progress are still decided and delivered, and inquiries still work.
func TestAdmittedTransactionsFinishWhileAdmissionIsClosed(t *testing.T) {
	var full atomic.Bool
	admit := func() error {
		if full.Load() {
			return &coordinator.BusyError{What: "the disk is nearly full", RetryAfter: time.Second}
		}
		return nil
	}
	ct.Run(t, coordinator.Config{Admit: admit}, func(r *ct.Rig) {
		vote := make(chan struct{})
		admitted, open := r.NewID(), r.NewID()
		r.Fakes["a"].Script(participanttest.Prepare, admitted, participanttest.Answer{Hold: vote})
		w := r.Submit(context.Background(), ct.Transfer(admitted, "a", "b"))
		if _, err := r.Coordinator.Begin(context.Background(), open, time.Hour); err != nil {
			t.Fatal(err)
		}
		if _, err := r.Coordinator.Enlist(context.Background(), open, txn.NewBranch("a", nil)); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		full.Store(true)

		_, err := r.Run(shortContext(r), ct.Transfer(r.NewID(), "b"))
		ct.WantBusy(t, "a new one", err)
		_, err = r.Coordinator.Begin(shortContext(r), r.NewID(), time.Hour)
		ct.WantBusy(t, "a new interactive one", err)
		_, err = r.Coordinator.Enlist(shortContext(r), open, txn.NewBranch("b", nil))
		ct.WantBusy(t, "a new branch", err)
		if _, err := r.Coordinator.Enlist(context.Background(), open, txn.NewBranch("a", nil)); err != nil {
			t.Errorf("a branch again: %v", err)
		}
		again := r.Submit(context.Background(), ct.Transfer(admitted, "a", "b"))
		close(vote)
		for _, s := range []*ct.Pending{w, again} {
			r.MustEnd(s, txn.Commit)
		}
		res, err := r.Coordinator.Commit(context.Background(), open, nil, coordinator.WaitDelivery)
		r.MustDecide(res, err, txn.Commit)
		res, err = r.Coordinator.Inquire(context.Background(), r.NewID())
		r.MustDecide(res, err, txn.Abort)

		full.Store(false)
		r.MustRun(ct.Transfer(r.NewID(), "b"), txn.Commit)
	})
}

// Enlist is subject to the same limits as Submit (R14).
func TestEnlistingIsBounded(t *testing.T) {
	ct.Run(t, coordinator.Config{MaxUnfinishedPerParticipant: 1, MaxTransactionBytes: 100}, func(r *ct.Rig) {
		first, second := r.NewID(), r.NewID()
		for _, id := range []txn.TxID{first, second} {
			if _, err := r.Coordinator.Begin(context.Background(), id, time.Hour); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := r.Coordinator.Enlist(context.Background(), first, txn.NewBranch("a", make([]byte, 60))); err != nil {
			t.Fatal(err)
		}
		_, err := r.Coordinator.Enlist(shortContext(r), second, txn.NewBranch("a", nil))
		ct.WantBusy(t, "past the participant's quota", err)
		if _, err := r.Coordinator.Enlist(shortContext(r), first, txn.NewBranch("b", make([]byte, 60))); !errors.Is(err, coordinator.ErrTooLarge) {
			t.Errorf("past the transaction's bytes: %v", err)
		}
		if tx := r.Stored(first); len(tx.Branches) != 1 {
			t.Errorf("%d branches, want the one that was not refused", len(tx.Branches))
		}
		res, err := r.Coordinator.Commit(context.Background(), first, nil, coordinator.WaitDelivery)
		r.MustDecide(res, err, txn.Commit)
		time.Sleep(time.Second) // its receipt is logged after ReceiptDelay
		if _, err := r.Coordinator.Enlist(context.Background(), second, txn.NewBranch("a", nil)); err != nil {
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
	cfg := coordinator.Config{PreparesInFlight: 3}
	ct.Run(t, cfg, func(r *ct.Rig) {
		r.Fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Delay: time.Second / 4, Stay: true})
		var all []*ct.Pending
		for range 20 {
			all = append(all, r.Submit(context.Background(), ct.Transfer(r.NewID(), "a")))
			all[len(all)-1].Answered() // waits until the submission has been admitted
			if n := callsInFlight(r.Fakes["a"], participanttest.Prepare); n > cfg.PreparesInFlight {
				t.Fatalf("%d prepares in flight, want at most %d", n, cfg.PreparesInFlight)
			}
		}
		for _, w := range all {
			r.MustEnd(w, txn.Commit)
		}
	})
}

// A participant that is down gets one call at a time, however many deliveries are waiting for it (R14).
func TestDownParticipantIsTriedOneAtATime(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		down := participanttest.Answer{Fate: participanttest.Dropped, Delay: time.Second, Stay: true}
		r.Fakes["a"].Script(participanttest.Commit, participanttest.AnyTx, down)
		for range 50 {
			s := ct.Transfer(r.NewID(), "a")
			s.Wait = coordinator.WaitDecision
			r.MustRun(s, txn.Commit)
		}
		time.Sleep(time.Minute)
		for range 100 {
			time.Sleep(time.Second / 2)
			if n := callsInFlight(r.Fakes["a"], participanttest.Commit); n > 1 {
				t.Fatalf("%d deliveries in flight to a participant that is down", n)
			}
		}
		r.Fakes["a"].Unscript(participanttest.Commit, participanttest.AnyTx)
		time.Sleep(time.Minute)
		if held := r.Fakes["a"].Held(); held != 0 {
			t.Errorf("%d branches still prepared a minute after it came back", held)
		}
	})
}

// A branch that always fails keeps its backoff, although other deliveries keep showing that the participant
// is up (R14).
func TestPoisonedBranchKeepsItsBackoff(t *testing.T) {
	tier.From(t, tier.CI)
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		poisoned := r.NewID()
		r.Fakes["a"].Script(participanttest.Commit, poisoned, participanttest.Answer{Fate: participanttest.Dropped, Stay: true})
		s := ct.Transfer(poisoned, "a")
		s.Wait = coordinator.WaitDecision
		r.MustRun(s, txn.Commit)
		const minutes = 10
		for range minutes * 60 {
			time.Sleep(time.Second)
			r.LastID = 0 // ids differ by their time
			r.MustRun(ct.Transfer(r.NewID(), "a"), txn.Commit)
		}
		tries := r.Fakes["a"].Count(participanttest.Commit, poisoned)
		perMinute := 2 * time.Minute / r.Config.BackoffCap // full jitter: half the cap on average
		if limit := 2*minutes*int(perMinute) + 20; tries > limit {
			t.Errorf("%d tries in %d minutes, want at most %d", tries, minutes, limit)
		}
	})
}

// quotaBranch returns a branch that uses a participant's whole MaxOwedBytes. Its digest is that of an empty
// payload, because hashing this one is slow.
func quotaBranch(participant string) txn.Branch {
	b := txn.NewBranch(participant, nil)
	b.Payload = make([]byte, coordinator.MaxOwedBytes)
	return b
}
