package node

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

var dba = fsm.Operator{Who: "dba", Why: "ticket 7"}

func (x failoverCluster) pauseWithin(timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(x.ctx(), timeout)
	defer cancel()
	_, err := x.leader(nil).Pause(ctx, dba, "db")
	return err
}

func (x failoverCluster) pause() {
	x.t.Helper()
	if err := x.pauseWithin(time.Minute); err != nil {
		x.t.Fatal(err)
	}
}

func (x failoverCluster) resume(how coordinator.Resumption) (*coordinator.Verification, error) {
	_, found, err := x.leader(nil).Resume(x.ctx(), dba, "db", how)
	return found, err
}

// calls counts all that the database has been asked.
func (x failoverCluster) calls() (n int) {
	x.db.change(func() { n = x.db.asked })
	return n + len(x.db.Fakes["db"].Calls())
}

func wantPaused(t *testing.T, err error) {
	t.Helper()
	if busy, ok := errors.AsType[*coordinator.BusyError](err); !ok || busy.Participant != "db" || !strings.Contains(busy.What, "paused") {
		t.Errorf("got %v, want BUSY because db is paused", err)
	}
}

func TestPauseWaitsForTheWorkInProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := newFailoverCluster(t)
		s, release := payment(""), make(chan struct{})
		x.db.Fakes["db"].Script(participanttest.Commit, s.ID, participanttest.Answer{Hold: release, Stay: true})
		s.Wait = coordinator.WaitDecision
		x.submit(s)
		if err := x.pauseWithin(time.Second); !errors.Is(err, coordinator.ErrNotDrained) || !strings.Contains(err.Error(), s.ID.String()) {
			t.Fatalf("with a prepared branch, the pause returned %v", err)
		}
		x.restartLeader() // The next leader must still deliver the commit.
		close(release)
		x.pause()
		if tx := x.awaitSameOutcome(s.ID); tx.State != txn.Committed || x.db.Fakes["db"].Held() != 0 {
			t.Errorf("the transaction is %s, and %d branches are prepared", tx.State, x.db.Fakes["db"].Held())
		}
	})
}

func TestPauseEndsOrphansAndFailsIfItCannotListThem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := newFailoverCluster(t)
		db := x.db.Fakes["db"]
		db.Script(participanttest.Recover, participanttest.AnyTx, participanttest.Answer{Err: errors.New("connection refused"), Stay: true})
		if err := x.pauseWithin(time.Second); !errors.Is(err, coordinator.ErrNotDrained) || !strings.Contains(err.Error(), "connection refused") {
			t.Fatalf("with an unreachable database, the pause returned %v", err)
		}
		db.Stage(participants.Branch{Cluster: x.leader(nil).Machine.ClusterID(), TxID: newID(), Number: 1})
		db.Unscript(participanttest.Recover, participanttest.AnyTx)
		if x.pause(); db.Held() != 0 {
			t.Error("the pause returned while an orphan was prepared")
		}
	})
}

func TestPausedDatabaseGetsNoWorkAndNoCallsFromAnyLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := newFailoverCluster(t)
		paid := x.pay("paid")
		block, err := x.leader(nil).Coordinator.Begin(x.ctx(), newID(), time.Minute)
		if err != nil {
			t.Fatal(err)
		}
		x.pause()
		before := x.calls()
		x.lose(paid) // as in the middle of a restore
		for range 2 {
			c := x.leader(nil).Coordinator
			for _, key := range []string{"", "new"} {
				_, err := c.Submit(x.ctx(), payment(key))
				wantPaused(t, err)
			}
			_, err := c.Open(x.ctx(), coordinator.Opening{ID: newID(), External: []string{"db"}})
			wantPaused(t, err)
			_, err = c.Enlist(x.ctx(), block.ID, txn.NewBranch("db", nil))
			wantPaused(t, err)
			_, err = c.Seal(x.ctx(), txn.Prepare{ID: block.ID, Branches: []txn.Branch{txn.NewBranch("db", nil)}}, coordinator.WaitDecision)
			wantPaused(t, err)
			if replay := x.submit(payment("paid")); !replay.Replayed || x.submit(transfer(newID())).Decision() != txn.Commit {
				t.Error("a retry of a commit, or the work of other participants, does not continue")
			}
			time.Sleep(time.Minute / 4)
			if err := x.leader(nil).CommitCheckError("db"); err != nil {
				t.Errorf("the pause is reported as a failing check: %v", err)
			}
			x.restartLeader()
		}
		if x.wantDamaged(); x.calls() != before {
			t.Errorf("the paused database got %d calls", x.calls()-before)
		}
	})
}

func TestWorkThatWaitsForAPauseCommitsWhenItEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := newFailoverCluster(t)
		x.pause()
		leader, results := x.leader(nil), make(chan error)
		for _, key := range []string{"", "new"} {
			go func() {
				r, err := leader.Coordinator.Submit(x.ctx(), payment(key))
				if err == nil && r.Decision() != txn.Commit {
					err = errors.New("it aborted")
				}
				results <- err
			}()
		}
		time.Sleep(time.Second)
		_, err := x.resume(coordinator.CheckFirst)
		if err = errors.Join(err, <-results, <-results); err != nil {
			t.Error(err)
		}
		trail, _ := leader.Machine.Trail(0, 0, 100)
		trail = slices.DeleteFunc(trail, func(a fsm.Audit) bool { return a.Who != dba.Who || a.Why != dba.Why || a.Target != "db" })
		if len(trail) != 2 {
			t.Errorf("the audit trail has %+v, want the pause and its end", trail)
		}
	})
}

func TestResumeReportsLostCommitsAndFailsWithoutACheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := newFailoverCluster(t)
		lost := x.pay("")
		x.payMany()
		x.pause()
		x.lose(lost)
		x.db.change(func() { x.db.broken = true })
		if _, err := x.resume(coordinator.CheckFirst); !errors.Is(err, coordinator.ErrUnverified) {
			t.Errorf("with a failing check, resume returned %v", err)
		}
		_, err := x.leader(nil).Coordinator.Submit(x.ctx(), payment(""))
		wantPaused(t, err)
		x.db.change(func() { x.db.broken = false })
		for range 2 { // A repeated call must not hide the loss.
			if found, err := x.resume(coordinator.CheckFirst); err != nil || found == nil || found.Lost != 1 || found.Intact != 20 {
				t.Errorf("resume returned %+v, %v", found, err)
			}
		}
		x.wantDamaged(lost)
		x.pause()
		x.db.change(func() { x.db.broken = true })
		if found, err := x.resume(coordinator.SkipCheck); err != nil || found != nil {
			t.Errorf("without a check, resume returned %+v, %v", found, err)
		}
		x.pay("")
	})
}
