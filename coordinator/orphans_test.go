package coordinator

// These tests cover which branches the orphan scan may end, and that a failure does not stall it.

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// A resource that is registered under two names lists all of its prepared branches under both. The scan under
// one name must not abort a branch whose commit has yet to be delivered under the other (R1, R7).
func TestScanUnderASecondNameKeepsAnUndeliveredCommit(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		r.fakes["twin-of-a"] = r.fakes["a"]
		r.register("twin-of-a", 1)
		id := r.id()
		r.fakes["a"].Script(participanttest.Commit, id, participanttest.Answer{Fate: participanttest.Dropped, Stay: true})
		s := transfer(id, "a", "b")
		s.Wait = WaitDecision
		r.mustRun(s, txn.Commit)
		time.Sleep(3 * r.config.ScanInterval)
		if n := r.fakes["a"].Count(participanttest.Abort, id); n != 0 {
			t.Errorf("the branch was aborted %d times after the commit", n)
		}
		r.fakes["a"].Unscript(participanttest.Commit, id)
		time.Sleep(time.Minute)
		if tx := r.stored(id); tx.State != txn.Committed || tx.Damage() != txn.ReceiptNone {
			t.Errorf("ended %s, damage %s", tx.State, tx.Damage())
		}
		delete(r.fakes, "twin-of-a")
		r.log.mu.Lock()
		delete(r.log.participants, "twin-of-a")
		r.log.mu.Unlock()
	})
}

// An orphan that cannot be ended does not block the others (R10).
func TestStuckOrphanDoesNotBlockOthers(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		const orphans = 4
		var ids [orphans]txn.TxID
		for i := range ids {
			ids[i] = r.id()
			b := r.branch(ids[i], 1)
			b.Epoch = r.epoch
			r.fakes["a"].Stage(b)
		}
		stuck := ids[:orphans-1]
		for _, id := range stuck {
			r.fakes["a"].Script(participanttest.Abort, id, participanttest.Answer{Fate: participanttest.Dropped, Stay: true})
		}
		time.Sleep(r.config.ScanInterval + time.Second)
		if s := r.fakes["a"].State(r.branch(ids[orphans-1], 1)); s != participants.StatusAborted {
			t.Errorf("the orphan that can be ended is %s", s)
		}
		for _, id := range stuck {
			r.fakes["a"].Unscript(participanttest.Abort, id)
		}
		time.Sleep(r.config.ScanInterval + time.Second)
		if held := r.fakes["a"].Held(); held != 0 {
			t.Errorf("%d orphans still prepared", held)
		}
	})
}

// A client's Check call belongs to the term. It is canceled when the term ends, and none may start
// afterwards, because it would keep the resource open forever (R3).
func TestCheckEndsWithItsTerm(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		time.Sleep(time.Second) // the first scan is over
		r.fakes["a"].Script(participanttest.Recover, participanttest.AnyTx, participanttest.Answer{Hold: make(chan struct{})})
		errs := make(chan error, 1)
		go func() {
			_, err := r.c.Check(context.Background(), "a")
			errs <- err
		}()
		synctest.Wait()
		start := time.Now()
		r.depose()
		if took := time.Since(start); took != 0 { // virtual
			t.Errorf("the term's end waited %s for a check", took)
		}
		if err := <-errs; !errors.Is(err, ErrNotLeader) {
			t.Errorf("the check in progress: %v", err)
		}
		if _, err := r.c.Check(context.Background(), "a"); !errors.Is(err, ErrNotLeader) {
			t.Errorf("a check after the term: %v", err)
		}
		r.lead()
	})
}

// A participant that was unreachable during a scan is scanned again before the next regular round (R10, R13).
func TestFailedScanIsRetriedEarly(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		orphan := r.branch(r.id(), 1)
		orphan.Epoch = r.epoch
		r.fakes["a"].Stage(orphan)
		r.fakes["a"].Script(participanttest.Recover, participanttest.AnyTx, participanttest.Answer{Fate: participanttest.Dropped, Stay: true})
		time.Sleep(2*r.config.OrphanGrace + time.Second)
		r.fakes["a"].Unscript(participanttest.Recover, participanttest.AnyTx)
		scans := r.fakes["b"].Count(participanttest.Recover, participanttest.AnyTx)
		time.Sleep(r.config.OrphanGrace + time.Second)
		if s := r.fakes["a"].State(orphan); s != participants.StatusAborted {
			t.Errorf("%s after the participant came back the orphan is %s", r.config.OrphanGrace, s)
		}
		if n := r.fakes["b"].Count(participanttest.Recover, participanttest.AnyTx) - scans; n != 0 {
			t.Errorf("the others were scanned %d times more because of it", n)
		}
	})
}

// A client's retry can take over a branch that the old leader prepared but did not stage. The first scan
// leaves time for that, and then aborts the remaining branches.
func TestScanLeavesTimeForRetries(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		retried, abandoned := r.id(), r.id()
		for _, id := range []txn.TxID{retried, abandoned} {
			early := r.branch(id, 1)
			early.Epoch = r.epoch
			early.Digest = transfer(id, "a").Branches[0].Digest
			r.fakes["a"].Stage(early)
		}
		r.depose()
		r.lead()
		time.Sleep(r.config.OrphanGrace - time.Second)
		r.mustRun(transfer(retried, "a"), txn.Commit)
		time.Sleep(2 * time.Second)
		if s := r.fakes["a"].State(r.branch(abandoned, 1)); s != participants.StatusAborted {
			t.Errorf("the abandoned branch is %s", s)
		}
	})
}
