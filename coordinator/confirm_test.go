package coordinator

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

func TestAReadFailsWhileAResolvedBranchIsPrepared(t *testing.T) {
	runWithSnapshots(t, Config{}, func(r *rig, _ *snapshots) {
		r.wantRead(r.startRead("", ""))
		id := r.id()
		r.fakes["a"].Script(commitOp, id, participanttest.Answer{Fate: participanttest.Dropped, Stay: true})
		r.decide(id)
		if _, err := r.c.Resolve(background, txn.Resolve{ID: id, Branch: 1, As: txn.Commit}); err != nil {
			t.Fatal(err)
		}
		for range 2 {
			time.Sleep(time.Second)
			_, err := r.startRead("", "")()
			wantReadError(t, err, true, "still prepared")
			r.depose()
			r.lead()
		}
		r.fakes["a"].Unscript(commitOp, id)
		time.Sleep(2 * r.c.cfg.ScanInterval)
		r.wantRead(r.startRead("", ""), id)
	})
}

func TestAReadConfirmsTheCommitsOfEveryNameOfItsDatabase(t *testing.T) {
	var missing atomic.Bool
	runWithSnapshots(t, Config{
		Confirm: func(_ context.Context, name string) error {
			missing.CompareAndSwap(false, name == "c")
			return nil
		},
		Recovering: func(name string) bool { return name == "c" && missing.Load() },
	}, func(r *rig, _ *snapshots) {
		r.wantRead(r.startRead("", ""))
		r.depose()
		for _, name := range []string{"a", "c"} {
			r.log.participants[name] = participants.Registration{Name: name, Driver: "fake", Identity: "schema " + name, Database: "shop", Revision: 1}
		}
		r.lead()
		_, err := r.startRead("", "")()
		wantReadError(t, err, true, "looking for lost commits")
	})
}

func TestLoadsNameABranchThatIsLeftPrepared(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		b := r.finishedCommit()
		r.fakes["a"].Lose(b)
		r.fakes["b"].Stage(b)
		left := func() (count int, example string) {
			time.Sleep(2 * r.c.cfg.ScanInterval)
			for _, l := range r.c.Loads() {
				count, example = count+l.LeftPrepared, example+l.LeftExample
			}
			return count, example
		}
		if n, example := left(); n != 1 || !strings.HasPrefix(example, "branch 1 of transaction "+b.TxID.String()+", because it belongs to a") {
			t.Errorf("%d branches are left prepared: %s", n, example)
		}
		r.fakes["b"].Lose(b)
		if n, example := left(); n != 0 {
			t.Errorf("after the branch has ended, %d are left prepared: %s", n, example)
		}
	})
}

func TestABrokenSecondNameDoesNotStopReads(t *testing.T) {
	runWithSnapshots(t, Config{}, func(r *rig, _ *snapshots) {
		r.depose()
		for name, driver := range map[string]string{"a": "fake", "c": "missing"} {
			r.log.participants[name] = participants.Registration{Name: name, Driver: driver, Identity: "shop", Database: "shop", Revision: 1}
		}
		r.lead()
		r.wantRead(r.startRead("", ""))
	})
}

func TestACommitThatWasRepairedByHandIsNotAppliedAgain(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		b := r.finishedCommit()
		for _, command := range []txn.Command{txn.ReportLoss{ID: b.TxID, Branch: 1}, txn.Resolve{ID: b.TxID, Branch: 1, As: txn.Commit}} {
			if _, err := r.c.Resolve(background, command); err != nil {
				t.Fatal(err)
			}
		}
		r.fakes["a"].Stage(b)
		r.wantAfterScans("a", b, participants.StatusPrepared)
	})
}

// The scan's commit is the database's newest, so it may be the only one that a second loss removes.
func TestACommitByTheOrphanScanIsConfirmedLater(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		b := r.finishedCommit()
		r.c.current().queueFor("a").driver.checksCommits.Store(true)
		r.fakes["a"].Lose(b)
		r.fakes["a"].Stage(b)
		r.wantAfterScans("a", b, participants.StatusCommitted)
		if !r.inspectTerm(func(t *term) bool { return len(t.queue("a").commits.Newest()) == 1 }) {
			r.t.Error("the commit is not among the recent ones")
		}
	})
}
