package fsm

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

func TestLocationsAndUnconfirmedReceiptsNeedTheirLevelAndSurviveSnapshots(t *testing.T) {
	j, b := newJournal(t), txn.NewBranch("broker", nil)
	b.External = true
	id := idAt(j.now, 1)
	j.must(RaiseLevel{Level: levelLocations - 1}, put("broker"), txn.Stage{ID: id, Interactive: true, Branches: []txn.Branch{b}, Timeout: time.Minute})
	commit := txn.Prepare{ID: id, Votes: []txn.BranchVote{{Branch: 1, Vote: txn.VoteCommit, Record: "node-1"}}, CommitBranches: 1}
	missing := txn.Acknowledge{ID: id, Receipts: []txn.BranchReceipt{{Branch: 1, Receipt: txn.Unconfirmed}}}
	for _, c := range []Command{commit, missing} {
		if err := j.apply(c)[0].Err; !errors.Is(err, ErrLevel) {
			t.Errorf("below its level, %T returned %v", c, err)
		}
	}
	j.must(RaiseLevel{Level: levelLocations})
	for _, step := range []struct {
		command     Command
		record      string
		receipt     txn.Receipt
		unconfirmed bool
	}{
		{commit, "node-1", txn.ReceiptNone, false},
		{missing, "", txn.Done, true},
		{txn.ReportLoss{ID: id, Branch: 1}, "", txn.HeuristicAbort, false},
	} {
		j.must(step.command)
		j.restart()
		tx, _ := j.m.Transaction(id)
		if got := tx.Branches[0]; got.Record != step.record || got.Receipt != step.receipt || got.Unconfirmed != step.unconfirmed {
			t.Errorf("after %T, the branch is %+v", step.command, got)
		}
		marked := *tx
		marked.Branches = slices.Clone(tx.Branches)
		marked.Branches[0].Unconfirmed = true
		if err := marked.Check(); (err == nil) != (step.receipt == txn.Done) {
			t.Errorf("the check of an unconfirmed branch with the receipt %s returned %v", step.receipt, err)
		}
	}
}
