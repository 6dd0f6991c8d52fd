package node

// These tests cover the branches that are found after a restore (R19).

import (
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cluster/clustertest"
	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

var alwaysFails = participanttest.Answer{Err: io.EOF, Fate: participanttest.Dropped, Stay: true}

func runWithWitnesses(t *testing.T, name string, test func(x *witnessCluster)) {
	t.Run(name, func(t *testing.T) { withWitnesses(t, func(_ *testing.T, x *witnessCluster) { test(x) }) })
}

// wantBranches checks a transaction's state and its branches' participants and receipts, once all scans have had time to run.
func (x *witnessCluster) wantBranches(id txn.TxID, want string) {
	x.t.Helper()
	time.Sleep(time.Minute)
	got := "unknown"
	if tx, known := x.leader(nil).Machine.Transaction(id); known {
		got = tx.State.String()
		for _, b := range tx.Branches {
			got += fmt.Sprintf(" %s:%s", b.Participant, b.Receipt)
		}
	}
	if got != want {
		x.t.Fatalf("the transaction is %q, want %q", got, want)
	}
}

func (x *witnessCluster) wantUnasked(want int) {
	x.t.Helper()
	time.Sleep(time.Minute)
	if got := x.leader(nil).Coordinator.UnaskedServices(); len(got) != want || want > 0 && got["a"] == "" {
		x.t.Fatalf("the unasked services are %q, want %d", got, want)
	}
}

// loseCommitAtService loses a commit that has reached both databases but not the service "a", which cannot list its branches.
func (x *witnessCluster) loseCommitAtService() (lost txn.TxID, restore func()) {
	restore = x.backUp()
	x.fakes["a"].Mute(true)
	x.fakes["a"].Script(participanttest.Commit, participanttest.AnyTx, alwaysFails)
	lost = x.mustCommit("lost", "orders", "a", "billing")
	x.stopAll()
	return lost, restore
}

func TestAdoptedBranchIsAnOrdinaryDelivery(t *testing.T) {
	tier.From(t, tier.CI)
	withWitnesses(t, func(t *testing.T, x *witnessCluster) {
		lost, restore := x.loseCommitAtService()
		restore()
		x.wantBranches(lost, "Committing orders:done a:none billing:done")
		if got := x.leader(nil).Coordinator.Deliveries(lost); len(got) != 3 || got[1].LastError == "" {
			t.Errorf("the deliveries are %+v", got)
		}
		x.stopAll()
		x.fakes["a"].Unscript(participanttest.Commit, participanttest.AnyTx)
		x.fakes["a"].Script(participanttest.Recover, participanttest.AnyTx, alwaysFails)
		x.start(x.net.IDs()[0])
		x.wantBranches(lost, "Committed orders:done a:done billing:done")
		x.wantUnasked(0) // The next leader knows that the service has answered.
	})
}

func TestRecoveredCommitIsNotReplayedWithoutItsResults(t *testing.T) {
	tier.From(t, tier.CI)
	withWitnesses(t, func(t *testing.T, x *witnessCluster) {
		before, slow := x.mustCommit("before", "orders"), participanttest.Answer{Vote: participants.Yes(), Delay: time.Second}
		x.Fakes["billing"].Script(participanttest.Prepare, participanttest.AnyTx, slow)
		x.fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, slow)
		var adopted, decided txn.TxID
		var orders sync.WaitGroup
		orders.Go(func() { adopted = x.mustCommit("adopted", "billing") })
		orders.Go(func() { decided = x.mustCommit("decided", "a") })
		time.Sleep(500 * time.Millisecond)
		restore := x.backUp() // It has both keys, but neither decision.
		orders.Wait()
		x.stopAll()
		restore()
		x.awaitScan()
		_, err := x.leader(nil).Coordinator.Arbitrate(x.ctx(), []txn.Command{txn.Arbitrate{ID: decided, Decision: txn.Commit}}, false)
		x.must(err)
		x.wantKeyLost(adopted, "adopted", "billing")
		x.wantKeyLost(decided, "decided", "a")
		if again := x.mustCommit("before", "orders"); again != before {
			t.Errorf("a commit that the backup has is answered by %s, want %s", again, before)
		}
	})
}

func TestServiceThatCannotBeAskedIsReportedUntilItAnswersOrIsDismissed(t *testing.T) {
	tier.From(t, tier.CI)
	for _, dismiss := range []bool{false, true} {
		runWithWitnesses(t, fmt.Sprint("dismiss=", dismiss), func(x *witnessCluster) {
			lost, restore := x.loseCommitAtService()
			x.fakes["a"].Unscript(participanttest.Commit, participanttest.AnyTx)
			x.fakes["a"].Script(participanttest.Recover, participanttest.AnyTx, alwaysFails)
			restore()
			x.wantUnasked(1)
			x.wantBranches(lost, "Committed orders:done :none billing:done")
			if dismiss {
				x.must(x.leader(nil).Dismiss(x.ctx(), fsm.Operator{Who: "ann"}, txn.DismissServices, false))
			} else {
				x.fakes["a"].Unscript(participanttest.Recover, participanttest.AnyTx)
				x.wantBranches(lost, "Committed orders:done a:done billing:done")
			}
			x.wantUnasked(0)
		})
	}
}

func TestServiceIsAskedAboutCommitsBeyondTheFirstPage(t *testing.T) {
	tier.From(t, tier.CI)
	withWitnesses(t, func(t *testing.T, x *witnessCluster) {
		restore := x.backUp()
		x.stopAll()
		x.fakes["a"].Mute(true)
		restore()
		n := x.leader(nil)
		idOf := func(i int) txn.TxID {
			return txn.KeyedID(shop, "old", n.Machine.Cluster().Restored.Until.Add(-time.Duration(i)*time.Millisecond))
		}
		const commits = 2500
		x.fakes["a"].Stage(participants.Branch{Cluster: n.Machine.ClusterID(), TxID: idOf(commits - 1), Number: 2})
		var adoptions sync.WaitGroup
		for i := range commits {
			adoptions.Go(func() {
				if _, err := n.propose(x.ctx(), txn.Adopt{ID: idOf(i)}); err != nil {
					t.Error(err)
				}
			})
		}
		adoptions.Wait()
		x.wantBranches(idOf(commits-1), "Committed :none a:done")
		x.wantUnasked(0)
	})
}

func TestRowThatIsReadAfterAForcedAbortIsDamageAndBlocksItsKey(t *testing.T) {
	tier.From(t, tier.CI)
	withWitnesses(t, func(t *testing.T, x *witnessCluster) {
		restore, resume := x.backUp(), x.stallCommits("billing")
		half := x.mustCommit("half", "orders", "billing")
		x.stopAll()
		resume()
		x.setTable("orders", hangs)
		restore()
		x.wantBranches(half, "Active :none billing:none")
		_, err := x.leader(nil).Coordinator.Arbitrate(x.ctx(), []txn.Command{txn.Arbitrate{ID: half, Decision: txn.Abort}}, true)
		x.must(err)
		x.setTable("orders", markerTable{})
		x.wantBranches(half, "Aborted orders:heuristic-commit billing:done")
		x.must(x.leader(nil).AcceptKeys(x.ctx(), fsm.Operator{}))
		x.wantKeyLost(half, "half", "orders", "billing")
		_, err = x.leader(nil).Coordinator.InquireKey(x.ctx(), shop, "half")
		if named, _ := errors.AsType[txn.ForgottenRunError](err); named.ID != half || !named.Damaged {
			t.Errorf("the inquiry returned %v", err)
		}
		x.mustCommit("other", "orders")
	})
}

func TestAbortAfterTheScanDoesNotOverruleALateCommit(t *testing.T) {
	tier.From(t, tier.CI)
	withWitnesses(t, func(t *testing.T, x *witnessCluster) {
		restore, resumeOrders, resumeBilling := x.backUp(), x.stallCommits("orders"), x.stallCommits("billing")
		late := x.mustCommit("late", "orders", "billing")
		x.stopAll()
		resumeOrders()
		resumeBilling()
		restore()
		x.awaitScan()
		x.setTable("orders", hangs)
		_, err := x.leader(nil).Coordinator.Arbitrate(x.ctx(), []txn.Command{txn.Arbitrate{ID: late, Decision: txn.Abort}}, false)
		if !errors.Is(err, txn.ErrLost) {
			t.Errorf("got %v; want a refusal while orders cannot be read", err)
		}
		x.setTable("orders", markerTable{stray: late})
		x.wantDecided(late, txn.Abort, txn.Commit)
	})
}

func TestBranchIsNoLongerLeftToAnOperatorOnceItsCommitIsAdopted(t *testing.T) {
	tier.From(t, tier.CI)
	withWitnesses(t, func(t *testing.T, x *witnessCluster) {
		restore, resume := x.backUp(), x.stallCommits("billing")
		x.mustCommit("half", "orders", "billing")
		x.stopAll()
		resume()
		x.setTable("orders", hangs)
		restore()
		isLeft := func() bool {
			return slices.ContainsFunc(x.leader(nil).Coordinator.Loads(), func(l coordinator.Load) bool { return l.LeftPrepared > 0 })
		}
		poll.Until(t, "the orphan scan", isLeft)
		x.setTable("orders", markerTable{})
		if x.awaitScan(); isLeft() {
			t.Error("status would still ask an operator to end the branch")
		}
	})
}

func TestDecisionAboutConflictingRowsIsDamage(t *testing.T) {
	tier.From(t, tier.CI)
	for decision, want := range map[txn.Decision]string{
		txn.Abort:  "Aborted orders:heuristic-commit billing:done",
		txn.Commit: "Committed orders:done billing:heuristic-abort",
	} {
		runWithWitnesses(t, decision.String(), func(x *witnessCluster) {
			clusterID, restore, resume := x.leader(nil).Machine.ClusterID(), x.backUp(), x.stallCommits("billing")
			split := x.mustCommit("split", "orders", "billing")
			x.stopAll()
			resume()
			x.Fakes["billing"].Lose(participants.Branch{Cluster: clusterID, TxID: split, Number: 2})
			x.setTable("billing", markerTable{stray: split, strayNumber: 2, strayStatus: participants.StatusAborted})
			restore()
			x.wantBranches(split, "Active orders:none billing:none")
			x.wantDecided(split, decision, decision)
			x.wantBranches(split, want)
			x.wantKeyLost(split, "split", "orders", "billing")
		})
	}
}

// recoverFrom does what decree cluster recover does with a stopped node, and starts it.
func (x *witnessCluster) recoverFrom(id string) {
	dir, now := filepath.Join(x.dir, id), time.Now()
	s, _, err := cluster.OpenSurvivor(dir, hclog.NewNullLogger())
	x.must(err)
	m, r := &Proven{Machine: fsm.New(fsm.Options{})}, txn.Restored{Epoch: uint64(now.UnixMilli()), Until: txn.Time(now.UnixNano())}
	x.must(m.OpenHistory(fsm.HistoryOptions{Dir: filepath.Join(dir, cluster.HistoryDir), Frozen: true}))
	x.must(s.Replay(m, nil))
	m.Doubt(m.Index())
	x.must(m.Reopen(r))
	m.DismissOldCluster()
	_, err = s.Recover(func(historyDir string, write func(cluster.SingleNode) error) error {
		single := cluster.SingleNode{ID: id, RaftAddress: clustertest.Address(id), Term: r.Epoch, Index: s.Last, State: m.Machine}
		return errors.Join(m.ForkHistory(historyDir), write(single), m.CloseHistory())
	})
	x.must(errors.Join(err, s.Close()))
	x.start(id)
}

func TestRequestsThatAHaltInterruptsNeedNoOperator(t *testing.T) {
	tier.From(t, tier.CI)
	withWitnesses(t, func(t *testing.T, x *witnessCluster) {
		x.fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Delay: time.Hour, Stay: true})
		now := x.leader(nil).Machine.Cluster().Now
		plain := func(name string) txn.TxID { return txn.KeyedID(txn.Owner{}, name, now) }
		x.Fakes["orders"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Delay: time.Hour, Fate: participanttest.Dropped, Stay: true})
		for _, s := range []coordinator.Submission{
			{Key: "keyed", Owner: shop, Branches: []txn.Branch{txn.NewBranch("billing", []byte("keyed")), txn.NewBranch("a", []byte("keyed"))}},
			{ID: plain("at a database"), Branches: []txn.Branch{txn.NewBranch("orders", nil)}},
			{ID: plain("at a service"), Branches: []txn.Branch{txn.NewBranch("a", nil)}},
		} {
			go func() { _, _ = x.leader(nil).Coordinator.Submit(x.ctx(), s) }()
		}
		time.Sleep(500 * time.Millisecond)
		x.must(x.leader(nil).Coordinator.ReportConflict(x.ctx(), "n9", 5, 2))
		last := x.leader(nil).cfg.Cluster.ID
		x.stopAll()
		x.fakes["a"].Unscript(participanttest.Prepare, participanttest.AnyTx)
		x.Fakes["orders"].Unscript(participanttest.Prepare, participanttest.AnyTx)
		x.recoverFrom(last)
		x.wantBranches(plain("at a database"), "Aborted orders:done")
		x.wantBranches(plain("at a service"), "Preparing a:none") // A lost run with this txid may have committed there.
		x.mustCommit("keyed", "billing", "a")
		x.wantRows("billing", 1)
	})
}
