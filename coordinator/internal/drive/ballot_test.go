package drive_test

import (
	"fmt"
	"reflect"
	"testing"

	"pgregory.net/rapid"

	"github.com/decree-tx/decree/coordinator/internal/drive"
	"github.com/decree-tx/decree/fsm/txn"
)

// A ballot commits only if every branch has voted and none voted no. It aborts as soon as it has a reason, but
// not before staging (R4). Votes may arrive in any order and repeatedly.
func TestBallotNeedsEveryVote(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		branches := make([]txn.Branch, rapid.IntRange(1, 4).Draw(t, "branches"))
		for i := range branches {
			branches[i] = txn.NewBranch(fmt.Sprint("p", i), nil)
		}
		ballot := drive.NewBallot(branches)
		first := make([]txn.Vote, len(branches))
		staged, no := false, false
		for range rapid.IntRange(0, 12).Draw(t, "events") {
			switch event := rapid.IntRange(0, 9).Draw(t, "event"); event {
			case 0:
				ballot.Stage()
				staged = true
			case 1:
				ballot.RequestAbort(txn.Reason{Code: txn.ReasonTimeout})
				no = true
			default:
				n := rapid.IntRange(1, len(branches)).Draw(t, "branch")
				v := txn.Vote(rapid.SampledFrom([]int{1, 1, 1, 2, 3}).Draw(t, "vote"))
				ballot.Cast(n, v, txn.Reason{Code: txn.ReasonVote, Branch: n})
				if first[n-1] == txn.VoteNone {
					first[n-1] = v
					no = no || v == txn.VoteAbort
				}
			}
			checkVerdict(t, &ballot, first, staged, no)
		}
	})
}

func checkVerdict(t *rapid.T, ballot *drive.Ballot, votes []txn.Vote, staged, no bool) {
	verdict, ok := ballot.Verdict()
	var readOnly []int
	missing := false
	for i, v := range votes {
		missing = missing || v == txn.VoteNone
		if v == txn.VoteReadOnly {
			readOnly = append(readOnly, i+1)
		}
	}
	switch {
	case missing && !no, no && !staged:
		if ok {
			t.Fatalf("verdict %+v, staged %t, votes %v", verdict, staged, votes)
		}
	case no:
		if !ok || verdict.Decision != txn.Abort || verdict.Reason.Code == txn.ReasonNone {
			t.Fatalf("verdict %+v %t after a reason to abort", verdict, ok)
		}
	case !ok || verdict.Decision != txn.Commit || !reflect.DeepEqual(verdict.ReadOnly, readOnly):
		t.Fatalf("verdict %+v %t of votes %v", verdict, ok, votes)
	}
}

// An Active transaction can only be aborted (R4), and the replicated votes of a sealed one count (R13).
func TestBallotWaitsForTheSeal(t *testing.T) {
	open := drive.NewBallot(nil)
	open.Stage()
	if v, ok := open.Verdict(); ok {
		t.Errorf("an open transaction got the verdict %+v", v)
	}
	open.RequestAbort(txn.Reason{Code: txn.ReasonClient})
	if v, ok := open.Verdict(); !ok || v.Decision != txn.Abort {
		t.Errorf("verdict %+v %t after the client requested an abort", v, ok)
	}
	external := txn.Branch{Participant: "warehouse", External: true, Vote: txn.VoteReadOnly}
	sealed := drive.NewBallot([]txn.Branch{external})
	sealed.Stage()
	if v, ok := sealed.Verdict(); !ok || v.Decision != txn.Commit || len(v.ReadOnly) != 1 {
		t.Errorf("verdict %+v %t of a replicated read-only vote", v, ok)
	}
}
