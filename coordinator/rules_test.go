package coordinator

// Each test here covers a small mistake that would break a rule in DESIGN.md, and that other safeguards would
// hide from the remaining tests. Each was seen to fail with its mistake made.

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

var errNoBarrier = errors.New("no barrier")

// failBarriers makes barriers fail, as they do on a leader that has been replaced.
func (r *rig) failBarriers(failing bool) {
	r.log.mu.Lock()
	defer r.log.mu.Unlock()
	r.log.barrier = nil
	if failing {
		r.log.barrier = func() error { return errNoBarrier }
	}
}

// failFirst injects a fault into the first command that matches.
func (r *rig) failFirst(is func(txn.Command) bool, f fault) {
	injected := false
	r.log.injectFaults(func(c txn.Command) fault {
		if injected || !is(c) {
			return fault{}
		}
		injected = true
		return f
	})
}

func isA[C txn.Command](c txn.Command) bool {
	_, ok := c.(C)
	return ok
}

// The log already has another decision when the drive's own is applied. The client and the participants
// receive only the first one (R1).
func TestFirstDecisionInTheLogWins(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		id := r.id()
		r.log.injectFaults(func(c txn.Command) fault { // called with the log's lock held
			if d, ok := c.(txn.Decide); ok && d.Decision == txn.Commit {
				abort := txn.Decide{ID: id, Decision: txn.Abort, Reason: txn.Reason{Code: txn.ReasonTimeout}}
				at := txn.At{Cluster: r.log.cluster, Index: r.log.index + 1}
				next, _, err := txn.Step(at, r.log.state[id], abort)
				if err != nil {
					t.Error(err)
				}
				r.log.state[id] = next
			}
			return fault{}
		})
		r.mustRun(transfer(id, "a", "b"), txn.Abort)
		r.wantCalls("a", id, participanttest.Prepare, participanttest.Abort)
		r.wantCalls("b", id, participanttest.Prepare, participanttest.Abort)
	})
}

// Whatever causes an abort, no client or participant receives it before its entry is applied. Otherwise
// another leader could commit a branch that a participant has rolled back (R2).
func TestNoAbortBeforeItsEntryIsApplied(t *testing.T) {
	slow := func(r *rig) { // decisions take an hour of virtual time from now on
		r.log.mu.Lock()
		defer r.log.mu.Unlock()
		r.log.latency = time.Hour
	}
	for name, want := range map[string]func(r *rig, id txn.TxID){
		"a no vote": func(r *rig, id txn.TxID) {},
		"a timeout": func(r *rig, id txn.TxID) {
			time.Sleep(11 * time.Second) // the transaction's timeout is 10s
		},
		"the client": func(r *rig, id txn.TxID) {
			ctx, cancel := context.WithTimeout(context.Background(), time.Second)
			defer cancel()
			if _, err := r.c.Abort(ctx, id, "too slow", WaitDelivery); !errors.Is(err, ErrOutcomeUnknown) {
				t.Errorf("the abort was answered with %v before it was applied", err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, Config{PrepareTimeout: time.Hour}, func(r *rig) {
				id := r.id()
				vote := make(chan struct{})
				r.fakes["b"].Script(participanttest.Prepare, id, participanttest.Answer{Hold: vote, Vote: participants.No("no")})
				w := r.submit(context.Background(), transfer(id, "a", "b"))
				time.Sleep(time.Second)
				slow(r)
				if name == "a no vote" {
					close(vote)
				}
				want(r, id)
				time.Sleep(time.Minute)
				if w.answered() {
					t.Errorf("answered %+v, %v before the abort was applied", w.result, w.err)
				}
				r.wantCalls("a", id, participanttest.Prepare)
				r.wantCalls("b", id, participanttest.Prepare)
				r.mustEnd(w, txn.Abort)
				r.wantCalls("a", id, participanttest.Prepare, participanttest.Abort)
			})
		})
	}
}

// The abort of an unknown txid returns only once its tombstone is applied (R2, R6).
func TestAbortOfAnUnknownTxidWaitsForItsTombstone(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		r.log.latency = time.Hour
		id := r.id()
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		if _, err := r.c.Abort(ctx, id, "never mind", WaitDelivery); !errors.Is(err, ErrOutcomeUnknown) {
			t.Errorf("answered %v before the tombstone was applied", err)
		}
		res, err := r.c.Abort(context.Background(), id, "never mind", WaitDelivery)
		r.mustDecide(res, err, txn.Abort)
		if tx, ok := r.log.Transaction(id); !ok || tx.Decision() != txn.Abort {
			t.Error("answered abort without a tombstone")
		}
	})
}

// A leader has been replaced without noticing. Its proposals and calls still carry its own epoch, even after
// it has applied its successor's epoch entry, so the log and the participants can reject them (R3).
func TestDeposedLeaderKeepsItsOwnEpoch(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		preparing, committing := r.id(), r.id()
		vote := make(chan struct{})
		r.fakes["b"].Script(participanttest.Prepare, preparing, participanttest.Answer{Hold: vote})
		r.fakes["b"].Script(participanttest.Commit, committing, participanttest.Answer{Fate: participanttest.Dropped, Stay: true})
		undecided := r.submit(context.Background(), transfer(preparing, "a", "b"))
		s := transfer(committing, "b")
		s.Wait = WaitDecision
		r.mustRun(s, txn.Commit)

		time.Sleep(10 * r.log.latency) // until both transactions are staged
		before := len(r.fakes["b"].Calls())
		r.failBarriers(true)
		r.log.lead(r.epoch + 1)
		close(vote)
		<-undecided.done
		if !errors.Is(undecided.err, ErrOutcomeUnknown) {
			t.Errorf("the client got %v", undecided.err)
		}
		time.Sleep(time.Minute)
		if tx := r.stored(preparing); tx.State != txn.Preparing {
			t.Errorf("the deposed leader's decision made it %s", tx.State)
		}
		r.wantCalls("a", preparing, participanttest.Prepare)
		after := r.fakes["b"].Calls()[before:]
		if len(after) == 0 {
			t.Error("no retry since: this test proves nothing")
		}
		for _, c := range after {
			if c.Op == participanttest.Commit && c.Branch.Epoch != r.epoch {
				t.Errorf("%s carries the successor's epoch", c)
			}
		}
		r.epoch++ // the rig's next term follows the successor's
	})
}

// A term ends only after its last goroutine, even if that one is in a call that ignores its context (R3).
func TestTermWaitsForCallsThatIgnoreCancellation(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		entered, release := make(chan struct{}), make(chan struct{})
		r.log.mu.Lock()
		r.log.barrier = func() error {
			close(entered)
			<-release
			return errNoBarrier
		}
		r.log.mu.Unlock()
		orphan := r.branch(r.id(), 1)
		orphan.Epoch = r.epoch
		r.fakes["a"].Stage(orphan)
		select {
		case <-entered: // the scan is in its barrier
		case <-time.After(time.Hour):
			r.t.Fatal("no scan passed a barrier: this test proves nothing")
		}
		r.cancel()
		synctest.Wait()
		if async.IsClosed(r.ended) {
			t.Error("the term ended while its scan was in progress")
		}
		close(release)
		<-r.ended
		r.failBarriers(false)
		r.lead()
	})
}

// The staging is applied, but the drive does not learn that. Until a barrier shows the outcome, the drive
// proposes nothing and calls no participant, not even when its turn to be admitted comes. Then it resumes
// (R5).
func TestUnknownStagingStopsTheDrive(t *testing.T) {
	run(t, Config{PreparesInFlight: 1, ScanInterval: 24 * time.Hour}, func(r *rig) {
		first, id := r.id(), r.id()
		vote := make(chan struct{})
		r.fakes["b"].Script(participanttest.Prepare, first, participanttest.Answer{Hold: vote})
		slow := transfer(first, "b")
		slow.Timeout = time.Hour
		w := r.submit(context.Background(), slow) // fills the queue of b
		time.Sleep(time.Second)
		r.failBarriers(true)
		r.failFirst(isA[txn.Stage], fault{err: ErrOutcomeUnknown})
		s := transfer(id, "a", "b")
		s.Timeout = time.Hour
		if _, err := r.run(context.Background(), s); !errors.Is(err, ErrOutcomeUnknown) { // it is staged after MaxUnstagedWait
			t.Fatalf("got %v", err)
		}
		close(vote)
		r.mustEnd(w, txn.Commit)
		decided := r.written("txn.Decide")
		time.Sleep(time.Minute)
		r.wantCalls("a", id)
		r.wantCalls("b", id)
		if got := r.written("txn.Decide"); got != decided {
			t.Errorf("%d decisions were proposed before the barrier", got-decided)
		}

		r.failBarriers(false)
		time.Sleep(time.Minute)
		if tx := r.stored(id); tx.State != txn.Committed {
			t.Errorf("ended %s after the barrier", tx.State)
		}
	})
}

// The outcome of sealing an interactive transaction is unknown. A node that is still the leader passes a
// barrier and resumes from the applied state, without a retry by the client (R5).
func TestUnknownSealResumesAfterABarrier(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		id := r.id()
		if _, err := r.c.Begin(context.Background(), id, time.Hour); err != nil {
			t.Fatal(err)
		}
		if _, err := r.c.Enlist(context.Background(), id, txn.NewBranch("a", nil)); err != nil {
			t.Fatal(err)
		}
		r.failFirst(isA[txn.Prepare], fault{err: ErrOutcomeUnknown})
		if _, err := r.c.Commit(context.Background(), id, nil, WaitDelivery); !errors.Is(err, ErrOutcomeUnknown) {
			t.Fatalf("got %v", err)
		}
		time.Sleep(time.Minute)
		if tx := r.stored(id); tx.State != txn.Committed {
			t.Errorf("%s, a minute after the seal was applied", tx.State)
		}
	})
}

// If the entry with the receipts is lost or has an unknown outcome, the transaction is driven until its
// receipts are in the log (R5, R10).
func TestUnknownReceiptsAreEventuallyLogged(t *testing.T) {
	for name, lost := range map[string]bool{"applied": false, "lost": true} {
		t.Run(name, func(t *testing.T) {
			run(t, Config{}, func(r *rig) {
				id := r.id()
				r.failFirst(isA[txn.Acknowledge], fault{lost: lost, err: ErrOutcomeUnknown})
				r.mustRun(transfer(id, "a", "b"), txn.Commit)
				time.Sleep(time.Minute)
				if tx := r.stored(id); tx.State != txn.Committed {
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
	run(t, Config{}, func(r *rig) {
		open, fresh, unknown, undecided := r.id(), r.id(), r.id(), r.id()
		if _, err := r.c.Begin(context.Background(), open, time.Hour); err != nil {
			t.Fatal(err)
		}
		r.fakes["a"].Script(participanttest.Prepare, undecided, participanttest.Answer{Hold: make(chan struct{})}) // otherwise the decision could share the first entry
		r.log.latency = time.Hour
		type call struct {
			name   string
			make   func() error
			answer chan error
		}
		calls := []*call{ // the first gets its own entry, and the others queue behind it
			{name: "submit", make: func() error { _, err := r.run(context.Background(), transfer(undecided, "a")); return err }},
			{name: "begin", make: func() error { _, err := r.c.Begin(context.Background(), fresh, 0); return err }},
			{name: "enlist", make: func() error { _, err := r.c.Enlist(context.Background(), open, txn.NewBranch("a", nil)); return err }},
			{name: "abort", make: func() error { _, err := r.c.Abort(context.Background(), unknown, "", WaitDelivery); return err }},
			{name: "inquire", make: func() error { _, err := r.c.Inquire(context.Background(), unknown); return err }},
		}
		for _, c := range calls {
			c.answer = make(chan error, 1)
			go func() { c.answer <- c.make() }()
			time.Sleep(2 * StagingHold) // until the call's command is proposed
			synctest.Wait()
		}
		time.Sleep(time.Hour + time.Minute) // past the barrier of the inquiry
		r.depose()
		for _, c := range calls {
			if err := <-c.answer; !errors.Is(err, ErrOutcomeUnknown) || errors.Is(err, ErrNotLeader) {
				t.Errorf("%s returned %v, want ErrOutcomeUnknown", c.name, err)
			}
		}
		r.lead()
	})
}

// An inquiry is answered only after a barrier, because a deposed leader does not know what its successor has
// decided (R6).
func TestInquiryNeedsABarrier(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		live, unknown := r.id(), r.id()
		vote := make(chan struct{})
		r.fakes["a"].Script(participanttest.Prepare, live, participanttest.Answer{Hold: vote})
		w := r.submit(context.Background(), transfer(live, "a"))
		synctest.Wait()
		r.failBarriers(true)
		for _, id := range []txn.TxID{live, unknown} {
			if res, err := r.c.Inquire(context.Background(), id); !errors.Is(err, errNoBarrier) {
				t.Errorf("without a barrier: %+v, %v", res, err)
			}
		}
		if _, known := r.log.Transaction(unknown); known {
			t.Error("a tombstone was written without a barrier")
		}
		r.failBarriers(false)
		close(vote)
		r.mustEnd(w, txn.Commit)
	})
}

// The scan passes a barrier, and then ends only the branches that the participant still lists (R6).
func TestScanEndsOnlyBranchesListedBeforeAndAfterABarrier(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		ended, orphan := r.id(), r.id()
		stray := func(id txn.TxID) participants.Branch {
			b := r.branch(id, 1)
			b.Epoch = r.epoch
			r.fakes["a"].Stage(b)
			return b
		}
		gone := stray(ended)
		stray(orphan)
		r.failBarriers(true)
		time.Sleep(2 * r.config.ScanInterval)
		r.wantCalls("a", orphan)
		if got := r.written("txn.Presume"); got != 0 {
			t.Errorf("%d aborts were presumed without a barrier", got)
		}

		r.log.mu.Lock()
		r.log.barrier = func() error { // runs between the two listings
			r.fakes["a"].Lose(gone)
			return nil
		}
		r.log.mu.Unlock()
		time.Sleep(2 * r.config.ScanInterval)
		r.wantCalls("a", ended)
		if tx := r.stored(ended); tx != nil {
			t.Errorf("an abort was presumed of a branch that had ended: %s", tx.State)
		}
		r.wantCalls("a", orphan, participanttest.Abort)
	})
}

// A transaction that this term drives is not an orphan, however long its vote takes and whether or not its
// staging is applied yet (R6).
func TestScanLeavesLiveTransactionsAlone(t *testing.T) {
	run(t, Config{PrepareTimeout: time.Hour}, func(r *rig) {
		id := r.id()
		vote := make(chan struct{})
		r.fakes["b"].Script(participanttest.Prepare, id, participanttest.Answer{Hold: vote})
		r.log.latency = 2 * r.config.ScanInterval // delays the staging
		s := transfer(id, "a", "b")
		s.Timeout = time.Hour
		w := r.submit(context.Background(), s)
		time.Sleep(10 * r.config.ScanInterval)
		if scans := r.fakes["a"].Count(participanttest.Recover, participanttest.AnyTx); scans < 3 {
			t.Errorf("%d scans: this test proves nothing", scans)
		}
		if got := r.written("txn.Presume"); got != 0 {
			t.Errorf("%d aborts were presumed of a live transaction", got)
		}
		r.wantCalls("a", id, participanttest.Prepare)
		close(vote)
		r.mustEnd(w, txn.Commit)
	})
}

// The scan commits a prepared branch that belongs to a committed transaction. It aborts a branch with the
// same txid that a rejected submission with other content left behind (R1, R6).
func TestScanCommitsOnlyTheBranchesOfACommittedTransaction(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		id := r.id()
		r.mustRun(transfer(id, "a", "b"), txn.Commit)
		time.Sleep(time.Second)
		own, other := r.branch(id, 1), r.branch(id, 3)
		own.Epoch, other.Epoch = r.epoch, r.epoch
		r.fakes["a"].Lose(own) // a forgets the commit, and then receives a duplicate prepare
		r.fakes["a"].Stage(own)
		r.fakes["a"].Stage(other)
		time.Sleep(2 * r.config.ScanInterval)
		if s := r.fakes["a"].State(own); s != participants.StatusCommitted {
			t.Errorf("its own branch is %s", s)
		}
		if s := r.fakes["a"].State(other); s != participants.StatusAborted {
			t.Errorf("the other content's branch is %s", s)
		}
	})
}

// A first submission was prepared but never staged, so the log cannot detect that its txid is reused with
// other content. The digest in each prepare lets the participant reject the second one (R4, R8).
func TestBranchPreparedWithOtherContentIsRejected(t *testing.T) {
	run(t, Config{ScanInterval: 24 * time.Hour}, func(r *rig) {
		id := r.id()
		r.failFirst(isA[txn.Stage], fault{lost: true, err: ErrNotLeader})
		w := r.submit(context.Background(), transfer(id, "a", "b"))
		<-w.done
		if !errors.Is(w.err, ErrNotLeader) {
			t.Fatalf("got %v", w.err)
		}
		if s := r.fakes["a"].State(r.branch(id, 1)); s != participants.StatusPrepared {
			t.Fatalf("a holds the branch as %s: this test proves nothing", s)
		}
		other := transfer(id, "a")
		other.Branches[0] = txn.NewBranch("a", []byte("other work"))
		for _, c := range r.fakes["a"].Calls() {
			if c.Op == participanttest.Prepare && c.Branch.Digest != txn.NewBranch("a", c.Branch.Payload).Digest {
				t.Error("a prepare was sent without its digest")
			}
		}
		r.mustRun(other, txn.Abort)
		if n := r.fakes["a"].Effects(r.branch(id, 1)); n != 0 {
			t.Error("the first content took effect under the second's name")
		}
	})
}
