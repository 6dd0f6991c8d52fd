package txn_test

import (
	"testing"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/fsm/txn/txntest"
)

// The state machine does not rely on the leader's view of the votes.
func TestPrepareCommitsOnlyWithEveryVote(t *testing.T) {
	own, message, unprepared := txn.NewBranch("orders", nil), txn.NewBranch("mail", nil), txn.NewBranch("stock", nil)
	own.External, message.Mode = true, txn.Deferred
	at, id := txn.At{Cluster: txn.Cluster{Epoch: 1, Now: txntest.Beginning}, Index: 1}, txntest.NewID(txntest.Beginning, 1)
	open, _, err := txn.Step(at, nil, txn.Stage{ID: id, Interactive: true, Branches: []txn.Branch{own}})
	if err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		vote     txn.Vote
		added    txn.Branch
		branches int
		want     txn.State
	}{
		"every vote":           {txn.VoteCommit, message, 2, txn.Committing},
		"a read-only vote":     {txn.VoteReadOnly, message, 2, txn.Committing},
		"no request to commit": {txn.VoteCommit, message, 0, txn.Preparing},
		"an unexpected branch": {txn.VoteCommit, message, 1, txn.Preparing},
		"an unprepared branch": {txn.VoteCommit, unprepared, 2, txn.Preparing},
		"a no vote":            {txn.VoteAbort, message, 2, txn.Preparing},
		"a missing vote":       {txn.VoteNone, message, 2, txn.Preparing},
	} {
		next, due, err := txn.Step(at, open, txn.Prepare{
			ID: id, Votes: []txn.BranchVote{{Branch: 1, Vote: c.vote}}, Branches: []txn.Branch{c.added}, CommitBranches: c.branches,
		})
		if txntest.CheckStep(t, open, next, due, err); err != nil || next.State != c.want {
			t.Errorf("with %s: %s, %v; want %s", name, next.State, err, c.want)
		}
	}
}
