package rules

import (
	"reflect"
	"slices"
	"testing"

	"github.com/decree-tx/decree/fsm/txn"
)

func TestOnlyUnresolvedLossesThatAreBackAreWithdrawn(t *testing.T) {
	w := newWorld(t, committed, prepared, committed, committed)
	for n := range 3 {
		w.branch(n + 1).Receipt = txn.HeuristicAbort
	}
	w.branch(3).Resolved = txn.Commit
	page := w.reg.ReportedLost(slices.Clone(w.history))
	if !slices.Equal(page, w.history[:2]) {
		t.Fatalf("reported as lost: %v", numbers(BranchesAt("db", page...)))
	}
	resolve, remember := txn.Resolve{ID: id(1), Branch: 2, As: txn.Commit}, Remember{Commits: []Commit{{txn.BranchID{ID: id(1), Branch: 2}, page[0].Decided.Index}}}
	for _, tt := range []struct {
		state txn.State
		want  Withdrawal
	}{
		{txn.Committed, Withdrawal{txn.ReportLoss{ID: id(1), Branch: 2, Withdraw: true}, remember}},
		{txn.Committing, Withdrawal{resolve, remember}},
	} {
		page[0].State = tt.state
		if got := w.reg.Withdrawals(page, w.statuses(commits(1, 2))); !reflect.DeepEqual(got, Withdraw{tt.want}) {
			t.Errorf("%+v: got %+v", tt, got)
		}
	}
}

func TestReadNoticesEveryRepairThatOverlapsIt(t *testing.T) {
	var r Repairs
	for _, tt := range []struct {
		name   string
		during func()
		want   bool
	}{
		{"nothing happens", func() {}, false},
		{"a repair begins", r.Begin, true},
		{"it is in flight", func() {}, true},
		{"it ends", r.End, true},
		{"a branch is resolved", r.Resolved, true},
		{"all that is over", func() {}, false},
	} {
		mark, _ := r.Mark()
		if tt.during(); r.Since(mark) != tt.want {
			t.Errorf("%s: got %t", tt.name, !tt.want)
		}
	}
}

func TestResolvedBranchesAreLookedForUntilNoneIsPrepared(t *testing.T) {
	var r Repairs
	mark, inNewTerm := r.Mark()
	r.Resolved()
	r.Settle(mark)
	mark, afterOutdatedLook := r.Mark()
	r.Settle(mark)
	if _, settled := r.Mark(); inNewTerm || afterOutdatedLook || !settled {
		t.Errorf("settled: %t, %t, %t; want only the last", inNewTerm, afterOutdatedLook, settled)
	}
}
