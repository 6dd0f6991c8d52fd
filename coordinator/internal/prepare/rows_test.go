package prepare_test

import (
	"testing"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/drive"
	"github.com/decree-tx/decree/coordinator/internal/prepare"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

const maxRowWait = 1900 * ms

// update submits a transaction that has a row at a, and then at b. An empty key is an unknown row.
func (s *stepper) update(timeout time.Duration, keys ...string) *prepare.Transaction {
	stage := s.stage(databaseNames[:len(keys)]...)
	stage.Timeout = timeout
	tx := &prepare.Transaction{ID: stage.ID}
	for _, key := range keys {
		tx.Rows = append(tx.Rows, participants.Row{Key: key, MaxWait: maxRowWait})
	}
	s.Submit(tx, stage, nil, epoch)
	var acts drive.Acts
	tx.Drive, acts = drive.Policy{Contention: s.Contention}.Open(stage, true)
	s.Request(tx, acts.Calls, epoch)
	return tx
}

func (s *stepper) sendDue(now time.Time) (sent []prepare.Act) {
	for s.Due() {
		if a := s.Next(now); a.Kind == prepare.Send {
			sent = append(sent, a)
		}
	}
	return sent
}

// wantSent lets time pass until some time after the start, and checks whose prepares have been sent by then.
func (s *stepper) wantSent(by time.Duration, want ...*prepare.Transaction) (sent []prepare.Act) {
	s.t.Helper()
	for now := epoch; ; s.Wake(now) {
		sent = append(sent, s.sendDue(now)...)
		if now = s.WakeAt(); now.IsZero() || now.After(epoch.Add(by)) {
			break
		}
	}
	if len(sent) != len(want) {
		s.t.Fatalf("%d prepares were sent after %s, want %d", len(sent), by, len(want))
	}
	for i, a := range sent {
		if a.Tx != want[i] {
			s.t.Fatalf("prepare %d is of %s, want %s", i+1, a.Tx.ID, want[i].ID)
		}
	}
	return sent
}

func TestPreparesOfOneRowAreSentInTurn(t *testing.T) {
	s := newStepper(t, 256)
	first, second, third := s.update(time.Minute, "x", "x"), s.update(time.Minute, "x", "x"), s.update(time.Minute, "x", "y")
	sent := s.wantSent(0, first, first, third)
	s.wantWaits(second, "same row", "same row")
	if got := s.Participant("a").Prepares.InFlight(); got != 3 || first.BehindOthers() || !third.BehindOthers() {
		t.Errorf("admission counts %d calls, want 3", got)
	}
	unrelated, unknown := s.update(time.Minute, "z"), s.update(time.Minute, "")
	sent = append(sent, s.wantSent(0, unknown, unrelated)...)

	s.vote(sent[0])
	next := s.wantSent(0, second)
	s.Stop(third, false, epoch)
	s.Stop(second, false, epoch)
	s.vote(append(sent[1:], next...)...)
	s.wantSent(time.Minute)
	for _, name := range []string{"a", "b"} {
		if p := s.Participant(name); p.RowCount() != 0 || p.Prepares.InFlight() != 0 {
			t.Errorf("%s still has %d rows and %d calls", name, p.RowCount(), p.Prepares.InFlight())
		}
	}
}

// The coordinator reports the end of a branch that is owed nothing before it reports the decision.
func TestEndedBranchLeavesItsRow(t *testing.T) {
	s := newStepper(t, 256)
	first, aborted, last := s.update(time.Minute, "x"), s.update(time.Minute, "x"), s.update(time.Minute, "x")
	sent := s.wantSent(0, first)
	s.Ended(aborted, 1, epoch)
	s.Stop(aborted, false, epoch)
	s.vote(sent...)
	s.wantSent(0, last)
}

func TestWaitersOfALockedRowGoToTheDatabaseBeforeATimeout(t *testing.T) {
	s := newStepper(t, 256)
	head, patient, hurried := s.update(time.Minute, "x"), s.update(time.Minute, "x"), s.update(time.Second, "x")
	if got := prepare.WithRowWaiters([]prepare.Call{s.wantSent(0, head)[0].Call}); len(got) != 3 {
		t.Errorf("%d prepares wait for the lock, want 3", len(got))
	}
	s.wantSent(400 * ms)
	if got := s.wantSent(maxRowWait-ms, hurried)[0].LockWaited; got != 500*ms {
		t.Errorf("it has waited for %s, want half of its timeout", got)
	}
	if got := s.wantSent(maxRowWait, patient)[0].LockWaited; got != maxRowWait {
		t.Errorf("it has waited for %s, want %s", got, maxRowWait)
	}
}

// As in PostgreSQL, the lock timeout applies to the wait for one holder.
func TestRowWaitStartsAgainWithEachHolder(t *testing.T) {
	s := newStepper(t, 256)
	first, second, third := s.update(time.Minute, "x"), s.update(time.Minute, "x"), s.update(time.Minute, "x")
	head := s.wantSent(0, first)[0].Call
	prepare.WithRowWaiters([]prepare.Call{head})
	s.wantSent(time.Second)
	s.Returned(head, participants.Yes(), time.Minute, epoch.Add(time.Second))
	now := epoch.Add(time.Second)
	a := s.Next(now)
	if prepare.WithRowWaiters([]prepare.Call{a.Call}); a.Tx != second || a.LockWaited != 0 {
		t.Fatalf("got %+v, want the second prepare with its whole lock timeout", a)
	}
	s.wantSent(time.Second + maxRowWait - ms)
	s.wantSent(time.Second+maxRowWait, third)
}

// The first prepare may be waiting for a connection, or the hint may be wrong.
func TestRowWithoutAReportedLockLetsOthersPass(t *testing.T) {
	s := newStepper(t, 256)
	slow, second, third := s.update(time.Minute, "x"), s.update(time.Minute, "x"), s.update(time.Minute, "x")
	s.wantSent(200*ms, slow)
	if got := s.wantSent(300*ms, second)[0].LockWaited; got != 0 {
		t.Errorf("%s count towards its lock timeout", got)
	}
	s.wantSent(600*ms, third)
}

// Orders for an article that is sold out need no lock.
func TestRowThatRejectsManyPreparesHasNoQueue(t *testing.T) {
	s := newStepper(t, 256)
	var all []*prepare.Transaction
	for range 40 {
		all = append(all, s.update(time.Minute, "x"))
	}
	const inTurn = 19
	for _, tx := range all[:inTurn] {
		s.Returned(s.wantSent(0, tx)[0].Call, participants.No("sold out"), time.Minute, epoch)
	}
	if s.wantSent(0, all[inTurn:]...)[1].LockWait().Ordered {
		t.Error("a prepare that was sent out of turn counts as ordered")
	}
}

// The database serves its waiters in order, so a queue that has only one of them would get few turns.
func TestRowThatOthersHoldTooHasNoQueue(t *testing.T) {
	const turn, waiters = 2 * ms, 20
	for name, c := range map[string]struct {
		beforeVote func(i int) time.Duration // the time since the last holder has released the row
		inTurn     int
	}{
		"no others":      {func(int) time.Duration { return turn }, waiters},
		"one long stall": {func(i int) time.Duration { return map[int]time.Duration{3: 50 * turn}[i] }, waiters},
		"four others":    {func(int) time.Duration { return 5 * turn }, 6},
	} {
		s, now := newStepper(t, 256), epoch
		for range waiters {
			s.update(time.Minute, "x")
		}
		inTurn := 0
		for sent := s.sendDue(now); len(sent) == 1; inTurn++ {
			holder := sent[0].Call
			now = now.Add(c.beforeVote(inTurn))
			s.Returned(holder, participants.Yes(), time.Minute, now)
			sent = s.sendDue(now)
			now = now.Add(turn)
			s.Ended(holder.Tx, 1, now)
		}
		if inTurn != c.inTurn {
			t.Errorf("%s: %d prepares were sent in turn, want %d", name, inTurn, c.inTurn)
		}
	}
}

func TestQueueOfARowReturnsAfterAPause(t *testing.T) {
	s := newStepper(t, 256)
	s.update(time.Minute, "x")
	last := s.sendDue(epoch)[0].Call
	// sentBesideLast reports whether a new prepare is sent before the last one has voted.
	sentBesideLast := func(vote participants.Vote, now time.Time) bool {
		s.update(time.Minute, "x")
		early := s.sendDue(now)
		s.Returned(last, vote, time.Minute, now)
		last = append(early, s.sendDue(now)...)[0].Call
		return len(early) > 0
	}
	for range 2 { // A turn that takes no measurable time must not spoil the estimate.
		holder := last.Tx
		sentBesideLast(participants.Yes(), epoch)
		s.Ended(holder, 1, epoch)
	}
	for range 20 {
		sentBesideLast(participants.No("sold out"), epoch)
	}
	for i := range 50 {
		if now := time.Duration(i) * 100 * ms; !sentBesideLast(participants.Yes(), epoch.Add(now)) {
			t.Fatalf("the queue is back after %s", now)
		}
	}
	if sentBesideLast(participants.Yes(), epoch.Add(5100*ms)); sentBesideLast(participants.Yes(), epoch.Add(5300*ms)) {
		t.Error("the row still has no queue")
	}
}

func TestHeldBackPrepareKeepsItsPlaceOnlyAgainstParallelOnes(t *testing.T) {
	s := newStepper(t, 256)
	s.Contention = new(drive.Contention)
	conflicting := s.update(time.Minute, "", "")
	s.wantSent(0, conflicting, conflicting)
	conflicting.Drive.OnVote(1, txn.VoteCommit, nil, txn.Reason{})
	s.Contention.OnConflict(0, conflicting.Drive, 2, time.Second)

	sequential := s.update(time.Minute, "x", "x")
	atA := s.wantSent(0, sequential)
	passing := s.update(time.Minute, "y", "x")
	s.vote(s.wantSent(0, passing)...)
	s.Request(passing, passing.Drive.OnVote(1, txn.VoteCommit, nil, txn.Reason{}).Calls, epoch)
	s.vote(s.wantSent(0, passing)...)

	s.Contention.Advance(txn.Time(0).Add(time.Minute))
	parallel := s.update(time.Minute, "x", "x")
	s.wantSent(0)
	s.vote(atA...)
	s.Request(sequential, sequential.Drive.OnVote(1, txn.VoteCommit, nil, txn.Reason{}).Calls, epoch)
	s.wantSent(0, parallel, sequential)
}

func TestWaitIsOrderedOnlyBehindOneTransactionEverywhere(t *testing.T) {
	s := newStepper(t, 256)
	for _, c := range []struct {
		a, b    string
		ordered bool
	}{{"x", "x", false}, {"x", "x", true}, {"x", "y", false}, {"x", "x", false}, {"x", "x", true}, {"x", "", false}} {
		if got := (prepare.Call{Tx: s.update(time.Minute, c.a, c.b), Branch: 1}).LockWait().Ordered; got != c.ordered {
			t.Errorf("transaction %d: ordered is %t", s.serial, got)
		}
	}
}

func TestResumedTransactionJoinsNoRow(t *testing.T) {
	s := newStepper(t, 256)
	head, stage := s.update(time.Minute, "x"), s.stage("a")
	resumed := &prepare.Transaction{ID: stage.ID, Resumed: true, Rows: head.Rows}
	var acts drive.Acts
	resumed.Drive, acts = drive.Policy{}.Open(stage, true)
	s.Request(resumed, acts.Calls, epoch)
	s.wantSent(0, resumed, head)
}
