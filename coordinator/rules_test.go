package coordinator_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// Each test here covers a small mistake that would break a rule in DESIGN.md, and that other safeguards would
// hide from the remaining tests. Each was seen to fail with its mistake made.

func isA[C txn.Command](c txn.Command) bool {
	_, ok := c.(C)
	return ok
}

// The log already has another decision when the drive's own is applied. The client and the participants
// receive only the first one (R1).
func TestFirstDecisionInTheLogWins(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		id := r.NewID()
		r.Log.InjectFaults(func(c txn.Command) ct.Fault { // called with the log's lock held
			if d, ok := c.(txn.Decide); ok && d.Decision == txn.Commit {
				abort := txn.Decide{ID: id, Decision: txn.Abort, Reason: txn.Reason{Code: txn.ReasonTimeout}}
				at := txn.At{Cluster: r.Log.ClusterState, Index: r.Log.Index + 1}
				next, _, err := txn.Step(at, r.Log.Transactions[id], abort)
				if err != nil {
					t.Error(err)
				}
				r.Log.Transactions[id] = next
			}
			return ct.Fault{}
		})
		r.MustRun(ct.Transfer(id, "a", "b"), txn.Abort)
		r.WantCalls("a", id, participanttest.Prepare, participanttest.Abort)
		r.WantCalls("b", id, participanttest.Prepare, participanttest.Abort)
	})
}

// Whatever causes an abort, no client or participant receives it before its entry is applied. Otherwise
// another leader could commit a branch that a participant has rolled back (R2).
func TestNoAbortBeforeItsEntryIsApplied(t *testing.T) {
	slow := func(r *ct.Rig) { // decisions take an hour of virtual time from now on
		r.Log.Mu.Lock()
		defer r.Log.Mu.Unlock()
		r.Log.Latency = time.Hour
	}
	for name, want := range map[string]func(r *ct.Rig, id txn.TxID){
		"a no vote": func(r *ct.Rig, id txn.TxID) {},
		"a timeout": func(r *ct.Rig, id txn.TxID) {
			time.Sleep(11 * time.Second) // the transaction's timeout is 10s
		},
		"the client": func(r *ct.Rig, id txn.TxID) {
			ctx, cancel := context.WithTimeout(context.Background(), time.Second)
			defer cancel()
			if _, err := r.Coordinator.Abort(ctx, id, "too slow", coordinator.WaitDelivery); !errors.Is(err, coordinator.ErrOutcomeUnknown) {
				t.Errorf("the abort was answered with %v before it was applied", err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			ct.Run(t, coordinator.Config{PrepareTimeout: time.Hour}, func(r *ct.Rig) {
				id := r.NewID()
				vote := make(chan struct{})
				r.Fakes["b"].Script(participanttest.Prepare, id, participanttest.Answer{Hold: vote, Vote: participants.No("no")})
				w := r.Submit(context.Background(), ct.Transfer(id, "a", "b"))
				time.Sleep(time.Second)
				slow(r)
				if name == "a no vote" {
					close(vote)
				}
				want(r, id)
				time.Sleep(time.Minute)
				if w.Answered() {
					t.Errorf("answered %+v, %v before the abort was applied", w.Result, w.Err)
				}
				r.WantCalls("a", id, participanttest.Prepare)
				r.WantCalls("b", id, participanttest.Prepare)
				r.MustEnd(w, txn.Abort)
				r.WantCalls("a", id, participanttest.Prepare, participanttest.Abort)
			})
		})
	}
}

// The abort of an unknown txid returns only once its tombstone is applied (R2, R6).
func TestAbortOfAnUnknownTxidWaitsForItsTombstone(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Log.Latency = time.Hour
		id := r.NewID()
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		if _, err := r.Coordinator.Abort(ctx, id, "never mind", coordinator.WaitDelivery); !errors.Is(err, coordinator.ErrOutcomeUnknown) {
			t.Errorf("answered %v before the tombstone was applied", err)
		}
		res, err := r.Coordinator.Abort(context.Background(), id, "never mind", coordinator.WaitDelivery)
		r.MustDecide(res, err, txn.Abort)
		if tx, ok := r.Log.Transaction(id); !ok || tx.Decision() != txn.Abort {
			t.Error("answered abort without a tombstone")
		}
	})
}

// A leader has been replaced without noticing. Its proposals and calls still carry its own epoch, even after
// it has applied its successor's epoch entry, so the log and the participants can reject them (R3).
func TestDeposedLeaderKeepsItsOwnEpoch(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		preparing, committing := r.NewID(), r.NewID()
		vote := make(chan struct{})
		r.Fakes["b"].Script(participanttest.Prepare, preparing, participanttest.Answer{Hold: vote})
		r.Fakes["b"].Script(participanttest.Commit, committing, participanttest.Answer{Fate: participanttest.Dropped, Stay: true})
		undecided := r.Submit(context.Background(), ct.Transfer(preparing, "a", "b"))
		s := ct.Transfer(committing, "b")
		s.Wait = coordinator.WaitDecision
		r.MustRun(s, txn.Commit)

		time.Sleep(10 * r.Log.Latency) // until both transactions are staged
		before := len(r.Fakes["b"].Calls())
		r.FailBarriers(true)
		r.Log.Lead(r.Epoch + 1)
		close(vote)
		<-undecided.Done
		if !errors.Is(undecided.Err, coordinator.ErrOutcomeUnknown) {
			t.Errorf("the client got %v", undecided.Err)
		}
		time.Sleep(time.Minute)
		if tx := r.Stored(preparing); tx.State != txn.Preparing {
			t.Errorf("the deposed leader's decision made it %s", tx.State)
		}
		r.WantCalls("a", preparing, participanttest.Prepare)
		after := r.Fakes["b"].Calls()[before:]
		if len(after) == 0 {
			t.Error("no retry since: this test proves nothing")
		}
		for _, c := range after {
			if c.Op == participanttest.Commit && c.Branch.Epoch != r.Epoch {
				t.Errorf("%s carries the successor's epoch", c)
			}
		}
		r.Epoch++ // the rig's next term follows the successor's
	})
}

// A term ends only after its last goroutine, even if that one is in a call that ignores its context (R3).
func TestTermWaitsForCallsThatIgnoreCancellation(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		entered, release := make(chan struct{}), make(chan struct{})
		r.Log.Mu.Lock()
		r.Log.OnBarrier = func() error {
			close(entered)
			<-release
			return ct.ErrNoBarrier
		}
		r.Log.Mu.Unlock()
		orphan := r.Branch(r.NewID(), 1)
		orphan.Epoch = r.Epoch
		r.Fakes["a"].Stage(orphan)
		select {
		case <-entered: // the scan is in its barrier
		case <-time.After(time.Hour):
			r.T.Fatal("no scan passed a barrier: this test proves nothing")
		}
		r.Cancel()
		synctest.Wait()
		if async.IsClosed(r.Ended) {
			t.Error("the term ended while its scan was in progress")
		}
		close(release)
		<-r.Ended
		r.FailBarriers(false)
		r.Lead()
	})
}

// The staging is applied, but the drive does not learn that. Until a barrier shows the outcome, the drive
// proposes nothing and calls no participant, not even when its turn to be admitted comes. Then it resumes
// (R5).
func TestUnknownStagingStopsTheDrive(t *testing.T) {
	ct.Run(t, coordinator.Config{PreparesInFlight: 1, ScanInterval: 24 * time.Hour}, func(r *ct.Rig) {
		first, id := r.NewID(), r.NewID()
		vote := make(chan struct{})
		r.Fakes["b"].Script(participanttest.Prepare, first, participanttest.Answer{Hold: vote})
		slow := ct.Transfer(first, "b")
		slow.Timeout = time.Hour
		w := r.Submit(context.Background(), slow) // fills the queue of b
		time.Sleep(time.Second)
		r.FailBarriers(true)
		r.FailFirst(isA[txn.Stage], ct.Fault{Err: coordinator.ErrOutcomeUnknown})
		s := ct.Transfer(id, "a", "b")
		s.Timeout = time.Hour
		if _, err := r.Run(context.Background(), s); !errors.Is(err, coordinator.ErrOutcomeUnknown) { // it is staged after MaxUnstagedWait
			t.Fatalf("got %v", err)
		}
		close(vote)
		r.MustEnd(w, txn.Commit)
		decided := r.Written("txn.Decide")
		time.Sleep(time.Minute)
		r.WantCalls("a", id)
		r.WantCalls("b", id)
		if got := r.Written("txn.Decide"); got != decided {
			t.Errorf("%d decisions were proposed before the barrier", got-decided)
		}

		r.FailBarriers(false)
		time.Sleep(time.Minute)
		if tx := r.Stored(id); tx.State != txn.Committed {
			t.Errorf("ended %s after the barrier", tx.State)
		}
	})
}

// The outcome of sealing an interactive transaction is unknown. A node that is still the leader passes a
// barrier and resumes from the applied state, without a retry by the client (R5).
func TestUnknownSealResumesAfterABarrier(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		id := r.NewID()
		if _, err := r.Coordinator.Begin(context.Background(), id, time.Hour); err != nil {
			t.Fatal(err)
		}
		if _, err := r.Coordinator.Enlist(context.Background(), id, txn.NewBranch("a", nil)); err != nil {
			t.Fatal(err)
		}
		r.FailFirst(isA[txn.Prepare], ct.Fault{Err: coordinator.ErrOutcomeUnknown})
		if _, err := r.Coordinator.Commit(context.Background(), id, nil, coordinator.WaitDelivery); !errors.Is(err, coordinator.ErrOutcomeUnknown) {
			t.Fatalf("got %v", err)
		}
		time.Sleep(time.Minute)
		if tx := r.Stored(id); tx.State != txn.Committed {
			t.Errorf("%s, a minute after the seal was applied", tx.State)
		}
	})
}

// If the entry with the receipts is lost or has an unknown outcome, the transaction is driven until its
// receipts are in the log (R5, R10).
func TestUnknownReceiptsAreEventuallyLogged(t *testing.T) {
	for name, lost := range map[string]bool{"applied": false, "lost": true} {
		t.Run(name, func(t *testing.T) {
			ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
				id := r.NewID()
				r.FailFirst(isA[txn.Acknowledge], ct.Fault{Lost: lost, Err: coordinator.ErrOutcomeUnknown})
				r.MustRun(ct.Transfer(id, "a", "b"), txn.Commit)
				time.Sleep(time.Minute)
				if tx := r.Stored(id); tx.State != txn.Committed {
					t.Errorf("the log says %s", tx.State)
				}
				if got := driven(r); got != 0 {
					t.Errorf("%d transactions still driven", got)
				}
			})
		})
	}
}

// Leadership ends while the calls' entries are being replicated, so they may still be applied. No call may
// report that nothing happened (R5).
func TestPendingCallsGetAnUnknownOutcomeWhenTheTermEnds(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		open, fresh, unknown, undecided := r.NewID(), r.NewID(), r.NewID(), r.NewID()
		if _, err := r.Coordinator.Begin(context.Background(), open, time.Hour); err != nil {
			t.Fatal(err)
		}
		r.Fakes["a"].Script(participanttest.Prepare, undecided, participanttest.Answer{Hold: make(chan struct{})}) // otherwise the decision could share the first entry
		r.Log.Latency = time.Hour
		type call struct {
			name   string
			make   func() error
			answer chan error
		}
		calls := []*call{ // the first gets its own entry, and the others queue behind it
			{name: "submit", make: func() error { _, err := r.Run(context.Background(), ct.Transfer(undecided, "a")); return err }},
			{name: "begin", make: func() error { _, err := r.Coordinator.Begin(context.Background(), fresh, 0); return err }},
			{name: "enlist", make: func() error {
				_, err := r.Coordinator.Enlist(context.Background(), open, txn.NewBranch("a", nil))
				return err
			}},
			{name: "abort", make: func() error {
				_, err := r.Coordinator.Abort(context.Background(), unknown, "", coordinator.WaitDelivery)
				return err
			}},
			{name: "inquire", make: func() error { _, err := r.Coordinator.Inquire(context.Background(), unknown); return err }},
		}
		for _, c := range calls {
			c.answer = make(chan error, 1)
			go func() { c.answer <- c.make() }()
			time.Sleep(2 * coordinator.StagingHold) // until the call's command is proposed
			synctest.Wait()
		}
		time.Sleep(time.Hour + time.Minute) // past the barrier of the inquiry
		r.Depose()
		for _, c := range calls {
			if err := <-c.answer; !errors.Is(err, coordinator.ErrOutcomeUnknown) || errors.Is(err, coordinator.ErrNotLeader) {
				t.Errorf("%s returned %v, want ErrOutcomeUnknown", c.name, err)
			}
		}
		r.Lead()
	})
}

// An inquiry is answered only after a barrier, because a deposed leader does not know what its successor has
// decided (R6).
func TestInquiryNeedsABarrier(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		live, unknown := r.NewID(), r.NewID()
		vote := make(chan struct{})
		r.Fakes["a"].Script(participanttest.Prepare, live, participanttest.Answer{Hold: vote})
		w := r.Submit(context.Background(), ct.Transfer(live, "a"))
		synctest.Wait()
		r.FailBarriers(true)
		for _, id := range []txn.TxID{live, unknown} {
			if res, err := r.Coordinator.Inquire(context.Background(), id); !errors.Is(err, ct.ErrNoBarrier) {
				t.Errorf("without a barrier: %+v, %v", res, err)
			}
		}
		if _, known := r.Log.Transaction(unknown); known {
			t.Error("a tombstone was written without a barrier")
		}
		r.FailBarriers(false)
		close(vote)
		r.MustEnd(w, txn.Commit)
	})
}

// A first submission was prepared but never staged, so the log cannot detect that its txid is reused with
// other content. The digest in each prepare lets the participant reject the second one (R4, R8).
func TestBranchPreparedWithOtherContentIsRejected(t *testing.T) {
	ct.Run(t, coordinator.Config{ScanInterval: 24 * time.Hour}, func(r *ct.Rig) {
		id := r.NewID()
		r.FailFirst(isA[txn.Stage], ct.Fault{Lost: true, Err: coordinator.ErrNotLeader})
		w := r.Submit(context.Background(), ct.Transfer(id, "a", "b"))
		<-w.Done
		if !errors.Is(w.Err, coordinator.ErrNotLeader) {
			t.Fatalf("got %v", w.Err)
		}
		if s := r.Fakes["a"].State(r.Branch(id, 1)); s != participants.StatusPrepared {
			t.Fatalf("a holds the branch as %s: this test proves nothing", s)
		}
		other := ct.Transfer(id, "a")
		other.Branches[0] = txn.NewBranch("a", []byte("other work"))
		for _, c := range r.Fakes["a"].Calls() {
			if c.Op == participanttest.Prepare && c.Branch.Digest != txn.NewBranch("a", c.Branch.Payload).Digest {
				t.Error("a prepare was sent without its digest")
			}
		}
		r.MustRun(other, txn.Abort)
		if n := r.Fakes["a"].Effects(r.Branch(id, 1)); n != 0 {
			t.Error("the first content took effect under the second's name")
		}
	})
}
