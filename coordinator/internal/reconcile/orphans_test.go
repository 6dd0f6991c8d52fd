package reconcile_test

import (
	"context"
	"testing"
	"time"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/group"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// These tests cover which branches the orphan scan may end, and that a failure does not stall it.

// A resource that is registered under two names lists all of its prepared branches under both. The scan under
// one name must not abort a branch whose commit has yet to be delivered under the other (R1, R7).
func TestScanUnderASecondNameKeepsAnUndeliveredCommit(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Fakes["twin-of-a"] = r.Fakes["a"]
		r.Register("twin-of-a", 1)
		id := r.NewID()
		r.Fakes["a"].Script(participanttest.Commit, id, participanttest.Answer{Fate: participanttest.Dropped, Stay: true})
		s := ct.Transfer(id, "a", "b")
		s.Wait = coordinator.WaitDecision
		r.MustRun(s, txn.Commit)
		time.Sleep(3 * r.Config.ScanInterval)
		if n := r.Fakes["a"].Count(participanttest.Abort, id); n != 0 {
			t.Errorf("the branch was aborted %d times after the commit", n)
		}
		r.Fakes["a"].Unscript(participanttest.Commit, id)
		time.Sleep(time.Minute)
		if tx := r.Stored(id); tx.State != txn.Committed || tx.Damage() != txn.ReceiptNone {
			t.Errorf("ended %s, damage %s", tx.State, tx.Damage())
		}
		delete(r.Fakes, "twin-of-a")
		r.Log.Mu.Lock()
		delete(r.Log.Registrations, "twin-of-a")
		r.Log.Mu.Unlock()
	})
}

// An orphan that cannot be ended does not block the others (R10).
func TestStuckOrphanDoesNotBlockOthers(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		const orphans = 4
		var ids [orphans]txn.TxID
		for i := range ids {
			ids[i] = r.NewID()
			b := r.Branch(ids[i], 1)
			b.Epoch = r.Epoch
			r.Fakes["a"].Stage(b)
		}
		stuck := ids[:orphans-1]
		for _, id := range stuck {
			r.Fakes["a"].Script(participanttest.Abort, id, participanttest.Answer{Fate: participanttest.Dropped, Stay: true})
		}
		time.Sleep(r.Config.ScanInterval + time.Second)
		if s := r.Fakes["a"].State(r.Branch(ids[orphans-1], 1)); s != participants.StatusAborted {
			t.Errorf("the orphan that can be ended is %s", s)
		}
		for _, id := range stuck {
			r.Fakes["a"].Unscript(participanttest.Abort, id)
		}
		time.Sleep(r.Config.ScanInterval + time.Second)
		if held := r.Fakes["a"].Held(); held != 0 {
			t.Errorf("%d orphans still prepared", held)
		}
	})
}

// A participant that was unreachable during a scan is scanned again before the next regular round (R10, R13).
func TestFailedScanIsRetriedEarly(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		orphan := r.Branch(r.NewID(), 1)
		orphan.Epoch = r.Epoch
		r.Fakes["a"].Stage(orphan)
		r.Fakes["a"].Script(participanttest.Recover, participanttest.AnyTx, participanttest.Answer{Fate: participanttest.Dropped, Stay: true})
		time.Sleep(2*r.Config.OrphanGrace + time.Second)
		r.Fakes["a"].Unscript(participanttest.Recover, participanttest.AnyTx)
		scans := r.Fakes["b"].Count(participanttest.Recover, participanttest.AnyTx)
		time.Sleep(r.Config.OrphanGrace + time.Second)
		if s := r.Fakes["a"].State(orphan); s != participants.StatusAborted {
			t.Errorf("%s after the participant came back the orphan is %s", r.Config.OrphanGrace, s)
		}
		if n := r.Fakes["b"].Count(participanttest.Recover, participanttest.AnyTx) - scans; n != 0 {
			t.Errorf("the others were scanned %d times more because of it", n)
		}
	})
}

// A client's retry can take over a branch that the old leader prepared but did not stage. The first scan
// leaves time for that, and then aborts the remaining branches.
func TestScanLeavesTimeForRetries(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		retried, abandoned := r.NewID(), r.NewID()
		for _, id := range []txn.TxID{retried, abandoned} {
			early := r.Branch(id, 1)
			early.Epoch = r.Epoch
			early.Digest = ct.Transfer(id, "a").Branches[0].Digest
			r.Fakes["a"].Stage(early)
		}
		r.Depose()
		r.Lead()
		time.Sleep(r.Config.OrphanGrace - time.Second)
		r.MustRun(ct.Transfer(retried, "a"), txn.Commit)
		time.Sleep(2 * time.Second)
		if s := r.Fakes["a"].State(r.Branch(abandoned, 1)); s != participants.StatusAborted {
			t.Errorf("the abandoned branch is %s", s)
		}
	})
}

// The scan logs an abort for an orphan and then rolls it back (R6, R8). It does not touch live branches,
// branches of other clusters, or branches from before the horizon.
func TestScanAbortsOnlyOrphans(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		orphan, foreign, expired := r.NewID(), r.NewID(), ct.IDAt(time.Now().Add(-48*time.Hour), 9)
		stray := func(cluster string, id txn.TxID) {
			b := participants.Branch{Cluster: cluster, TxID: id, Number: 1, Epoch: r.Epoch}
			r.Fakes["a"].Stage(b)
		}
		stray(r.Log.ClusterID(), orphan)
		stray("another-cluster", foreign)
		stray(r.Log.ClusterID(), expired)
		r.Log.Mu.Lock()
		r.Log.ClusterState.Horizon = txn.Time(time.Now().Add(-24 * time.Hour).UnixNano())
		r.Log.Mu.Unlock()

		live := r.NewID()
		release := make(chan struct{})
		r.Fakes["b"].Script(participanttest.Prepare, live, participanttest.Answer{Hold: release})
		s := ct.Transfer(live, "a", "b")
		s.Timeout = time.Hour
		w := r.Submit(context.Background(), s)
		time.Sleep(s.Timeout / 2)
		close(release)
		r.MustEnd(w, txn.Commit)

		time.Sleep(2 * r.Config.ScanInterval)
		r.WantCalls("a", orphan, participanttest.Abort)
		r.WantCalls("a", foreign)
		r.WantCalls("a", expired)
		if tx, ok := r.Log.Transaction(orphan); !ok || tx.State != txn.Aborted || tx.Reason.Code != txn.ReasonPresumed {
			t.Errorf("the log has %+v of the orphan", tx)
		}
	})
}

// A prepare that arrives after its transaction has finished leaves an orphan, which receives the recorded
// decision (R8).
func TestLatePrepareIsFoundByTheScan(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		id := r.NewID()
		r.Fakes["b"].Script(participanttest.Prepare, id, participanttest.Answer{Vote: participants.No("no")})
		r.MustRun(ct.Transfer(id, "a", "b"), txn.Abort)
		time.Sleep(time.Second)
		r.Fakes["a"].Lose(r.Branch(id, 1)) // a forgets the abort, and then receives a duplicate prepare
		late := r.Branch(id, 1)
		late.Epoch = r.Epoch
		r.Fakes["a"].Stage(late)
		time.Sleep(2 * r.Config.ScanInterval)
		if s := r.Fakes["a"].State(r.Branch(id, 1)); s != participants.StatusAborted {
			t.Errorf("the late branch is %s", s)
		}
	})
}

// Only a faulty participant can have another group's branch prepared under this cluster's id. The scan
// neither writes a tombstone for that branch nor ends it, but still ends other orphans.
func TestScanIgnoresAnotherGroupsBranches(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Join(group.Group{Number: 1, Of: 2})
		foreign := r.Branch(r.IDOf(group.Group{Number: 2, Of: 2}), 1)
		orphan := r.Branch(r.IDOf(group.Group{Number: 1, Of: 2}), 1)
		foreign.Epoch, orphan.Epoch = r.Epoch, r.Epoch
		r.Fakes["a"].Stage(foreign)
		r.Fakes["a"].Stage(orphan)
		time.Sleep(3 * r.Config.ScanInterval)
		if s := r.Fakes["a"].State(foreign); s != participants.StatusPrepared || r.Stored(foreign.TxID) != nil {
			t.Errorf("the foreign branch is %s, and the log has %v", s, r.Stored(foreign.TxID))
		}
		if s := r.Fakes["a"].State(orphan); s != participants.StatusAborted {
			t.Errorf("the orphan is %s", s)
		}
		r.Fakes["a"].Abort(context.Background(), foreign) // as an operator would, at the participant
	})
}

// The scan passes a barrier, and then ends only the branches that the participant still lists (R6).
func TestScanEndsOnlyBranchesListedBeforeAndAfterABarrier(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		ended, orphan := r.NewID(), r.NewID()
		stray := func(id txn.TxID) participants.Branch {
			b := r.Branch(id, 1)
			b.Epoch = r.Epoch
			r.Fakes["a"].Stage(b)
			return b
		}
		gone := stray(ended)
		stray(orphan)
		r.FailBarriers(true)
		time.Sleep(2 * r.Config.ScanInterval)
		r.WantCalls("a", orphan)
		if got := r.Written("txn.Presume"); got != 0 {
			t.Errorf("%d aborts were presumed without a barrier", got)
		}

		r.Log.Mu.Lock()
		r.Log.OnBarrier = func() error { // runs between the two listings
			r.Fakes["a"].Lose(gone)
			return nil
		}
		r.Log.Mu.Unlock()
		time.Sleep(2 * r.Config.ScanInterval)
		r.WantCalls("a", ended)
		if tx := r.Stored(ended); tx != nil {
			t.Errorf("an abort was presumed of a branch that had ended: %s", tx.State)
		}
		r.WantCalls("a", orphan, participanttest.Abort)
	})
}

// A transaction that this term drives is not an orphan, however long its vote takes and whether or not its
// staging is applied yet (R6).
func TestScanLeavesLiveTransactionsAlone(t *testing.T) {
	ct.Run(t, coordinator.Config{PrepareTimeout: time.Hour}, func(r *ct.Rig) {
		id := r.NewID()
		vote := make(chan struct{})
		r.Fakes["b"].Script(participanttest.Prepare, id, participanttest.Answer{Hold: vote})
		r.Log.Latency = 2 * r.Config.ScanInterval // delays the staging
		s := ct.Transfer(id, "a", "b")
		s.Timeout = time.Hour
		w := r.Submit(context.Background(), s)
		time.Sleep(10 * r.Config.ScanInterval)
		if scans := r.Fakes["a"].Count(participanttest.Recover, participanttest.AnyTx); scans < 3 {
			t.Errorf("%d scans: this test proves nothing", scans)
		}
		if got := r.Written("txn.Presume"); got != 0 {
			t.Errorf("%d aborts were presumed of a live transaction", got)
		}
		r.WantCalls("a", id, participanttest.Prepare)
		close(vote)
		r.MustEnd(w, txn.Commit)
	})
}

// The scan commits a prepared branch that belongs to a committed transaction. It aborts a branch with the
// same txid that a rejected submission with other content left behind (R1, R6).
func TestScanCommitsOnlyTheBranchesOfACommittedTransaction(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		id := r.NewID()
		r.MustRun(ct.Transfer(id, "a", "b"), txn.Commit)
		time.Sleep(time.Second)
		own, other := r.Branch(id, 1), r.Branch(id, 3)
		own.Epoch, other.Epoch = r.Epoch, r.Epoch
		r.Fakes["a"].Lose(own) // a forgets the commit, and then receives a duplicate prepare
		r.Fakes["a"].Stage(own)
		r.Fakes["a"].Stage(other)
		time.Sleep(2 * r.Config.ScanInterval)
		if s := r.Fakes["a"].State(own); s != participants.StatusCommitted {
			t.Errorf("its own branch is %s", s)
		}
		if s := r.Fakes["a"].State(other); s != participants.StatusAborted {
			t.Errorf("the other content's branch is %s", s)
		}
	})
}
