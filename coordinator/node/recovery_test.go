package node

// These tests cover R19.

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

var (
	hangs = markerTable{delay: time.Hour}
	noRun txn.TxID
)

func withWitnesses(t *testing.T, test func(t *testing.T, x *witnessCluster)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) { test(t, newWitnessCluster(t)) })
}

func TestRolledBackClusterHaltsUntilItIsDismissed(t *testing.T) {
	withWitnesses(t, func(t *testing.T, x *witnessCluster) {
		known := x.mustCommit("known", "orders")
		rollBack := x.copyVolumes()
		resume := x.stallCommits("billing")
		lost := x.mustCommit("lost", "orders", "billing")
		x.stopAll()
		resume()
		x.setTable("orders", markerTable{delay: 500 * time.Millisecond, failsOnce: true}) // The inquiry and the orphan scan come first.
		rollBack()
		if r, err := x.inquire(lost); !errors.Is(err, txn.ErrLost) {
			t.Fatalf("the lost commit: %+v, %v", r.Transaction, err)
		}
		x.wantHalted(true, 1)
		x.stopAll()
		x.startAll()
		x.wantKeyLost(noRun, "lost", "orders", "billing")
		if err := x.leader(nil).AcceptKeys(x.ctx(), fsm.Operator{}); !errors.Is(err, txn.ErrKeysLost) {
			t.Errorf("accept keys: %v", err)
		}
		x.wantKeyLost(noRun, "new", "a")
		if x.mustCommit("known", "orders") != known || x.Fakes["billing"].Held() != 1 {
			t.Error("the halt did not preserve the known outcome and the prepared branch")
		}

		x.must(x.leader(nil).Dismiss(x.ctx(), fsm.Operator{Who: "ann"}, txn.DismissFindings, false))
		x.mustCommit("new", "orders")
		x.stopAll()
		x.startAll()
		x.wantHalted(false, 1)
	})
}

func TestDatabaseIsNotUsedBeforeItsCheck(t *testing.T) {
	withWitnesses(t, func(t *testing.T, x *witnessCluster) {
		rollBack := x.copyVolumes()
		x.mustCommit("lost", "orders")
		x.stopAll()
		x.setTable("orders", hangs)
		rollBack()
		for i := range 2 { // The next leader inherits the doubt.
			x.mustCommit(fmt.Sprint("healthy-", i), "billing")
			if r, err := x.order("lost", "orders"); err == nil && r.Decision() == txn.Commit {
				t.Fatal("the key ran again")
			}
			x.wantHalted(false, 0)
			x.lead(x.follower())
		}
		x.setTable("orders", markerTable{})
		x.wantHalted(true, 1)
		x.wantRows("orders", 1)
	})
}

func TestRetryDoesNotOvertakeTheCheckOfAnotherDatabase(t *testing.T) {
	tier.From(t, tier.CI)
	for name, batched := range map[string]bool{"alone": false, "in a batch": true} {
		t.Run(name, func(t *testing.T) {
			withWitnesses(t, func(_ *testing.T, x *witnessCluster) {
				rollBack, resume := x.copyVolumes(), x.stallCommits("billing")
				if id := x.mustCommit("witnessed", "orders"); batched {
					x.Fakes["billing"].Stage(participants.Branch{Cluster: x.leader(nil).Machine.ClusterID(), TxID: txn.BatchID(id.Time(), 1), Number: 1})
				} else {
					x.mustCommit("only prepared", "billing")
				}
				x.stopAll()
				resume()
				x.setTable("orders", markerTable{delay: 200 * time.Millisecond})
				rollBack()
				x.wantKeyLost(noRun, "only prepared", "billing")
				x.wantRows("billing", 0)
			})
		})
	}
}

func TestDatabaseThatHangsAfterARestartDelaysNoNewWork(t *testing.T) {
	tier.From(t, tier.CI)
	for name, warn := range map[string]bool{"halt": false, "warn": true} {
		t.Run(name, func(t *testing.T) {
			withWitnesses(t, func(_ *testing.T, x *witnessCluster) {
				orphan := txn.KeyedID(txn.OwnerOf("client/shop"), "retry", newID().Time())
				x.Fakes["billing"].Stage(participants.Branch{Cluster: x.leader(nil).Machine.ClusterID(), TxID: orphan, Number: 1})
				x.fakes["a"].Mute(true)
				x.stopAll()
				x.warn = warn
				x.setTable("orders", hangs)
				x.startAll()
				defer x.wantNoWait()()
				if x.mustCommit("new", "billing", "a"); warn {
					x.mustCommit("retry", "billing")
					_, err := x.inquire(newID())
					x.must(err)
					if _, err := x.leader(nil).Coordinator.Enlist(x.ctx(), newID(), txn.NewBranch("a", nil)); !errors.Is(err, txn.ErrUnknown) {
						x.t.Errorf("an unknown txid: %v", err)
					}
				}
			})
		})
	}
}

func TestDatabaseWhoseRegistrationWasLostIsCheckedToo(t *testing.T) {
	tier.From(t, tier.CI)
	withWitnesses(t, func(_ *testing.T, x *witnessCluster) {
		rollBack := x.copyVolumes()
		x.register("later")
		x.mustCommit("lost", "later")
		x.stopAll()
		rollBack()
		x.wantHalted(false, 0)
		x.register("later")
		x.wantKeyLost(noRun, "lost", "later")
		x.wantHalted(true, 1)
	})
}

func TestWarningInsteadOfAHalt(t *testing.T) {
	tier.From(t, tier.CI)
	withWitnesses(t, func(_ *testing.T, x *witnessCluster) {
		rollBack := x.copyVolumes()
		x.mustCommit("lost", "orders")
		x.stopAll()
		x.warn = true
		rollBack()
		x.mustCommit("new", "orders")
		x.wantHalted(false, 1)
	})
}

func TestFailoverNeitherWaitsForChecksNorHalts(t *testing.T) {
	tier.From(t, tier.CI)
	withWitnesses(t, func(_ *testing.T, x *witnessCluster) {
		x.setTable("orders", hangs)
		x.setTable("billing", markerTable{stray: newID()})
		old := x.leader(nil)
		x.net.Isolate(old.cfg.Cluster.ID)
		x.leader(old)
		x.net.Network.Heal()
		x.mustCommit("new", "orders", "billing")
		x.wantHalted(false, 1)
		x.stopAll()
		x.startAll()
		x.wantHalted(false, 1)
	})
}

func TestStrayRowNeitherHaltsARestartNorHidesARollback(t *testing.T) {
	tier.From(t, tier.CI)
	withWitnesses(t, func(_ *testing.T, x *witnessCluster) {
		x.setTable("orders", markerTable{stray: idOfAge(-4 * time.Minute)})
		x.wantHalted(false, 1)
		rollBack := x.copyVolumes()
		x.mustCommit("lost", "orders")
		x.stopAll()
		rollBack()
		x.wantHalted(true, 1)
	})
}

func TestAcceptedKeyWaitsForTheScanOfItsDatabase(t *testing.T) {
	tier.From(t, tier.CI)
	withWitnesses(t, func(t *testing.T, x *witnessCluster) {
		x.rehearses = true
		restore := x.backUp()
		paid := x.mustCommit("paid", "orders")
		x.stopAll()
		x.setTable("orders", hangs)
		restore()
		time.Sleep(time.Minute)
		x.must(x.leader(nil).AcceptKeys(x.ctx(), fsm.Operator{}))
		poll.Until(t, "a key at the healthy database", func() bool {
			r, err := x.order("new", "billing")
			return err == nil && r.Decision() == txn.Commit
		})
		x.wantBusy("paid", "orders")
		block := x.openBlock("paid")
		enlist := func() error {
			_, err := x.leader(nil).Coordinator.Enlist(x.ctx(), block, txn.NewBranch("orders", nil))
			return err
		}
		if err := enlist(); !errors.As(err, new(*coordinator.BusyError)) {
			t.Errorf("a block during the scan: %v", err)
		}
		x.setTable("orders", markerTable{})
		x.awaitScan()
		if err := enlist(); !errors.As(err, new(txn.ForgottenRunError)) {
			t.Errorf("a block after the scan: %v", err)
		}
		x.wantKeyLost(paid, "paid", "orders")
	})
}

func TestConflictOfAMemberHaltsOnce(t *testing.T) {
	tier.From(t, tier.CI)
	withWitnesses(t, func(t *testing.T, x *witnessCluster) {
		x.stopAll()
		x.startAll()
		resume := x.stallCommits("orders")
		x.mustCommit("owed", "orders")
		x.must(x.leader(nil).Coordinator.ReportConflict(x.ctx(), "n1", 40, 2))
		x.wantHalted(true, 1)
		if r := x.leader(nil).Machine.Recovery(); r.LostSince != r.Stopped {
			t.Errorf("the loss does not begin at the restart: %+v", r)
		}
		resume()
		x.wantHalted(true, 1)
		x.wantRows("orders", 0)
		x.must(x.leader(nil).Dismiss(x.ctx(), fsm.Operator{Who: "ann"}, txn.DismissFindings, false))
		x.wantHalted(false, 1)
		x.must(x.leader(nil).Coordinator.ReportConflict(x.ctx(), "n1", 40, 2))
		x.wantHalted(false, 1)
		x.wantRows("orders", 1)
	})
}

func TestRestoreAdoptsCommitsAndBlocksTheirKeys(t *testing.T) {
	tier.From(t, tier.CI)
	withWitnesses(t, func(t *testing.T, x *witnessCluster) {
		restore := x.backUp()
		whole := x.mustCommit("whole", "orders", "billing")
		resume := x.stallCommits("billing")
		half := x.mustCommit("half", "orders", "billing")
		kept, dropped := x.mustCommit("kept", "billing"), x.mustCommit("dropped", "billing")
		x.stopAll()
		resume()
		restore()
		x.awaitScan()
		x.mustCommit("new", "orders", "a")
		if r, err := x.inquire(half); err != nil || r.Decision() != txn.Commit {
			t.Errorf("the half-delivered commit: %+v, %v", r.Transaction, err)
		}
		c := x.leader(nil).Coordinator
		if list, _, _, err := c.Unresolved(x.ctx()); err != nil || len(list) != 2 || list[0].Transaction != nil {
			t.Fatalf("unresolved: %+v, %v", list, err)
		}
		x.wantKeyLost(dropped, "dropped", "billing")
		_, err := c.Arbitrate(x.ctx(), []txn.Command{txn.Arbitrate{ID: kept, Decision: txn.Commit}, txn.Arbitrate{ID: dropped, Decision: txn.Abort}}, false)
		x.must(err)
		x.mustCommit("dropped", "billing")

		x.must(x.leader(nil).AcceptKeys(x.ctx(), fsm.Operator{}))
		for key, run := range map[string]txn.TxID{"whole": whole, "half": half, "kept": kept} {
			x.wantKeyLost(run, key, "orders", "billing")
			if _, err := c.AbortKey(x.ctx(), txn.OwnerOf("client/shop"), key, "", coordinator.WaitDecision); !errors.Is(err, txn.ErrKeysLost) {
				t.Errorf("abort %s: %v", key, err)
			}
		}
		x.wantRows("billing", 4)
	})
}

func TestOperatorCannotOvertakeTheScan(t *testing.T) {
	tier.From(t, tier.CI)
	withWitnesses(t, func(t *testing.T, x *witnessCluster) {
		restore := x.backUp()
		paid := x.mustCommit("paid", "orders")
		x.stopAll()
		x.setTable("orders", markerTable{delay: 4 * time.Second})
		restore()
		x.must(x.leader(nil).AcceptKeys(x.ctx(), fsm.Operator{}))
		var busy *coordinator.BusyError
		if _, err := x.order("paid", "orders"); !errors.As(err, &busy) {
			t.Errorf("a retry during the scan: %v", err)
		}
		x.wantDecided(paid, txn.Abort, txn.Commit)
		x.awaitScan()
		x.wantKeyLost(paid, "paid", "orders")
		x.mustCommit("new", "a")
	})
}

func TestKeysThatLeaveNoRowStayLost(t *testing.T) {
	tier.From(t, tier.CI)
	withWitnesses(t, func(t *testing.T, x *witnessCluster) {
		x.Fakes["orders"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Vote: participants.Vote{Kind: txn.VoteReadOnly}, Stay: true})
		restore := x.backUp()
		x.stopAll()
		restore()
		x.awaitScan()
		x.wantKeyLost(noRun, "service", "a")
		x.wantKeyLost(noRun, "read", "orders", "b")

		c := x.leader(nil).Coordinator
		for name, want := range map[string]error{"a": txn.ErrKeysLost, "billing": nil} {
			for _, early := range []bool{false, true} {
				r, err := c.Open(x.ctx(), coordinator.Opening{Key: fmt.Sprint(name, early), Secret: "0123456789abcdef"})
				x.must(err)
				if id, b := r.Transaction.ID, txn.NewBranch(name, nil); early {
					_, err = c.EnlistPrepared(x.ctx(), id, b)
				} else {
					_, err = c.Seal(x.ctx(), txn.Prepare{ID: id, Branches: []txn.Branch{b}}, coordinator.WaitDelivery)
				}
				if !errors.Is(err, want) {
					t.Errorf("a block at %s (early: %t): got %v, want %v", name, early, err, want)
				}
				if _, err := c.Abort(x.ctx(), r.Transaction.ID, "", coordinator.WaitDelivery); want != nil && !errors.Is(err, want) {
					t.Errorf("its abort: got %v, want %v", err, want)
				}
			}
		}
		for _, call := range x.fakes["a"].Calls() {
			if call.Op == participanttest.Prepare {
				t.Errorf("the service received %s", call)
			}
		}
		x.must(x.leader(nil).AcceptKeys(x.ctx(), fsm.Operator{}))
		x.mustCommit("service", "a")
		x.mustCommit("read", "orders", "b")
	})
}

func TestKeysWaitForEveryDatabase(t *testing.T) {
	tier.From(t, tier.CI)
	withWitnesses(t, func(t *testing.T, x *witnessCluster) {
		restore := x.backUp()
		x.register("later")
		billed, later := x.mustCommit("billed", "billing"), x.mustCommit("later", "later")
		x.stopAll()
		x.setTable("billing", hangs)
		restore()
		time.Sleep(time.Minute)
		x.wantKeyLost(noRun, "billed", "orders")
		if pending, _ := x.leader(nil).Coordinator.PendingScans(); len(pending) != 1 || pending["billing"] == "" {
			t.Errorf("pending: %v", pending)
		}
		x.setTable("billing", markerTable{})
		x.awaitScan()
		x.wantKeyLost(billed, "billed", "orders")

		x.setTable("later", markerTable{delay: 2 * time.Second})
		x.register("later")
		if _, err := x.order("later", "orders", "later"); !errors.As(err, new(*coordinator.BusyError)) {
			t.Errorf("a retry during a long scan: %v", err)
		}
		x.mustCommit("new", "orders")
		x.submit(coordinator.Submission{ID: newID(), Branches: []txn.Branch{txn.NewBranch("later", nil)}})
		for _, call := range x.Fakes["later"].Calls() {
			if call.Op == participanttest.Prepare && call.Branch.TxID != later && call.Branch.Horizon != 0 {
				t.Error("the horizon advanced before the scan")
			}
		}
		x.awaitScan()
		x.wantKeyLost(later, "later", "later")
		x.mustCommit("newer", "later")
	})
}

func TestKeysStayLostIfRowsWereDeleted(t *testing.T) {
	tier.From(t, tier.CI)
	withWitnesses(t, func(_ *testing.T, x *witnessCluster) {
		restore := x.backUp()
		deleted := x.mustCommit("deleted", "orders")
		x.setTable("orders", markerTable{retained: deleted.Time() + 1})
		for range 2 { // A second restore must not move the start of the loss past the deleted row.
			x.stopAll()
			time.Sleep(time.Hour)
			restore()
			x.awaitScan()
			x.wantKeyLost(noRun, "deleted", "orders")
			restore = x.backUp()
		}
	})
}

func TestOnlyAnUninterruptedFollowerTrustsTheLog(t *testing.T) {
	for name, c := range map[string]struct {
		terms []uint64 // one for each step; 0 is no leader
		step  time.Duration
		want  bool
	}{
		"election":        {[]uint64{7, 7, 0, 8}, time.Second, true},
		"transfer":        {[]uint64{7, 8}, time.Second, true},
		"restart":         {[]uint64{0, 8}, time.Second, false},
		"long outage":     {[]uint64{7, 0, 0, 0, 8}, 2 * time.Second, false},
		"paused process":  {[]uint64{7, 8}, time.Minute, false},
		"late message":    {[]uint64{7, 0, 0, 0, 7, 8}, 2 * time.Second, false},
		"other successor": {[]uint64{7, 8, 9}, time.Second, false},
	} {
		var w leaderWatch
		now := time.Now()
		for _, term := range c.terms {
			now = now.Add(c.step)
			w.observe(now, term)
		}
		if got := w.followed(now, 7, 0); got != c.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}
