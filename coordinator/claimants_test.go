package coordinator

import (
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// finishedCommit commits a transaction at participant a, and returns its branch once the
// transaction has finished.
func (r *rig) finishedCommit() participants.Branch {
	id := r.id()
	r.mustRun(transfer(id, "a"), txn.Commit)
	time.Sleep(time.Second)
	return r.branch(id, 1)
}

func (r *rig) wantAfterScans(name string, b participants.Branch, want participants.Status) {
	r.t.Helper()
	time.Sleep(2 * r.config.ScanInterval)
	if got := r.fakes[name].State(b); got != want {
		r.t.Errorf("the branch at %s is %s, want %s", name, got, want)
	}
}

func TestSecondNameNeverRollsBackACommit(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		r.depose()
		r.fakes["b"] = r.fakes["a"]
		r.lead()
		b := r.finishedCommit()
		// A standby is promoted that has only the prepare. The scan under the second name
		// gets there first.
		r.fakes["a"].Stage(b)
		r.fakes["a"].Script(participanttest.Commit, b.TxID, participanttest.Answer{Fate: participanttest.Dropped, Stay: true})
		r.wantAfterScans("a", b, participants.StatusPrepared)
		r.fakes["a"].Unscript(participanttest.Commit, b.TxID)
		r.wantAfterScans("a", b, participants.StatusCommitted)
		delete(r.fakes, "b")
	})
}

// In each of these cases the branch that b lists may be the one that committed at a.
func TestBranchOfUnknownOwnerStaysPrepared(t *testing.T) {
	for name, change := range map[string]func(*rig, participants.Branch){
		"the owner was deleted":   func(r *rig, _ participants.Branch) { delete(r.log.participants, "a") },
		"the owner has no record": func(r *rig, b participants.Branch) { r.fakes["a"].Lose(b) },
		"both have one identity": func(r *rig, _ participants.Branch) {
			for _, name := range []string{"a", "b"} {
				r.log.participants[name] = participants.Registration{Name: name, Driver: "fake", Identity: "database 1", Revision: 1}
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, Config{}, func(r *rig) {
				b := r.finishedCommit()
				r.log.mu.Lock()
				change(r, b)
				r.log.mu.Unlock()
				r.fakes["b"].Stage(b)
				r.wantAfterScans("b", b, participants.StatusPrepared)
			})
		})
	}
}

func TestScanLogsItsRollbacks(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		var log strings.Builder
		r.depose()
		r.setLogger(hclog.New(&hclog.LoggerOptions{Level: hclog.Warn, Output: &log}))
		r.lead()
		leftover := r.finishedCommit()
		r.fakes["b"].Stage(leftover) // from a submission with the same txid and other content
		r.wantAfterScans("b", leftover, participants.StatusAborted)
		r.depose()
		if got := log.String(); !strings.Contains(got, "rolled back an orphaned branch that is not part of") {
			t.Errorf("the rollback is not in the log:\n%s", got)
		}
		r.lead()
	})
}
