//test:race

package reads_test

import (
	"context"
	"testing"
	"time"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/coordinator/internal/commitcheck/rules"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

func TestAReadFailsWhileAResolvedBranchIsPrepared(t *testing.T) {
	runWithSnapshots(t, coordinator.Config{}, func(r *ct.Rig, _ *snapshots) {
		wantRead(r, startRead(r, "", ""))
		id := r.NewID()
		r.Fakes["a"].Script(participanttest.Commit, id, participanttest.Answer{Fate: participanttest.Dropped, Stay: true})
		decide(r, id)
		if _, err := r.Coordinator.Resolve(context.Background(), txn.Resolve{ID: id, Branch: 1, As: txn.Commit}); err != nil {
			t.Fatal(err)
		}
		for range 2 {
			time.Sleep(time.Second)
			_, err := startRead(r, "", "")()
			wantReadError(t, err, true, "still prepared")
			r.Depose()
			r.Lead()
		}
		r.Fakes["a"].Unscript(participanttest.Commit, id)
		time.Sleep(2 * r.Config.ScanInterval)
		wantRead(r, startRead(r, "", ""), id)
	})
}

func TestAReadConfirmsTheCommitsOfEveryNameOfItsDatabase(t *testing.T) {
	state := &ct.Lineages{}
	runWithSnapshots(t, coordinator.Config{Databases: state}, func(r *ct.Rig, _ *snapshots) {
		r.Depose()
		r.CheckCommitsAt("c")
		state.Watch(r, "c", txn.Lineage{Record: "primary"})
		r.Lead()
		id := r.NewID()
		r.MustRun(ct.Transfer(id, "c"), txn.Commit)
		time.Sleep(rules.ConfirmInterval / 10) // The periodic confirmation must not find the loss first.
		r.Fakes["c"].Lose(r.Branch(id, 1))
		wantRead(r, startRead(r, "", ""))
		r.Log.Mu.Lock()
		for _, name := range []string{"a", "c"} {
			r.Log.Registrations[name] = participants.Registration{Name: name, Driver: "fake", Identity: "schema " + name, Database: "shop", Revision: 1}
		}
		r.Log.Mu.Unlock()
		_, err := startRead(r, "", "")()
		wantReadError(t, err, true, "looking for lost commits")
	})
}

func TestABrokenSecondNameDoesNotStopReads(t *testing.T) {
	runWithSnapshots(t, coordinator.Config{}, func(r *ct.Rig, _ *snapshots) {
		r.Depose()
		for name, driver := range map[string]string{"a": "fake", "c": "missing"} {
			r.Log.Registrations[name] = participants.Registration{Name: name, Driver: driver, Identity: "shop", Database: "shop", Revision: 1}
		}
		r.Lead()
		wantRead(r, startRead(r, "", ""))
	})
}
