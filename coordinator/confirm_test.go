package coordinator

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/commitcheck"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

func TestAReadFailsWhileAResolvedBranchIsPrepared(t *testing.T) {
	runWithSnapshots(t, Config{}, func(r *rig, _ *snapshots) {
		r.wantRead(r.startRead("", ""))
		id := r.id()
		r.fakes["a"].Script(participanttest.Commit, id, participanttest.Answer{Fate: participanttest.Dropped, Stay: true})
		r.decide(id)
		if _, err := r.c.Resolve(context.Background(), txn.Resolve{ID: id, Branch: 1, As: txn.Commit}); err != nil {
			t.Fatal(err)
		}
		for range 2 {
			time.Sleep(time.Second)
			_, err := r.startRead("", "")()
			wantReadError(t, err, true, "still prepared")
			r.depose()
			r.lead()
		}
		r.fakes["a"].Unscript(participanttest.Commit, id)
		time.Sleep(2 * r.config.ScanInterval)
		r.wantRead(r.startRead("", ""), id)
	})
}

func TestAReadConfirmsTheCommitsOfEveryNameOfItsDatabase(t *testing.T) {
	state := &lineages{}
	runWithSnapshots(t, Config{Databases: state}, func(r *rig, _ *snapshots) {
		r.depose()
		r.checkCommitsAt("c")
		state.watch(r, "c", txn.Lineage{Record: "primary"})
		r.lead()
		id := r.id()
		r.mustRun(transfer(id, "c"), txn.Commit)
		time.Sleep(commitcheck.ConfirmInterval / 10) // The periodic confirmation must not find the loss first.
		r.fakes["c"].Lose(r.branch(id, 1))
		r.wantRead(r.startRead("", ""))
		r.log.mu.Lock()
		for _, name := range []string{"a", "c"} {
			r.log.participants[name] = participants.Registration{Name: name, Driver: "fake", Identity: "schema " + name, Database: "shop", Revision: 1}
		}
		r.log.mu.Unlock()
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
			time.Sleep(2 * r.config.ScanInterval)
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
			if _, err := r.c.Resolve(context.Background(), command); err != nil {
				t.Fatal(err)
			}
		}
		r.fakes["a"].Stage(b)
		r.wantAfterScans("a", b, participants.StatusPrepared)
	})
}

// withoutHistory hides earlier commits from the full checks, so that only a confirmation can ask for one.
type withoutHistory struct{ *lineages }

func (withoutHistory) Commits(string, bool, txn.TxID) (page []*txn.Transaction, next txn.TxID) {
	return nil, next
}

// The scan's commit is the database's newest, so it may be the only one that a second loss removes.
func TestACommitByTheOrphanScanIsConfirmedLater(t *testing.T) {
	state := &lineages{}
	runWithDriver(t, Config{Databases: withoutHistory{state}}, false, func(d participants.Driver) participants.Driver { return d }, func(r *rig) {
		b := r.finishedCommit()
		r.depose()
		database := r.checkCommitsAt("a")
		state.watch(r, "a", txn.Lineage{Record: "primary"})
		r.lead()
		if time.Sleep(2 * r.config.ScanInterval); database.wasAsked(b.TxID) {
			t.Fatal("the new leader knows the commit already: this test proves nothing")
		}
		r.fakes["a"].Lose(b)
		r.fakes["a"].Stage(b)
		r.wantAfterScans("a", b, participants.StatusCommitted)
		if !database.wasAsked(b.TxID) {
			t.Error("the commit is not among the recent ones")
		}
	})
}
