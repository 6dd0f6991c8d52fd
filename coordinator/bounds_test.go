package coordinator_test

import (
	"context"
	"errors"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// These tests cover resource limits, input validation and the isolation of failing participants (R10, R14).

// A participant that never responds does not cost a goroutine for each waiting transaction. Transactions
// beyond its quota are rejected, and other participants are not slowed down (R14).
func TestDeadParticipantIsBounded(t *testing.T) {
	const waiting = 2000
	cfg := coordinator.Config{MaxUnfinishedPerParticipant: waiting, DefaultTimeout: time.Hour, PreparesInFlight: 32, DeliveriesInFlight: 16}
	ct.Run(t, cfg, func(r *ct.Rig) {
		down := participanttest.Answer{Hold: make(chan struct{}), Stay: true}
		r.Fakes["b"].Script(participanttest.Commit, participanttest.AnyTx, down)
		before := runtime.NumGoroutine()
		for i := range waiting {
			s := ct.Transfer(ct.IDAt(time.Now(), 0), "b")
			s.ID[14], s.ID[15], s.ID[13] = byte(i), byte(i>>8), 1
			s.Wait = coordinator.WaitDecision
			r.MustRun(s, txn.Commit)
		}
		synctest.Wait()
		if grown := runtime.NumGoroutine() - before; grown > cfg.DeliveriesInFlight+8 {
			t.Errorf("%d more goroutines for %d waiting transactions", grown, waiting)
		}
		_, err := r.Run(shortContext(r), ct.Transfer(r.NewID(), "a", "b"))
		ct.WantBusy(t, "past the quota", err)
		start := time.Now()
		r.MustRun(ct.Transfer(r.NewID(), "a", "c"), txn.Commit)
		if took := time.Since(start); took > 2*r.Log.Latency { // in virtual time, for the staging and the decision
			t.Errorf("a transaction elsewhere took %s", took)
		}

		r.Fakes["b"].Unscript(participanttest.Commit, participanttest.AnyTx)
		time.Sleep(time.Minute)
		if held := r.Fakes["b"].Held(); held != 0 {
			t.Errorf("%d branches still prepared a minute after b came back", held)
		}
	})
}

// A branch that keeps failing does not delay other branches at the same participant (R14).
func TestPoisonedBranchDoesNotDelayOthers(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		poisoned := r.NewID()
		r.Fakes["a"].Script(participanttest.Commit, poisoned, participanttest.Answer{Fate: participanttest.Dropped, Err: errors.New("disk sector"), Stay: true})
		s := ct.Transfer(poisoned, "a")
		s.Wait = coordinator.WaitDecision
		r.MustRun(s, txn.Commit)
		time.Sleep(time.Minute)
		for range 50 {
			start := time.Now()
			res := r.MustRun(ct.Transfer(r.NewID(), "a", "b"), txn.Commit)
			if took := time.Since(start); !res.Delivered || took > r.Config.BackoffCap {
				t.Fatalf("another transaction took %s, delivered %t", took, res.Delivered)
			}
		}
	})
}

// Invalid input is rejected before anything is proposed or sent to a participant (R4, R14).
func TestInvalidSubmissionsLeaveNothingBehind(t *testing.T) {
	ct.Run(t, coordinator.Config{MaxPayload: 100, MaxTransactionBytes: 150}, func(r *ct.Rig) {
		ok := func() coordinator.Submission { return ct.Transfer(r.NewID(), "a", "b") }
		payload := func(s coordinator.Submission, i, n int) coordinator.Submission {
			s.Branches[i] = txn.NewBranch(s.Branches[i].Participant, make([]byte, n))
			return s
		}
		for name, c := range map[string]struct {
			s    coordinator.Submission
			want error
		}{
			"empty":               {coordinator.Submission{ID: r.NewID()}, txn.ErrEmpty},
			"unknown participant": {ct.Transfer(r.NewID(), "a", "nobody"), coordinator.ErrUnknownParticipant},
			"duplicate branch":    {ct.Transfer(r.NewID(), "a", "a"), txn.ErrDuplicateBranch},
			"payload":             {payload(ok(), 0, 101), coordinator.ErrTooLarge},
			"payloads in all":     {payload(payload(ok(), 0, 90), 1, 90), coordinator.ErrTooLarge},
			"malformed id":        {ct.Transfer(txn.TxID{}, "a"), txn.ErrMalformedTxID},
			"id from the future":  {ct.Transfer(ct.IDAt(time.Now().Add(6*time.Minute), 1), "a"), txn.ErrFuture},
			"negative timeout":    {coordinator.Submission{ID: r.NewID(), Branches: ok().Branches, Timeout: -1}, coordinator.ErrInvalid},
			"absurd timeout":      {coordinator.Submission{ID: r.NewID(), Branches: ok().Branches, Timeout: 1000 * time.Hour}, coordinator.ErrInvalid},
		} {
			if _, err := r.Run(context.Background(), c.s); !errors.Is(err, c.want) {
				t.Errorf("%s: got %v, want %v", name, err, c.want)
			}
			if _, known := r.Log.Transaction(c.s.ID); known {
				t.Errorf("%s: left a transaction behind", name)
			}
			r.WantCalls("a", c.s.ID)
		}
		if got := driven(r); got != 0 {
			t.Errorf("%d transactions left behind", got)
		}
	})
}

// A transaction costs one staging, one decision and one command for all of its receipts.
func TestTransactionWritesThreeCommands(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		const n = 20
		for range n {
			r.MustRun(ct.Transfer(r.NewID(), "a", "b", "c"), txn.Commit)
		}
		time.Sleep(time.Second)
		for _, command := range []string{"txn.Stage", "txn.Decide", "txn.Acknowledge"} {
			if got := r.Written(command); got != n {
				t.Errorf("%d commands of %s for %d transactions", got, command, n)
			}
		}
	})
}

// The horizon sent to a participant never passes a branch that it has yet to acknowledge. Otherwise it could
// forget its proof of the commit while the commit is still being retried (R10, R11). The horizon of other
// participants advances as usual.
func TestHorizonNeverPassesAnUndeliveredBranch(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		stuck := r.NewID()
		lost := participanttest.Answer{Err: errors.New("answer lost"), Stay: true} // the commit takes effect every time
		r.Fakes["b"].Script(participanttest.Commit, stuck, lost)
		s := ct.Transfer(stuck, "a", "b")
		s.Wait = coordinator.WaitDecision
		r.MustRun(s, txn.Commit)
		time.Sleep(time.Hour)
		horizon := txn.Time(time.Now().Add(-time.Minute).UnixNano())
		r.Log.Mu.Lock()
		r.Log.ClusterState.Horizon = horizon
		r.Log.Mu.Unlock()

		r.MustRun(ct.Transfer(r.NewID(), "a", "b"), txn.Commit)
		for _, c := range r.Fakes["b"].Calls() {
			if c.Branch.Horizon > stuck.Time() {
				t.Errorf("b, which is owed a branch of %s, received the horizon %s", stuck.Time().Std(), c.Branch.Horizon.Std())
			}
		}
		var sent txn.Time
		for _, c := range r.Fakes["a"].Calls() {
			sent = max(sent, c.Branch.Horizon)
		}
		if sent != horizon {
			t.Errorf("a received the horizon %s, want %s", sent.Std(), horizon.Std())
		}
		r.Fakes["b"].Unscript(participanttest.Commit, stuck)
		time.Sleep(time.Minute)
		if tx := r.Stored(stuck); tx.State != txn.Committed || tx.Damage() != txn.ReceiptNone {
			t.Errorf("ended %s, damage %s", tx.State, tx.Damage())
		}
	})
}

// While a commit keeps failing, Submit returns the decision before the client's deadline, and never reports
// it as delivered (R10, R11).
func TestNotDeliveredBeforeEveryBranchAcknowledged(t *testing.T) {
	tier.From(t, tier.CI)
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		id := r.NewID()
		r.Fakes["b"].Script(participanttest.Commit, id, participanttest.Answer{Fate: participanttest.Dropped, Err: errors.New("down"), Stay: true})
		for range 3 {
			ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
			res, err := r.Run(ctx, ct.Transfer(id, "a", "b"))
			cancel()
			r.MustDecide(res, err, txn.Commit)
			if res.Delivered {
				t.Fatal("reported as delivered while a branch had not acknowledged")
			}
		}
		time.Sleep(time.Hour)
		if tx := r.Stored(id); tx.State != txn.Committing || tx.Branches[0].Receipt != txn.Done || tx.Branches[1].Receipt != txn.ReceiptNone {
			t.Errorf("the log has %s, receipts %v %v", tx.State, tx.Branches[0].Receipt, tx.Branches[1].Receipt)
		}
		d := r.Coordinator.Deliveries(id)
		if d[1].Attempts < 100 || d[1].LastError == "" {
			t.Errorf("an hour of retries is reported as %+v", d[1])
		}
		tries := r.Fakes["b"].Count(participanttest.Commit, id)
		if limit := 3600*2/10 + 200; tries > limit { // full jitter: half the cap on average
			t.Errorf("%d tries in an hour: no backoff", tries)
		}
		r.Fakes["b"].Unscript(participanttest.Commit, id)
		res := r.MustRun(ct.Transfer(id, "a", "b"), txn.Commit)
		if !res.Delivered {
			t.Error("not delivered after b came back")
		}
	})
}

// A retry gets the recorded outcome even if a participant has been deleted since (R11).
func TestRetryIsAnsweredAfterItsParticipantIsDeleted(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		id := r.NewID()
		r.MustRun(ct.Transfer(id, "a", "b"), txn.Commit)
		time.Sleep(time.Second)
		r.Log.Mu.Lock()
		delete(r.Log.Registrations, "b")
		r.Log.Mu.Unlock()
		r.MustRun(ct.Transfer(id, "a", "b"), txn.Commit)
		if _, err := r.Run(context.Background(), ct.Transfer(r.NewID(), "a", "b")); !errors.Is(err, coordinator.ErrUnknownParticipant) {
			t.Errorf("a new transaction: %v", err)
		}
	})
}
