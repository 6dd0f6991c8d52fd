package commitcheck

import (
	"slices"
	"testing"

	"github.com/decree-tx/decree/participants"
)

func commits(numbers ...int) (all []BranchID) {
	for _, n := range numbers {
		all = append(all, BranchID{id(n), 2})
	}
	return all
}

func wantRound(t *testing.T, r *Recent, want ...int) *Round {
	t.Helper()
	round := r.Begin(r.Begun())
	if got := numbers(round.Commits); !slices.Equal(got, want) {
		t.Fatalf("the round asks for %v, want %v", got, want)
	}
	return round
}

func TestRoundAsksAgainForTheLastCommitsAndTheHighestTxid(t *testing.T) {
	last := []int{3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18}
	all := append([]int{1, 99, 2}, last...)
	var r Recent
	for _, c := range commits(all...) {
		r.Add(c)
	}
	wantRound(t, &r, all...) // This round fails.
	round := wantRound(t, &r, all...)
	r.Add(commits(50)[0])
	round.Answer(round.Commits, slices.Repeat([]participants.Status{committed}, len(all)))
	r.Finish(round)
	wantRound(t, &r, slices.Concat([]int{99}, last, []int{50})...)
}

func TestOnlyAProvenAbsenceIsSuspect(t *testing.T) {
	for status, want := range map[participants.Status]bool{committed: false, unknown: false, aborted: true, prepared: true} {
		var round Round
		if round.Answer(commits(1), []participants.Status{status}); round.Suspect != want {
			t.Errorf("%s: suspect is %t", status, round.Suspect)
		}
	}
}

func TestCallersShareOnlyARoundThatBeganAfterTheyArrived(t *testing.T) {
	var r Recent
	before := r.Begun()
	round := r.Begin(before)
	during := r.Begun()
	r.Finish(round)
	if r.Begin(before) != nil || r.Begin(during) == nil {
		t.Error("want a new round only for the caller that arrived during the first")
	}
}

func TestOverflowRequiresOneFullCheck(t *testing.T) {
	var r Recent
	round := r.Begin(0)
	for range maxUnconfirmed + 1 {
		r.Add(BranchID{})
	}
	for _, want := range []bool{true, false} {
		r.Finish(round)
		if round = r.Begin(r.Begun()); round.Suspect != want || len(round.Commits) > maxUnconfirmed {
			t.Fatalf("a round has %d commits, and suspect is %t", len(round.Commits), round.Suspect)
		}
	}
}

func TestRememberAddsOrReplacesCommits(t *testing.T) {
	var r Recent
	r.Add(commits(3)[0])
	r.Remember(Remember{Commits: commits(1, 2)})
	wantRound(t, &r, 1, 2, 3)
	r.Remember(Remember{Replace: true})
	wantRound(t, &r)
}
