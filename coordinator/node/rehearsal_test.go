package node

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/coordinator/internal/recovery"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// These tests cover a restore without --down-for, after which the old cluster may still be running.

// wantFenced checks which participants would reject the old cluster, once all scans have had time to run.
func (x *witnessCluster) wantFenced(want ...string) {
	x.t.Helper()
	time.Sleep(time.Minute)
	restored, all := x.leader(nil).Machine.Cluster().Restored, maps.Clone(x.Fakes)
	maps.Copy(all, x.fakes)
	x.tablesMu.Lock()
	defer x.tablesMu.Unlock()
	for name, fake := range all {
		fenced := x.tables[name].fenced || slices.ContainsFunc(fake.Calls(), func(c participanttest.Call) bool {
			return c.Branch.Epoch >= restored.Epoch && (!c.Branch.KeepFence || x.Fakes[name] == nil)
		})
		if fenced != slices.Contains(want, name) {
			x.t.Fatalf("%s is fenced: %t; want only %q", name, fenced, want)
		}
	}
}

// rehearse restores a new backup, and waits for the first pass.
func (x *witnessCluster) rehearse() {
	x.rehearses = true
	restore := x.backUp()
	x.stopAll()
	restore()
	x.awaitScan()
}

// rehearseHalfDelivered is like rehearse, but loses a commit that has reached orders, and neither billing nor the service "a".
func (x *witnessCluster) rehearseHalfDelivered() txn.TxID {
	x.rehearses = true
	restore, resume := x.backUp(), x.stallCommits("billing")
	x.fakes["a"].Script(participanttest.Commit, participanttest.AnyTx, participanttest.Answer{Err: io.EOF, Fate: participanttest.Dropped, Stay: true})
	half := x.mustCommit("half", "orders", "billing", "a")
	x.stopAll()
	resume()
	x.fakes["a"].Unscript(participanttest.Commit, participanttest.AnyTx)
	restore()
	x.awaitScan()
	return half
}

func TestRehearsalFencesOnlyWhatItUses(t *testing.T) {
	tier.From(t, tier.CI)
	withWitnesses(t, func(t *testing.T, x *witnessCluster) {
		half := x.rehearseHalfDelivered()
		x.wantKeyLost(half, "half", "orders", "billing", "a")
		x.wantFenced()
		x.wantRows("billing", 1)

		x.register("later")
		x.mustCommit("new", "later")
		x.wantFenced("later")

		c := x.leader(nil).Coordinator
		if list, _, _, err := c.Unresolved(x.ctx()); err != nil || len(list) != 1 || list[0].ID != half {
			t.Errorf("unresolved: %+v, %v; want the branch at the service", list, err)
		}
		_, err := c.Arbitrate(x.ctx(), []txn.Command{txn.Arbitrate{ID: half, Decision: txn.Commit}}, false)
		if err != nil || x.fakes["a"].Held() != 0 {
			t.Errorf("the decision did not finish the branch: %v", err)
		}
	})
}

func TestUsingAServiceFinishesItsAdoptedBranches(t *testing.T) {
	tier.From(t, tier.CI)
	withWitnesses(t, func(t *testing.T, x *witnessCluster) {
		x.rehearseHalfDelivered()
		x.wantFenced()
		x.submit(coordinator.Submission{ID: newID(), Branches: []txn.Branch{txn.NewBranch("a", nil)}})
		if time.Sleep(2 * time.Second); x.fakes["a"].Held() != 0 {
			t.Error("the branch is still prepared")
		}
	})
}

func TestMovedDatabaseIsComparedWithTheOthers(t *testing.T) {
	tier.From(t, tier.CI)
	withWitnesses(t, func(t *testing.T, x *witnessCluster) {
		id := newID()
		x.setTable("billing", markerTable{stray: id, strayStatus: participants.StatusAborted})
		x.rehearse()
		x.setTable("orders", markerTable{stray: id})
		_, err := x.leader(nil).put(x.ctx(), fsm.Operator{}, participants.Registration{Name: "orders", Driver: "probed", Identity: "moved"}, "")
		x.must(err)
		x.awaitScan()
		if tx, known := x.leader(nil).Machine.Transaction(id); !known || !tx.Placeholder() {
			t.Errorf("got %+v, want a held transaction", tx)
		}
	})
}

func TestFirstBlockAtADatabaseWaitsForItsFence(t *testing.T) {
	tier.From(t, tier.CI)
	withWitnesses(t, func(t *testing.T, x *witnessCluster) {
		x.rehearse()
		c := x.leader(nil).Coordinator
		r, err := c.Open(x.ctx(), coordinator.Opening{Key: "block", Secret: "0123456789abcdef"})
		x.must(err)
		_, err = c.EnlistPrepared(x.ctx(), r.Transaction.ID, txn.NewBranch("orders", nil))
		x.must(err)
		r, err = c.Seal(x.ctx(), txn.Prepare{ID: r.Transaction.ID, Branches: []txn.Branch{txn.NewBranch("billing", nil)}}, coordinator.WaitDelivery)
		if err != nil || r.Decision() != txn.Commit {
			t.Errorf("got %+v, %v", r.Transaction, err)
		}
	})
}

func TestNextLeaderKeepsTheResultsOfARehearsal(t *testing.T) {
	tier.From(t, tier.CI)
	withWitnesses(t, func(t *testing.T, x *witnessCluster) {
		x.rehearse()
		x.must(x.leader(nil).AcceptKeys(x.ctx(), fsm.Operator{}))
		x.setTable("billing", markerTable{delay: 2 * time.Second})
		for _, name := range []string{"a", "b"} {
			x.stopAll()
			x.start(x.net.IDs()[0])
			x.mustCommit(name, name)
			if x.awaitScan(); name == "a" {
				x.mustCommit("new", "orders")
			}
			x.wantFenced("orders", "a", name)
		}
		if _, finished := x.leader(nil).Machine.Recovery().Scan.Table("orders"); !finished {
			t.Error("orders must be scanned again")
		}
	})
}

func TestAcceptedKeysRunAtTheFirstAttempt(t *testing.T) {
	tier.From(t, tier.CI)
	withWitnesses(t, func(t *testing.T, x *witnessCluster) {
		x.rehearse()
		x.must(x.leader(nil).AcceptKeys(x.ctx(), fsm.Operator{}))
		x.mustCommit("new", "orders")
		x.wantFenced("orders")
		x.setTable("later", markerTable{delay: 100 * time.Millisecond})
		x.register("later")
		_, err := x.leader(nil).Coordinator.Open(x.ctx(), coordinator.Opening{Key: "block", Secret: "0123456789abcdef", External: []string{"later"}})
		x.must(err)
		if _, finished := x.leader(nil).Machine.Recovery().Scan.Table("orders"); !finished {
			t.Error("the table is in use, but its horizon stays frozen")
		}
	})
}

func TestOperatorsAbortNeedsEveryDatabaseUnlessItIsForced(t *testing.T) {
	tier.From(t, tier.CI)
	withWitnesses(t, func(t *testing.T, x *witnessCluster) {
		now := newID().Time()
		id := func(key string) txn.TxID { return txn.KeyedID(txn.Owner{}, key, now) }
		x.rehearses = true
		restore := x.backUp()
		x.stopAll()
		x.setTable("billing", hangs)
		restore()
		x.setTable("orders", markerTable{stray: id("neighbour")})
		abort := func(key string, force bool) error {
			_, err := x.leader(nil).Coordinator.Arbitrate(x.ctx(), []txn.Command{txn.Arbitrate{ID: id(key), Decision: txn.Abort}}, force)
			return err
		}
		if err := abort("refused", false); !errors.Is(err, txn.ErrLost) || !strings.Contains(err.Error(), `"billing"`) {
			t.Errorf("got %v; want a refusal that names billing", err)
		}
		if m := x.leader(nil).Machine; !m.Recovery().Scan.Shared {
			t.Error("a refused abort has ended the rehearsal")
		}
		x.must(abort("forced", true))
		x.setTable("billing", markerTable{})
		x.wantDecided(id("refused"), txn.Abort, txn.Abort)

		x.awaitScan()
		x.setTable("billing", hangs)
		x.wantDecided(id("after the scan"), txn.Abort, txn.Abort)
	})
}

func TestOperatorsAbortReadsEveryRowOfItsMillisecond(t *testing.T) {
	tier.From(t, tier.CI)
	withWitnesses(t, func(_ *testing.T, x *witnessCluster) {
		var rows []participants.Marker
		for n, now := 0, newID().Time(); n < 2*recovery.PageRows; n++ {
			rows = append(rows, participants.Marker{TxID: txn.KeyedID(txn.Owner{}, fmt.Sprint(n), now), Number: 1, Status: participants.StatusAborted})
		}
		slices.SortFunc(rows, func(a, b participants.Marker) int { return slices.Compare(a.TxID[:], b.TxID[:]) })
		rows[0].Status = participants.StatusCommitted // It is read last.
		restore := x.backUp()
		x.stopAll()
		x.setTable("orders", hangs)
		restore()
		x.leader(nil)
		time.Sleep(time.Second)
		x.setTable("orders", markerTable{others: rows}) // The scan's read still hangs.
		x.wantDecided(rows[0].TxID, txn.Abort, txn.Commit)
	})
}

func TestKeyThatTheOldClusterCommitsLaterDoesNotRunAgain(t *testing.T) {
	tier.From(t, tier.CI)
	for name, after := range map[string]time.Duration{"lost txid": -time.Second, "txid after the restore": time.Second} {
		t.Run(name, func(t *testing.T) {
			withWitnesses(t, func(_ *testing.T, x *witnessCluster) {
				x.rehearse()
				run := txn.KeyedID(txn.OwnerOf("client/shop"), "late", x.leader(nil).Machine.Cluster().Restored.Until.Add(after))
				x.setTable("orders", markerTable{stray: run})
				if after > 0 {
					x.wantHalted(true, 1)
					run = noRun
				} else {
					x.wantHalted(false, 0)
				}
				x.wantKeyLost(run, "late", "orders")
			})
		})
	}
}

func TestOperatorEndsARehearsalWithoutOverrulingARow(t *testing.T) {
	tier.From(t, tier.CI)
	withWitnesses(t, func(t *testing.T, x *witnessCluster) {
		x.rehearses = true
		c, cluster, id := x.leader(nil).Coordinator, x.leader(nil).Machine.ClusterID(), newID()
		_, err := c.Open(x.ctx(), coordinator.Opening{ID: id})
		x.must(err)
		for _, name := range []string{"orders", "a"} {
			_, err = c.Enlist(x.ctx(), id, txn.NewBranch(name, nil))
			x.must(err)
		}
		restore := x.backUp()
		_, err = c.Commit(x.ctx(), id, nil, coordinator.WaitDelivery)
		x.must(err)
		x.stopAll()
		for _, name := range []string{"orders", "billing"} { // With these batches, no pass can finish a table.
			x.Fakes[name].Stage(participants.Branch{Cluster: cluster, TxID: txn.BatchID(id.Time(), 1), Number: 1})
		}
		restore()
		x.wantFenced()
		decided, err := x.leader(nil).Coordinator.Arbitrate(x.ctx(), []txn.Command{txn.Arbitrate{ID: id, Decision: txn.Abort}}, false)
		if err != nil || decided[0].Decision() != txn.Commit || x.leader(nil).Machine.Recovery().Scan.Shared {
			t.Errorf("got %+v, %v; want a commit and the end of the rehearsal", decided, err)
		}
		x.wantFenced("orders", "billing", "a")
	})
}

func TestFirstUseReadsOtherDatabasesOnlyForHeldTransactions(t *testing.T) {
	tier.From(t, tier.CI)
	for name, conflict := range map[string]bool{"none": false, "conflicting rows": true} {
		t.Run(name, func(t *testing.T) {
			withWitnesses(t, func(t *testing.T, x *witnessCluster) {
				x.rehearses = true
				restore := x.backUp()
				paid := x.mustCommit("paid", "orders")
				if x.stopAll(); conflict {
					x.setTable("billing", markerTable{stray: paid, strayStatus: participants.StatusAborted})
				}
				restore()
				if x.wantFenced(); !conflict {
					x.setTable("billing", hangs)
				}
				x.mustCommit("new", "orders")
				if tx, _ := x.leader(nil).Machine.Transaction(paid); tx.Placeholder() != conflict {
					t.Errorf("got %+v", tx)
				}
			})
		})
	}
}
