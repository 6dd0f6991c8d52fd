package node

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/coordinator/internal/commitcheck/rules"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

const confirmInterval, horizonStep = rules.ConfirmInterval, rules.HorizonStep

func (x failoverCluster) lose(ids ...txn.TxID) {
	x.db.change(func() {
		for _, id := range ids {
			x.db.missing[id] = participants.StatusAborted
		}
	})
}

// payMany pushes the earlier commits out of those that the leader keeps confirming.
func (x failoverCluster) payMany() {
	for range 20 {
		x.pay("")
	}
}

func (x failoverCluster) register(name, identity, config string) string {
	x.t.Helper()
	put, err := x.leader(nil).put(x.ctx(), fsm.Operator{}, participants.Registration{Name: name, Driver: "probed", Identity: identity, Config: []byte(config)}, "")
	if err != nil {
		x.t.Fatal(err)
	}
	return strings.Join(put.Warnings, "\n")
}

func (x failoverCluster) lineage(name string) fsm.Lineage {
	p, _ := x.leader(nil).Machine.Participant(name)
	return p.Lineage
}

func TestALossIsReportedWithoutAnyFailover(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := newFailoverCluster(t)
		first, second, third := x.pay(""), x.pay(""), x.pay("")
		time.Sleep(3 * confirmInterval)
		x.lose(third)
		x.payMany() // Later commits succeed, and must not hide the loss.
		time.Sleep(3 * confirmInterval)
		x.wantDamaged(third)

		x.lose(second) // Only a full check looks this far back.
		x.restartLeader()
		x.leader(nil)
		time.Sleep(3 * confirmInterval)
		x.wantDamaged(second, third)

		x.lose(first)
		if warnings := x.register("db", "", `{"a":1}`); !strings.Contains(warnings, "lacks 3 of the commits") {
			t.Errorf("the registration warned: %q", warnings)
		}
		x.wantDamaged(first, second, third)
	})
}

func TestVerifyCountsCommitsAndWithdrawsThoseThatAreBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := newFailoverCluster(t)
		forgotten, lost, prepared := x.pay(""), x.pay(""), x.pay("")
		x.payMany()
		time.Sleep(2 * confirmInterval)
		x.lose(lost)
		x.db.change(func() {
			x.db.missing[forgotten], x.db.missing[prepared] = participants.StatusUnknown, participants.StatusPrepared
		})
		verify := func(intact int, want coordinator.CommitCheck) {
			t.Helper()
			got, err := x.leader(nil).VerifyCommits(x.ctx(), "db")
			if err != nil || got.Intact != intact || got.CommitCheck != want || got.Oldest != lost.Time() {
				t.Errorf("got %+v, %v; want %d intact and %+v", got, err, intact, want)
			}
		}
		verify(20, coordinator.CommitCheck{Lost: 1, Completed: 1, Unknown: 1})
		verify(21, coordinator.CommitCheck{Lost: 1, Unknown: 1})
		x.wantDamaged(lost)
		x.db.change(func() { clear(x.db.missing); x.db.missing[forgotten] = participants.StatusUnknown })
		verify(22, coordinator.CommitCheck{Unknown: 1})
		x.wantDamaged()
		x.lose(lost)
		verify(21, coordinator.CommitCheck{Lost: 1, Unknown: 1})

		x.db.change(func() { x.db.broken = true })
		for name, want := range map[string]error{"db": coordinator.ErrUnverified, "a": coordinator.ErrInvalid, "z": coordinator.ErrUnknownParticipant} {
			if _, err := x.leader(nil).VerifyCommits(x.ctx(), name); !errors.Is(err, want) {
				t.Errorf("verify %s: got %v, want %v", name, err, want)
			}
		}
	})
}

func TestVerifiedCommitIsNoHazardForTheNextLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := newFailoverCluster(t)
		verify := func() coordinator.Verification {
			t.Helper()
			found, err := x.leader(nil).VerifyCommits(x.ctx(), "db")
			if err != nil {
				t.Fatal(err)
			}
			return found
		}
		x.db.change(func() { x.db.tables = participants.Tables{Storage: 1, Loaded: 1} })
		verify()
		x.pay("")
		verify()
		x.pay("") // This commit may have used the restored table.
		id := x.leader(nil).cfg.Cluster.ID
		x.stop(id)
		x.db.change(func() { x.db.tables = participants.Tables{Storage: 2, Loaded: 2} })
		x.start(id)
		if found := verify(); found.Intact != 1 || found.PossiblyLost != 1 {
			t.Errorf("got %+v, want one intact commit and one that is possibly lost", found)
		}
	})
}

func TestRestoreDuringAPauseMakesNoHazards(t *testing.T) {
	for name, justBefore := range map[string]func(failoverCluster){
		"nothing":   func(failoverCluster) {},
		"a rebuild": func(x failoverCluster) { x.db.change(func() { x.db.tables.Storage++ }) },
		"a failover": func(x failoverCluster) {
			x.db.change(func() { x.db.server, x.db.broken = "2", true })
			if _, err := x.leader(nil).VerifyCommits(x.ctx(), "db"); err == nil {
				x.t.Fatal("the check succeeded, so none is due")
			}
			x.db.change(func() { x.db.broken = false })
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				x := newFailoverCluster(t)
				pause := func() {
					t.Helper()
					if _, err := x.leader(nil).Pause(x.ctx(), fsm.Operator{}, "db"); err != nil {
						t.Fatal(err)
					}
				}
				x.db.change(func() { x.db.tables = participants.Tables{Storage: 1, Loaded: 1} })
				if _, err := x.leader(nil).VerifyCommits(x.ctx(), "db"); err != nil {
					t.Fatal(err)
				}
				id := x.pay("")
				justBefore(x)
				pause()

				// A second pause must not report the commit that the restore has yet to load.
				x.db.change(func() { x.db.tables.Storage, x.db.missing[id] = 10, participants.StatusAborted })
				pause()
				x.wantDamaged()

				x.db.change(func() { x.db.tables.Loaded = 10; clear(x.db.missing) })
				_, found, err := x.leader(nil).Resume(x.ctx(), fsm.Operator{}, "db", coordinator.CheckFirst)
				if err != nil || found.Intact != 1 || found.CommitCheck != (coordinator.CommitCheck{}) {
					t.Errorf("got %+v and %v, want one intact commit", found, err)
				}
			})
		})
	}
}

func TestAnotherDatabaseIsCheckedOnlyIfItIsACopy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := newFailoverCluster(t)
		x.register("db", "first", "{}")
		earlier := x.pay("")
		x.db.change(func() { x.db.missingAt = map[string]txn.TxID{"unrelated": earlier} })
		if warnings := x.register("db", "unrelated", "{}"); !strings.Contains(warnings, "cannot check 1 of") {
			t.Errorf("the registration warned: %q", warnings)
		}
		x.lose(earlier)
		x.pay("")
		lost := x.pay("")
		time.Sleep(3 * confirmInterval)
		x.wantDamaged()
		x.db.change(func() { x.db.missingAt["copy"] = lost })
		x.register("db", "copy", "{}")
		x.wantDamaged(lost)
		if got, err := x.leader(nil).VerifyCommits(x.ctx(), "db"); err != nil || got.Unknown != 1 {
			t.Errorf("got %+v, %v; want the first database's commit to count as unknown", got, err)
		}
	})
}

func TestTheHorizonWaitsForUncheckedCommits(t *testing.T) {
	tier.From(t, tier.CI)
	synctest.Test(t, func(t *testing.T) {
		x := newFailoverCluster(t, func(c *Config) { c.MaxRetained = 1 })
		lastHorizon := func() (horizon txn.Time) {
			x.pay("")
			for _, call := range x.db.Fakes["db"].Calls() {
				if call.Op == participanttest.Commit {
					horizon = max(horizon, call.Branch.Horizon)
				}
			}
			return horizon
		}
		x.db.change(func() { x.db.broken = true })
		lost := x.pay("")
		x.lose(lost)
		x.payMany()
		time.Sleep(overfullRetention + 2*horizonStep)
		if err := x.leader(nil).CommitCheckError("db"); err == nil {
			t.Error("the failing check is not reported")
		}
		x.restartLeader()
		if told, cluster := lastHorizon(), x.leader(nil).Machine.Cluster().Horizon; told > lost.Time() || cluster <= lost.Time() {
			t.Fatalf("the database's horizon is %d and the cluster's %d, want the commit at %d between them", told, cluster, lost.Time())
		}
		x.db.change(func() { x.db.broken = false })
		time.Sleep(5 * confirmInterval)
		x.wantDamaged(lost)
		if lastHorizon() <= lost.Time() {
			t.Error("the horizon did not advance after the check")
		}
	})
}

func TestNamesOfOneDatabaseShareAFailover(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := newFailoverCluster(t)
		const before, after, clone = `{"instance":"1"}`, `{"instance":"2"}`, `{"instance":"clone"}`
		x.db.change(func() { x.db.server = before })
		x.awaitChecked(before)
		save := func(name, old, record string, failover bool) {
			if err := x.driverLineage(name).Save(x.ctx(), old, record, failover); err != nil {
				t.Fatal(err)
			}
		}
		save("a", "", before, false)
		save("b", "", clone, false)
		x.pay("")
		save("a", before, after, true)
		if got := x.lineage("db"); got.Record != after || got.Unchecked == 0 {
			t.Errorf("the other name has the lineage %+v", got)
		}
		if got := x.lineage("b"); got.Record != clone || got.Unchecked != 0 {
			t.Errorf("the clone has the lineage %+v", got)
		}
		if _, err := x.leader(nil).Coordinator.Check(x.ctx(), "db"); !errors.Is(err, errFormerPrimary) {
			t.Errorf("the other name still uses the former primary: %v", err)
		}
	})
}

func TestDamageFollowsTheDatabaseThroughSeveralRestores(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := newFailoverCluster(t)
		x.payMany()
		last := x.pay("")
		for _, restore := range []func(){
			func() { clear(x.db.missing) },
			func() { x.db.server, x.db.missing[last] = "2", participants.StatusPrepared },
		} {
			x.lose(last)
			time.Sleep(3 * confirmInterval)
			x.wantDamaged(last)
			x.db.change(restore)
			time.Sleep(3 * confirmInterval)
			x.wantDamaged()
		}
	})
}

func TestDriverCannotSaveOverANewerRecordOfThePrimary(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := newFailoverCluster(t)
		x.db.change(func() { x.db.server = "2" })
		x.awaitChecked("2")
		lineage := x.driverLineage("db")
		if err := lineage.Save(x.ctx(), "1", "3", true); !errors.Is(err, fsm.ErrLineageChanged) {
			t.Errorf("saving over a stale record: %v", err)
		}
		if err := lineage.Save(x.ctx(), "1", "2", true); err != nil {
			t.Errorf("saving the present record again: %v", err)
		}
		if got := x.lineage("db"); got.Record != "2" || got.Unchecked != 0 {
			t.Errorf("the lineage is %+v", got)
		}
	})
}

func TestHorizonWaitsForEveryNameOfAMarkerTable(t *testing.T) {
	tier.From(t, tier.CI)
	synctest.Test(t, func(t *testing.T) {
		x := newFailoverCluster(t)
		// The driver of "a" cannot check commits, so the check that its failover requires never finishes.
		for _, old := range []string{"", "1"} {
			x.awaitSameOutcome(x.submit(transfer(newID())).Transaction.ID)
			if err := x.driverLineage("a").Save(x.ctx(), old, old+"1", old != ""); err != nil {
				t.Fatal(err)
			}
		}
		before := x.lineage("db").Horizon
		poll.Until(t, "the cluster's horizon to advance", func() bool {
			x.pay("")
			time.Sleep(5 * confirmInterval)
			return x.leader(nil).Machine.Cluster().Horizon.Sub(before) > 2*horizonStep
		})
		if after := x.lineage("db").Horizon; after != before {
			t.Errorf("the horizon advanced by %s, so the database may delete marker rows that the other name needs", after.Sub(before))
		}
	})
}

// driverLineage returns the lineage that the leader gave to a participant's driver.
func (x failoverCluster) driverLineage(name string) participants.Lineage {
	_, _ = x.leader(nil).Coordinator.Check(x.ctx(), name) // This opens the driver, whatever the result.
	lineage, _ := x.lineages.Load(name)
	return lineage.(participants.Lineage)
}

// lineageRecorder is a driver that keeps the latest lineage of each participant.
type lineageRecorder struct {
	participants.Driver
	byName *sync.Map
}

func (d lineageRecorder) Open(ctx context.Context, r participants.Registration, log hclog.Logger) (participants.Participant, error) {
	if r.Lineage != nil {
		d.byName.Store(r.Name, r.Lineage)
	}
	return d.Driver.Open(ctx, r, log)
}

// In each case, the full check leaves the database's newest commit in place without having seen it at first.
func TestSecondLossOfTheSameCommitIsReported(t *testing.T) {
	for name, firstLoss := range map[string]func(failoverCluster, txn.TxID){
		"committed again": func(x failoverCluster, id txn.TxID) {
			x.db.change(func() { x.db.missing[id] = participants.StatusPrepared })
		},
		"present at the second check": func(x failoverCluster, id txn.TxID) {
			x.lose(id)
			poll.Until(x.t, "a check to be due", func() bool { return x.lineage("db").Unchecked != 0 })
			time.Sleep(50 * time.Millisecond)
			x.db.change(func() { clear(x.db.missing) })
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				x := newFailoverCluster(t)
				x.pay("")
				last := x.pay("")
				firstLoss(x, last)
				time.Sleep(3 * confirmInterval)
				x.wantDamaged()
				x.lose(last)
				time.Sleep(3 * confirmInterval)
				x.wantDamaged(last)
			})
		})
	}
}
