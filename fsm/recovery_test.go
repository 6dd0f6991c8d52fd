package fsm

import (
	"errors"
	"reflect"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

func TestHaltedStateNeitherDecidesNorExpires(t *testing.T) {
	j := newJournal(t)
	j.must(RaiseLevel{Level: Newest}, txn.ConfirmLog{})
	finished, undecided, stopped := idAt(j.now, 1), idAt(j.now, 2), j.now
	j.finish(finished, txn.Done)
	j.must(txn.Stage{ID: undecided, Branches: []txn.Branch{txn.NewBranch("bank", nil)}, Timeout: time.Second})
	j.now = j.now.Add(time.Hour)
	j.lead()
	j.must(txn.ReportFinding{Finding: txn.Finding{Participant: "bank", Newest: idAt(stopped, 3), LostSince: stopped}, Halt: true})
	for _, c := range []Command{
		txn.Presume{ID: idAt(j.now, 4)}, txn.Decide{ID: undecided, Decision: txn.Commit}, txn.Arbitrate{ID: undecided, Decision: txn.Abort},
		txn.CommitBatch{ID: txn.BatchID(j.now, 1), Participants: []string{"bank"}, Members: []txn.Member{{ID: undecided}}},
	} {
		if err := j.apply(c)[0].Err; !errors.Is(err, txn.HaltedError{}) {
			t.Errorf("%T: %v", c, err)
		}
	}
	j.now = j.now.Add(48 * time.Hour)
	j.expire(time.Hour)
	if _, known := j.m.Transaction(finished); !known || j.m.Cluster().Horizon > stopped {
		t.Error("the halted cluster has let a transaction expire")
	}
	if got := j.m.Recovery().WholeUntil(j.m.Cluster()); got != stopped {
		t.Errorf("the log is whole until %d, want %d", got, stopped)
	}
	if err := j.m.Reopen(txn.Restored{Epoch: 1000, Until: j.now}); err != nil || j.m.Cluster().Halted || j.m.Recovery().LostSince != stopped {
		t.Errorf("after a recovery: %v, %+v; want a loss since %d", err, j.m.Recovery(), stopped)
	}
}

func TestRecoverySurvivesASnapshot(t *testing.T) {
	j, _ := reopened(t)
	j.m.DismissOldCluster()
	j.must(RaiseLevel{Level: levelEvidence})
	shop, other := txn.OwnerOf("client/shop"), txn.OwnerOf("client/other")
	run := func(key string) txn.TxID { return txn.KeyedID(shop, key, j.now) }
	j.must(
		txn.Adopt{ID: run("adopted")}, txn.Adopt{ID: run("held"), Hold: true}, txn.Arbitrate{ID: run("decided"), Decision: txn.Commit},
		txn.Adopt{ID: run("aborted"), Hold: true}, txn.Arbitrate{ID: run("aborted"), Decision: txn.Abort}, txn.Adopt{ID: run("aborted")},
		txn.ConfirmLog{Unreachable: []string{"bank"}}, txn.RecordScan{Tables: []txn.Table{{Participant: "bank", Scope: 7, Complete: true}}, Complete: true},
		txn.ReportFinding{Finding: txn.Finding{Participant: "bank", Commits: 2, Newest: someID, LostSince: j.now}},
		txn.DismissFindings, txn.DismissBackups, txn.DismissServices,
		txn.Adopt{ID: run("adopted"), Found: []txn.FoundBranch{{Participant: "bank", Number: 3}}},
		txn.Arbitrate{ID: run("damaged"), Decision: txn.Abort},
		txn.Adopt{ID: run("damaged"), Found: []txn.FoundBranch{{Participant: "bank", Number: 2, Ended: txn.Commit}}},
		txn.RecordAsked{Asked: []txn.Asked{{Participant: "stock", Index: 9, Revision: 4}}},
		txn.RecordUnfinished{ID: run("adopted")}, txn.RecordUnfinished{ID: run("decided")},
	)
	if err := j.apply(txn.Adopt{ID: idAt(j.now.Add(time.Hour), 1), Hold: true})[0].Err; !errors.Is(err, txn.ErrNotLost) {
		t.Errorf("a txid from after the restore: %v", err)
	}
	j.must(txn.ReportFinding{Finding: txn.Finding{Node: "n2", Index: 5, Term: 2}, Halt: true})
	again := newMachine(t)
	if err := restore(again, persist(t, j.m)); err != nil {
		t.Fatal(err)
	}
	if !again.Cluster().Halted || !reflect.DeepEqual(again.Recovery(), j.m.Recovery()) {
		t.Errorf("got %+v, want %+v and a halt", again.Recovery(), j.m.Recovery())
	}
	for key, blocked := range map[string]bool{"adopted": true, "held": true, "decided": true, "damaged": true, "aborted": false, "new": false} {
		for owner, want := range map[txn.Owner]bool{shop: blocked, {}: blocked, other: false} {
			if got := again.ForgottenRun(owner, key); (got != nil) != want {
				t.Errorf("the key %s of %q: got %+v", key, owner, got)
			}
		}
	}
}

func TestScanDoesNotCoverABranchThatIsPreparedLast(t *testing.T) {
	scan := txn.Scan{Complete: true, Tables: []txn.Table{{Participant: "bank", Complete: true}}}
	for _, last := range []bool{false, true} {
		if scan.Covers([]txn.Branch{{Participant: "bank"}, {Participant: "cards", Last: last}}) == last {
			t.Errorf("wrong result with last = %t", last)
		}
	}
}

// Release 0.6.0 listed the commits that services had to be asked about, in its log and in its snapshots.
func TestUnfinishedCommitsOfAnOldReleaseKeepTheScanDue(t *testing.T) {
	j, _ := reopened(t)
	pb := j.m.state.recoveryProto()
	pb.Unfinished = [][]byte{someID[:]}
	fromSnapshot := newState()
	if err := fromSnapshot.restoreRecovery(pb); err != nil || j.m.Recovery().Scan.LastDecided != 0 {
		t.Fatalf("the scan begins as %+v, and the snapshot has the error %v", j.m.Recovery().Scan, err)
	}
	j.must(txn.RecordUnfinished{ID: someID})
	c := j.m.Cluster()
	for source, r := range map[string]txn.Recovery{
		"a snapshot": fromSnapshot.recovery, "the log": j.m.Recovery(), "a second restore": j.m.Recovery().Reopen(c, c.Restored),
	} {
		if r.Scan.LastDecided != 1 {
			t.Errorf("after %s, the scan is %+v", source, r.Scan)
		}
	}
}

func TestDamagedAbortBlocksItsKeyAfterTheRestoreHasExpired(t *testing.T) {
	j, _ := reopened(t)
	j.must(RaiseLevel{Level: levelEvidence})
	id := txn.KeyedID(txn.Owner{}, "order-1", j.now)
	j.must(txn.Arbitrate{ID: id, Decision: txn.Abort}, txn.Adopt{ID: id, Found: []txn.FoundBranch{{Participant: "bank", Number: 1, Ended: txn.Commit}}})
	j.now = j.now.Add(48 * time.Hour)
	j.expire(time.Hour)
	if run := j.m.ForgottenRun(txn.Owner{}, "order-1"); j.m.Cluster().RetainsRestore() || run == nil || !run.KeyError().Damaged {
		t.Errorf("got %+v in %+v", run, j.m.Cluster())
	}
}

func TestOnlyACertainHaltOfTheRestoredStateIsKept(t *testing.T) {
	for _, after := range []string{"", "doubt", "dismissal", "second restore"} {
		j := newJournal(t)
		j.must(RaiseLevel{Level: levelEvidence})
		before := j.m.AppliedIndex()
		j.must(txn.ReportFinding{Finding: txn.Finding{Node: "n2", Index: 5, Term: 2}, Halt: true})
		var err error
		switch after {
		case "doubt":
			j.m.Doubt(before)
		case "dismissal":
			j.must(txn.DismissFindings)
		case "second restore":
			err = j.m.Reopen(txn.Restored{Epoch: 999, Until: j.now})
		}
		if err = errors.Join(err, j.m.Reopen(txn.Restored{Epoch: 1000, Until: j.now})); err != nil {
			t.Fatal(err)
		}
		if halt := j.m.Recovery().Scan.Halt; (halt != txn.Stamp{}) != (after == "") {
			t.Errorf("%q: the halt is %+v", after, halt)
		}
	}
}
