package coordinator

// These tests cover resource limits, input validation and the isolation of failing participants (R10, R14).

import (
	"context"
	"errors"
	"runtime"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// A participant that never responds does not cost a goroutine for each waiting transaction. Transactions
// beyond its quota are rejected, and other participants are not slowed down (R14).
func TestDeadParticipantIsBounded(t *testing.T) {
	const waiting = 2000
	cfg := Config{MaxUnfinishedPerParticipant: waiting, DefaultTimeout: time.Hour, PreparesInFlight: 32, DeliveriesInFlight: 16}
	run(t, cfg, func(r *rig) {
		down := participanttest.Answer{Hold: make(chan struct{}), Stay: true}
		r.fakes["b"].Script(participanttest.Commit, participanttest.AnyTx, down)
		before := runtime.NumGoroutine()
		for i := range waiting {
			s := transfer(idAt(time.Now(), 0), "b")
			s.ID[14], s.ID[15], s.ID[13] = byte(i), byte(i>>8), 1
			s.Wait = WaitDecision
			r.mustRun(s, txn.Commit)
		}
		synctest.Wait()
		if grown := runtime.NumGoroutine() - before; grown > cfg.DeliveriesInFlight+8 {
			t.Errorf("%d more goroutines for %d waiting transactions", grown, waiting)
		}
		_, err := r.run(r.shortContext(), transfer(r.id(), "a", "b"))
		wantBusy(t, "past the quota", err)
		start := time.Now()
		r.mustRun(transfer(r.id(), "a", "c"), txn.Commit)
		if took := time.Since(start); took > 2*r.log.latency { // in virtual time, for the staging and the decision
			t.Errorf("a transaction elsewhere took %s", took)
		}

		r.fakes["b"].Unscript(participanttest.Commit, participanttest.AnyTx)
		time.Sleep(time.Minute)
		if held := r.fakes["b"].Held(); held != 0 {
			t.Errorf("%d branches still prepared a minute after b came back", held)
		}
	})
}

// A branch that keeps failing does not delay other branches at the same participant (R14).
func TestPoisonedBranchDoesNotDelayOthers(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		poisoned := r.id()
		r.fakes["a"].Script(participanttest.Commit, poisoned, participanttest.Answer{Fate: participanttest.Dropped, Err: errors.New("disk sector"), Stay: true})
		s := transfer(poisoned, "a")
		s.Wait = WaitDecision
		r.mustRun(s, txn.Commit)
		time.Sleep(time.Minute)
		for range 50 {
			start := time.Now()
			res := r.mustRun(transfer(r.id(), "a", "b"), txn.Commit)
			if took := time.Since(start); !res.Delivered || took > r.config.BackoffCap {
				t.Fatalf("another transaction took %s, delivered %t", took, res.Delivered)
			}
		}
	})
}

// Invalid input is rejected before anything is proposed or sent to a participant (R4, R14).
func TestInvalidSubmissionsLeaveNothingBehind(t *testing.T) {
	run(t, Config{MaxPayload: 100, MaxTransactionBytes: 150}, func(r *rig) {
		ok := func() Submission { return transfer(r.id(), "a", "b") }
		payload := func(s Submission, i, n int) Submission {
			s.Branches[i] = txn.NewBranch(s.Branches[i].Participant, make([]byte, n))
			return s
		}
		for name, c := range map[string]struct {
			s    Submission
			want error
		}{
			"empty":               {Submission{ID: r.id()}, txn.ErrEmpty},
			"unknown participant": {transfer(r.id(), "a", "nobody"), ErrUnknownParticipant},
			"duplicate branch":    {transfer(r.id(), "a", "a"), txn.ErrDuplicateBranch},
			"payload":             {payload(ok(), 0, 101), ErrTooLarge},
			"payloads in all":     {payload(payload(ok(), 0, 90), 1, 90), ErrTooLarge},
			"malformed id":        {transfer(txn.TxID{}, "a"), txn.ErrMalformedTxID},
			"id from the future":  {transfer(idAt(time.Now().Add(6*time.Minute), 1), "a"), txn.ErrFuture},
			"negative timeout":    {Submission{ID: r.id(), Branches: ok().Branches, Timeout: -1}, ErrInvalid},
			"absurd timeout":      {Submission{ID: r.id(), Branches: ok().Branches, Timeout: 1000 * time.Hour}, ErrInvalid},
		} {
			if _, err := r.run(context.Background(), c.s); !errors.Is(err, c.want) {
				t.Errorf("%s: got %v, want %v", name, err, c.want)
			}
			if _, known := r.log.Transaction(c.s.ID); known {
				t.Errorf("%s: left a transaction behind", name)
			}
			r.wantCalls("a", c.s.ID)
		}
		if got := driven(r); got != 0 {
			t.Errorf("%d transactions left behind", got)
		}
	})
}

// A transaction costs one staging, one decision and one command for all of its receipts.
func TestTransactionWritesThreeCommands(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		const n = 20
		for range n {
			r.mustRun(transfer(r.id(), "a", "b", "c"), txn.Commit)
		}
		time.Sleep(time.Second)
		for _, command := range []string{"txn.Stage", "txn.Decide", "txn.Acknowledge"} {
			if got := r.written(command); got != n {
				t.Errorf("%d commands of %s for %d transactions", got, command, n)
			}
		}
	})
}

// The driver of a changed registration is reopened once its calls in flight have ended. The driver of a
// deleted registration is closed.
func TestDriverFollowsRegistrationChanges(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		r.depose()
		opened := &revisionRecorder{Driver: r.drivers["fake"]}
		r.drivers["fake"] = opened
		r.lead()
		r.mustRun(transfer(r.id(), "a", "b"), txn.Commit)
		r.register("a", 2)
		r.mustRun(transfer(r.id(), "a", "b"), txn.Commit)
		if got := opened.latest.Load(); got != 2 {
			t.Errorf("a is open at revision %d", got)
		}
		// The change waits for a call in flight, and both transactions commit.
		slow := r.id()
		r.fakes["a"].Script(participanttest.Prepare, slow, participanttest.Answer{Delay: time.Second})
		inFlight := r.submit(context.Background(), transfer(slow, "a", "b"))
		time.Sleep(time.Second / 2)
		r.register("a", 3)
		r.mustRun(transfer(r.id(), "a", "b"), txn.Commit)
		r.mustEnd(inFlight, txn.Commit)
		if got := opened.latest.Load(); got != 3 {
			t.Errorf("a is open at revision %d", got)
		}
		r.log.mu.Lock()
		delete(r.log.participants, "c")
		r.log.mu.Unlock()
		time.Sleep(2 * r.config.ScanInterval)
		if slices.ContainsFunc(r.c.Loads(), func(l Load) bool { return l.Participant == "c" }) {
			t.Error("a deleted participant keeps its queue")
		}
		if _, err := r.c.Check(context.Background(), "c"); !errors.Is(err, ErrUnknownParticipant) {
			t.Errorf("check of a deleted participant: %v", err)
		}
		r.fakes["b"].Stage(participants.Branch{Cluster: r.log.ClusterID(), TxID: r.id(), Number: 1, Epoch: r.epoch})
		if got, err := r.c.Check(context.Background(), "b"); err != nil || got.Prepared != 1 || !got.Recovers {
			t.Errorf("check: %+v, %v", got, err)
		}
	})
}

// The horizon sent to a participant never passes a branch that it has yet to acknowledge. Otherwise it could
// forget its proof of the commit while the commit is still being retried (R10, R11). The horizon of other
// participants advances as usual.
func TestHorizonNeverPassesAnUndeliveredBranch(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		stuck := r.id()
		lost := participanttest.Answer{Err: errors.New("answer lost"), Stay: true} // the commit takes effect every time
		r.fakes["b"].Script(participanttest.Commit, stuck, lost)
		s := transfer(stuck, "a", "b")
		s.Wait = WaitDecision
		r.mustRun(s, txn.Commit)
		time.Sleep(time.Hour)
		horizon := txn.Time(time.Now().Add(-time.Minute).UnixNano())
		r.log.mu.Lock()
		r.log.cluster.Horizon = horizon
		r.log.mu.Unlock()

		r.mustRun(transfer(r.id(), "a", "b"), txn.Commit)
		for _, c := range r.fakes["b"].Calls() {
			if c.Branch.Horizon > stuck.Time() {
				t.Errorf("b, which is owed a branch of %s, received the horizon %s", stuck.Time().Std(), c.Branch.Horizon.Std())
			}
		}
		var sent txn.Time
		for _, c := range r.fakes["a"].Calls() {
			sent = max(sent, c.Branch.Horizon)
		}
		if sent != horizon {
			t.Errorf("a received the horizon %s, want %s", sent.Std(), horizon.Std())
		}
		r.fakes["b"].Unscript(participanttest.Commit, stuck)
		time.Sleep(time.Minute)
		if tx := r.stored(stuck); tx.State != txn.Committed || tx.Damage() != txn.ReceiptNone {
			t.Errorf("ended %s, damage %s", tx.State, tx.Damage())
		}
	})
}

// While a commit keeps failing, Submit returns the decision before the client's deadline, and never reports
// it as delivered (R10, R11).
func TestNotDeliveredBeforeEveryBranchAcknowledged(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		id := r.id()
		r.fakes["b"].Script(participanttest.Commit, id, participanttest.Answer{Fate: participanttest.Dropped, Err: errors.New("down"), Stay: true})
		for range 3 {
			ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
			res, err := r.run(ctx, transfer(id, "a", "b"))
			cancel()
			r.mustDecide(res, err, txn.Commit)
			if res.Delivered {
				t.Fatal("reported as delivered while a branch had not acknowledged")
			}
		}
		time.Sleep(time.Hour)
		if tx := r.stored(id); tx.State != txn.Committing || tx.Branches[0].Receipt != txn.Done || tx.Branches[1].Receipt != txn.ReceiptNone {
			t.Errorf("the log has %s, receipts %v %v", tx.State, tx.Branches[0].Receipt, tx.Branches[1].Receipt)
		}
		d := r.c.Deliveries(id)
		if d[1].Attempts < 100 || d[1].LastError == "" {
			t.Errorf("an hour of retries is reported as %+v", d[1])
		}
		tries := r.fakes["b"].Count(participanttest.Commit, id)
		if limit := 3600*2/10 + 200; tries > limit { // full jitter: half the cap on average
			t.Errorf("%d tries in an hour: no backoff", tries)
		}
		r.fakes["b"].Unscript(participanttest.Commit, id)
		res := r.mustRun(transfer(id, "a", "b"), txn.Commit)
		if !res.Delivered {
			t.Error("not delivered after b came back")
		}
	})
}

// A retry gets the recorded outcome even if a participant has been deleted since (R11).
func TestRetryIsAnsweredAfterItsParticipantIsDeleted(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		id := r.id()
		r.mustRun(transfer(id, "a", "b"), txn.Commit)
		time.Sleep(time.Second)
		r.log.mu.Lock()
		delete(r.log.participants, "b")
		r.log.mu.Unlock()
		r.mustRun(transfer(id, "a", "b"), txn.Commit)
		if _, err := r.run(context.Background(), transfer(r.id(), "a", "b")); !errors.Is(err, ErrUnknownParticipant) {
			t.Errorf("a new transaction: %v", err)
		}
	})
}

// revisionRecorder records the revision with which the participant a was last opened.
type revisionRecorder struct {
	participants.Driver
	latest atomic.Uint64
}

func (d *revisionRecorder) Open(ctx context.Context, r participants.Registration, log hclog.Logger) (participants.Participant, error) {
	if r.Name == "a" {
		d.latest.Store(r.Revision)
	}
	return d.Driver.Open(ctx, r, log)
}
