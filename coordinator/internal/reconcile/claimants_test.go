package reconcile_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

func TestSecondNameNeverRollsBackACommit(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Depose()
		r.Fakes["b"] = r.Fakes["a"]
		r.Lead()
		b := r.FinishedCommit()
		// A standby is promoted that has only the prepare. The scan under the second name
		// gets there first.
		r.Fakes["a"].Stage(b)
		r.Fakes["a"].Script(participanttest.Commit, b.TxID, participanttest.Answer{Fate: participanttest.Dropped, Stay: true})
		r.WantAfterScans("a", b, participants.StatusPrepared)
		r.Fakes["a"].Unscript(participanttest.Commit, b.TxID)
		r.WantAfterScans("a", b, participants.StatusCommitted)
		delete(r.Fakes, "b")
	})
}

// In each of these cases the branch that b lists may be the one that committed at a.
func TestBranchOfUnknownOwnerStaysPrepared(t *testing.T) {
	for name, change := range map[string]func(*ct.Rig, participants.Branch){
		"the owner was deleted":   func(r *ct.Rig, _ participants.Branch) { delete(r.Log.Registrations, "a") },
		"the owner has no record": func(r *ct.Rig, b participants.Branch) { r.Fakes["a"].Lose(b) },
		"both have one identity": func(r *ct.Rig, _ participants.Branch) {
			for _, name := range []string{"a", "b"} {
				r.Log.Registrations[name] = participants.Registration{Name: name, Driver: "fake", Identity: "database 1", Revision: 1}
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
				b := r.FinishedCommit()
				r.Log.Mu.Lock()
				change(r, b)
				r.Log.Mu.Unlock()
				r.Fakes["b"].Stage(b)
				r.WantAfterScans("b", b, participants.StatusPrepared)
			})
		})
	}
}

func TestScanLogsItsRollbacks(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		var log strings.Builder
		r.Depose()
		r.SetLogger(hclog.New(&hclog.LoggerOptions{Level: hclog.Warn, Output: &log}))
		r.Lead()
		leftover := r.FinishedCommit()
		r.Fakes["b"].Stage(leftover) // from a submission with the same txid and other content
		r.WantAfterScans("b", leftover, participants.StatusAborted)
		r.Depose()
		if got := log.String(); !strings.Contains(got, "rolled back an orphaned branch that is not part of") {
			t.Errorf("the rollback is not in the log:\n%s", got)
		}
		r.Lead()
	})
}

func TestLoadsNameABranchThatIsLeftPrepared(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		b := r.FinishedCommit()
		r.Fakes["a"].Lose(b)
		r.Fakes["b"].Stage(b)
		left := func() (count int, example string) {
			time.Sleep(2 * r.Config.ScanInterval)
			for _, l := range r.Coordinator.Loads() {
				count, example = count+l.LeftPrepared, example+l.LeftExample
			}
			return count, example
		}
		if n, example := left(); n != 1 || !strings.HasPrefix(example, "branch 1 of transaction "+b.TxID.String()+", because it belongs to a") {
			t.Errorf("%d branches are left prepared: %s", n, example)
		}
		r.Fakes["b"].Lose(b)
		if n, example := left(); n != 0 {
			t.Errorf("after the branch has ended, %d are left prepared: %s", n, example)
		}
	})
}

func TestACommitThatWasRepairedByHandIsNotAppliedAgain(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		b := r.FinishedCommit()
		for _, command := range []txn.Command{txn.ReportLoss{ID: b.TxID, Branch: 1}, txn.Resolve{ID: b.TxID, Branch: 1, As: txn.Commit}} {
			if _, err := r.Coordinator.Resolve(context.Background(), command); err != nil {
				t.Fatal(err)
			}
		}
		r.Fakes["a"].Stage(b)
		r.WantAfterScans("a", b, participants.StatusPrepared)
	})
}
