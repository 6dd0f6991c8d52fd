package node

// These tests cover the databases that a leader cannot read after a full restart, and copies of a cluster (R19).

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

var shop = txn.OwnerOf("client/shop")

func (x *witnessCluster) wantUnknown(what string, _ coordinator.Result, err error) {
	x.t.Helper()
	if !errors.Is(err, coordinator.ErrOutcomeUnknown) {
		x.t.Errorf("%s: got %v, want an unknown outcome", what, err)
	}
}

func (x *witnessCluster) wantUnread(want ...string) {
	x.t.Helper()
	var got []string
	for _, d := range x.leader(nil).Coordinator.UnreadDatabases() {
		got = append(got, d.Participant)
	}
	if strings.Join(got, ",") != strings.Join(want, ",") {
		x.t.Errorf("unread: %q, want %q", got, want)
	}
}

func (x *witnessCluster) stage(name string, id txn.TxID) {
	x.Fakes[name].Stage(participants.Branch{Cluster: x.leader(nil).Machine.ClusterID(), TxID: id, Number: 1})
}

func (x *witnessCluster) wantHeld(name string, want int) {
	x.t.Helper()
	if time.Sleep(2 * time.Minute); x.Fakes[name].Held() != want {
		x.t.Errorf("%s has %d prepared branches, want %d", name, x.Fakes[name].Held(), want)
	}
}

func TestLostCommitStaysUnknownWhileItsWitnessIsUnread(t *testing.T) {
	for name, paused := range map[string]bool{"unreachable": false, "paused": true} {
		t.Run(name, func(t *testing.T) {
			withWitnesses(t, func(t *testing.T, x *witnessCluster) {
				pause := func(on bool) {
					if paused {
						_, err := x.leader(nil).propose(x.ctx(), fsm.SetPause{Participant: "orders", Paused: on})
						x.must(err)
					}
				}
				pause(true)
				rollBack := x.copyVolumes()
				pause(false)
				resume := x.stallCommits("billing")
				lost := x.mustCommit("lost", "orders", "billing")
				x.stopAll()
				if resume(); !paused {
					x.setTable("orders", hangs)
				}
				rollBack()
				for _, key := range []string{"first leader", "second leader"} {
					x.wantHeld("billing", 1)
					c := x.leader(nil).Coordinator
					r, err := c.Inquire(x.ctx(), lost)
					x.wantUnknown("inquire", r, err)
					r, err = c.Abort(x.ctx(), lost, "", coordinator.WaitDecision)
					x.wantUnknown("abort", r, err)
					r, err = c.Commit(x.ctx(), lost, nil, coordinator.WaitDecision)
					x.wantUnknown("commit", r, err)
					r, err = c.InquireKey(x.ctx(), shop, "lost")
					x.wantUnknown("inquire by key", r, err)
					r, err = c.AbortKey(x.ctx(), shop, "lost", "", coordinator.WaitDecision)
					x.wantUnknown("abort by key", r, err)
					r, err = c.Submit(x.ctx(), coordinator.Submission{ID: lost, Branches: []txn.Branch{txn.NewBranch("orders", nil)}})
					x.wantUnknown("submit", r, err)
					x.wantBusy("lost", "orders", "billing")
					x.wantBusy("lost", "billing")
					x.mustCommit(key, "billing", "a")
					x.wantUnread("orders")
					x.lead(x.follower())
				}
				pause(false)
				x.setTable("orders", markerTable{})
				x.wantHalted(true, 1)
				x.wantRows("orders", 1)
			})
		})
	}
}

func TestWaitForAnUnreadDatabaseEnds(t *testing.T) {
	tier.From(t, tier.CI)
	for name, end := range map[string]func(x *witnessCluster){
		"it returns": func(x *witnessCluster) { x.setTable("orders", markerTable{}) },
		"it is dismissed": func(x *witnessCluster) {
			x.must(x.leader(nil).Dismiss(x.ctx(), fsm.Operator{Who: "ann"}, txn.DismissUnread, false))
		},
	} {
		t.Run(name, func(t *testing.T) {
			withWitnesses(t, func(t *testing.T, x *witnessCluster) {
				orphan, open := newID(), x.openBlock("open")
				x.stage("billing", orphan)
				x.stopAll()
				x.setTable("orders", hangs)
				x.startAll()
				x.wantHeld("billing", 1)
				decision := func() txn.Decision {
					tx, _ := x.leader(nil).Machine.Transaction(open)
					return tx.Decision()
				}
				if decision() != txn.Undecided {
					t.Error("a block from before the restart has timed out")
				}
				if _, err := x.leader(nil).Coordinator.Abort(x.ctx(), x.openBlock("new"), "", coordinator.WaitDecision); err != nil {
					t.Errorf("the abort of a new block: %v", err)
				}
				if err := x.leader(nil).DeleteParticipant(x.ctx(), fsm.Operator{}, "orders"); !errors.Is(err, coordinator.ErrUnverified) {
					t.Errorf("deleting the unread database: %v", err)
				}
				end(x)
				x.wantHeld("billing", 0)
				x.wantUnread()
				if r, err := x.inquire(orphan); err != nil || r.Decision() != txn.Abort || decision() != txn.Abort {
					t.Errorf("got %+v, %v and %s; want two aborts", r.Transaction, err, decision())
				}
				x.must(x.leader(nil).DeleteParticipant(x.ctx(), fsm.Operator{}, "orders"))
			})
		})
	}
}

func TestDismissedDatabaseIsStillCheckedAndDoubtedAfterTheNextRestart(t *testing.T) {
	tier.From(t, tier.CI)
	withWitnesses(t, func(_ *testing.T, x *witnessCluster) {
		rollBack := x.copyVolumes()
		x.mustCommit("lost", "orders")
		x.stopAll()
		x.setTable("orders", hangs)
		rollBack()
		for range 2 {
			x.wantHalted(false, 0)
			x.wantUnread("orders")
			x.must(x.leader(nil).Dismiss(x.ctx(), fsm.Operator{Who: "ann"}, txn.DismissUnread, false))
			x.wantUnread()
			x.stopAll()
			x.startAll()
		}
		x.setTable("orders", markerTable{})
		x.wantHalted(true, 1)
	})
}

// restart makes the cluster look like a copy that was started from its volumes, and waits for its checks.
func (x *witnessCluster) restart() {
	x.stopAll()
	x.startAll()
	x.wantHalted(false, 0)
}

func TestIdleCopyLeavesNewBranchesAloneAndHaltsAtTheFirstCommit(t *testing.T) {
	tier.From(t, tier.CI)
	withWitnesses(t, func(t *testing.T, x *witnessCluster) {
		x.restart()
		x.stage("billing", newID())
		x.wantHeld("billing", 1)
		x.lead(x.follower())
		x.wantHeld("billing", 1)
		x.setTable("orders", markerTable{stray: newID()})
		x.wantHalted(true, 1)
		if err := x.leader(nil).Dismiss(x.ctx(), fsm.Operator{}, txn.DismissFindings, false); !errors.Is(err, coordinator.ErrUnsafeDismissal) {
			t.Errorf("a dismissal beside the other copy: %v", err)
		}
		x.wantHeld("billing", 1)
		x.must(x.leader(nil).Dismiss(x.ctx(), fsm.Operator{}, txn.DismissFindings, true))
		x.mustCommit("new", "orders", "billing")
		x.wantHeld("billing", 0)
	})
}

func TestIdleCopyFinishesOldBranchesWithoutLockingOutTheOriginal(t *testing.T) {
	tier.From(t, tier.CI)
	withWitnesses(t, func(t *testing.T, x *witnessCluster) {
		resume := x.stallCommits("orders")
		x.mustCommit("owed", "orders")
		x.stage("billing", newID())
		x.stopAll()
		resume()
		x.startAll()
		x.wantHeld("billing", 0)
		x.wantRows("orders", 1)
		for name, fake := range x.Fakes {
			for _, call := range fake.Calls() {
				if call.Branch.Epoch == x.leader(nil).Machine.Cluster().Epoch && !call.Branch.KeepFence {
					t.Errorf("%s received %s", name, call)
				}
			}
		}
	})
}

func TestFirstRequestDoesNotLockOutACopyThatHasJustCommitted(t *testing.T) {
	tier.From(t, tier.CI)
	withWitnesses(t, func(t *testing.T, x *witnessCluster) {
		x.restart()
		x.mustCommit("own", "billing")
		x.setTable("orders", markerTable{stray: newID()})
		if r, err := x.order("new", "orders"); err == nil && r.Decision() == txn.Commit {
			t.Error("the request has committed")
		}
		x.stage("billing", newID())
		for _, key := range []string{"first leader", "second leader"} {
			x.wantHeld("billing", 1)
			x.wantBusy(key, "orders")
			x.mustCommit(key, "billing")
			x.wantUnread("orders")
			x.lead(x.follower())
		}
		x.wantHalted(false, 1)
		for _, call := range x.Fakes["orders"].Calls() {
			if call.Branch.Epoch != 0 {
				t.Errorf("orders received %s", call)
			}
		}
	})
}

func TestStrayRowBesideOwnCommitsStopsNoWork(t *testing.T) {
	tier.From(t, tier.CI)
	withWitnesses(t, func(_ *testing.T, x *witnessCluster) {
		x.restart()
		x.mustCommit("own", "orders")
		stray := newID()
		x.setTable("orders", markerTable{stray: stray})
		x.wantHalted(false, 1)
		x.wantUnread()
		x.mustCommit("new", "orders")
		r, err := x.leader(nil).Coordinator.Inquire(x.ctx(), stray)
		x.wantUnknown("the stray row", r, err)
		x.must(x.leader(nil).Dismiss(x.ctx(), fsm.Operator{}, txn.DismissFindings, false))
		_, err = x.inquire(stray)
		x.must(err)
	})
}

func TestHaltIsNotDismissedIfADatabaseWouldRejectTheLeader(t *testing.T) {
	tier.From(t, tier.CI)
	withWitnesses(t, func(t *testing.T, x *witnessCluster) {
		rollBack := x.copyVolumes()
		x.mustCommit("lost", "orders")
		x.stopAll()
		x.setTable("billing", markerTable{epoch: 1000})
		rollBack()
		x.wantHalted(true, 1)
		err := x.leader(nil).Dismiss(x.ctx(), fsm.Operator{}, txn.DismissFindings, false)
		if !errors.Is(err, coordinator.ErrUnsafeDismissal) || !strings.Contains(err.Error(), "decree cluster recover") {
			t.Errorf("got %v", err)
		}
		x.wantHalted(true, 1)
	})
}
