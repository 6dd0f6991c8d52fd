//test:race

package commitcheck_test

import (
	"testing"
	"time"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// withoutHistory hides earlier commits from the full checks, so that only a confirmation can ask for one.
type withoutHistory struct{ *ct.Lineages }

func (withoutHistory) Commits(string, bool, txn.TxID) (page []*txn.Transaction, next txn.TxID) {
	return nil, next
}

// The scan's commit is the database's newest, so it may be the only one that a second loss removes.
func TestACommitByTheOrphanScanIsConfirmedLater(t *testing.T) {
	state := &ct.Lineages{}
	ct.RunWithDriver(t, coordinator.Config{Databases: withoutHistory{state}}, false, func(d participants.Driver) participants.Driver { return d }, func(r *ct.Rig) {
		b := r.FinishedCommit()
		r.Depose()
		database := r.CheckCommitsAt("a")
		state.Watch(r, "a", txn.Lineage{Record: "primary"})
		r.Lead()
		if time.Sleep(2 * r.Config.ScanInterval); database.WasAsked(b.TxID) {
			t.Fatal("the new leader knows the commit already: this test proves nothing")
		}
		r.Fakes["a"].Lose(b)
		r.Fakes["a"].Stage(b)
		r.WantAfterScans("a", b, participants.StatusCommitted)
		if !database.WasAsked(b.TxID) {
			t.Error("the commit is not among the recent ones")
		}
	})
}
