package rules

import (
	"slices"
	"testing"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

func commits(numbers ...int) (all []txn.BranchID) {
	for _, n := range numbers {
		all = append(all, txn.BranchID{ID: id(n), Branch: 2})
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

func TestRoundAsksAgainForTheLastCommits(t *testing.T) {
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
	wantRound(t, &r, append(last, 50)...)
}

func TestOnlyAProvenAbsenceIsSuspect(t *testing.T) {
	for status, want := range map[participants.Status]bool{committed: false, unknown: false, aborted: true, prepared: true} {
		round := new(Recent).Begin(0)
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
		r.Add(txn.BranchID{})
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
	first, second := Commit{commits(2)[0], 10}, Commit{commits(1)[0], 20}
	r.Remember(Remember{Commits: []Commit{second}})
	r.Remember(Remember{Commits: []Commit{first, second}})
	wantRound(t, &r, 2, 1, 3)
	if got := numbers(r.Newest()); !slices.Equal(got, []int{2, 1, 3}) {
		t.Errorf("the newest commits are %v", got)
	}
	r.Remember(Remember{Replace: true})
	wantRound(t, &r)
}

// A txid can be much older than its commit, because clients choose it and transactions may run for long.
// The simulator found the first case with seed 200012.
func TestLossOfTheLastCommitIsNoticedWhateverItsTxid(t *testing.T) {
	const total = 3 * keptCommits
	for name, arrange := range map[string]func(*world){
		"many earlier commits have come back": func(w *world) {
			for n := 2; n <= total; n++ {
				w.branch(n).Receipt = txn.HeuristicAbort
			}
		},
		"it has come back after many acknowledgements": func(w *world) {
			w.branch(1).Receipt = txn.HeuristicAbort
			for n := 2; n <= total; n++ {
				w.recent.Add(commits(n)[0])
			}
		},
		"it is on a later page of the history": func(w *world) { w.pageSize = keptCommits },
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t, slices.Repeat([]participants.Status{committed}, total)...)
			w.log.Index++
			w.history[0].Decided.Index = w.log.Index
			arrange(w)
			w.until("finished")
			if w.confirm(); w.reg.due() {
				t.Fatal("an intact database is suspect")
			}
			if kept := len(w.recent.Begin(w.recent.Begun()).Commits); kept > 2*keptCommits {
				t.Errorf("%d confirmed commits are asked for again", kept)
			}
			w.status[1] = aborted
			if w.confirm(); !w.reg.due() {
				t.Error("the loss was not noticed")
			}
			w.until("idle")
			if w.confirm(); w.reg.due() {
				t.Error("the same loss required a second full check")
			}
		})
	}
}
