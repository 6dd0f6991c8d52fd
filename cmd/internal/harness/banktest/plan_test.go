package banktest

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/participants/participanttest/testseed"
)

// These tests check that a fault plan depends only on its seed, covers every kind and victim, and
// keeps to its interval.

// drawn returns the first n faults of a plan.
func drawn(n int, seed uint64, kinds []Kind, every time.Duration) []fault {
	p := newPlan(Config{Seed: seed, Faults: kinds, FaultEvery: every, MySQL: true})
	var all []fault
	for range n {
		all = append(all, p.next())
	}
	return all
}

func TestPlanIsDeterministic(t *testing.T) {
	seed := testseed.Get()
	t.Logf("seed %d", seed)
	a, b := drawn(100, seed, AllKinds(), time.Second), drawn(100, seed, AllKinds(), time.Second)
	if !slices.Equal(a, b) {
		t.Error("the same seed gives another plan")
	}
	if c := drawn(100, seed+1, AllKinds(), time.Second); slices.Equal(a, c) {
		t.Error("another seed gives the same plan")
	}
}

func TestPlanCoversEveryKindAndVictim(t *testing.T) {
	const seed, every = 1, 3 * time.Second
	seen, targeted := map[string]int{}, map[string]bool{}
	for i, f := range drawn(3000, seed, AllKinds(), every) {
		seen[f.String()]++
		targeted[f.target()] = true
		if f.number != i+1 || f.at < time.Duration(i)*every || f.at >= time.Duration(i+1)*every {
			t.Fatalf("fault %d is number %d, at %s", i+1, f.number, f.at)
		}
		profile := profiles[slices.IndexFunc(profiles, func(p profile) bool { return p.kind == f.kind })]
		if f.lasts < profile.least || f.lasts > profile.most {
			t.Fatalf("%s for %s, want %s to %s", f, f.lasts, profile.least, profile.most)
		}
	}
	// Two node crashes and one pause, three partitions, a crash and a hang for each of four
	// databases, two services, and four kinds of cut for each of six participants.
	if want := 3 + 3 + 2*4 + 2 + 6*4; len(seen) != want {
		t.Errorf("%d different faults, want %d: %v", len(seen), want, seen)
	}
	if len(targeted) != len(targets) {
		t.Errorf("faults at %v, want all of %v", targeted, targets)
	}
}

// Without MySQL, the plan must hit every target except savings.
func TestPlanWithoutMySQL(t *testing.T) {
	p := newPlan(Config{Faults: AllKinds(), FaultEvery: time.Second})
	targeted := map[string]bool{}
	for range 1000 {
		targeted[p.next().target()] = true
	}
	if targeted[savings] || len(targeted) != len(targets)-1 {
		t.Errorf("faults at %v, want all of %v but %s", targeted, targets, savings)
	}
}

// Long faults would queue up at every target.
func TestFastPlansHaveShortFaults(t *testing.T) {
	for _, f := range drawn(1000, 1, AllKinds(), minFaultEvery) {
		if f.lasts < 0 || f.lasts > longest*minFaultEvery {
			t.Fatalf("%s for %s, one each %s", f, f.lasts, minFaultEvery)
		}
	}
}

func TestPlanHasOnlyTheRequestedKinds(t *testing.T) {
	for _, f := range drawn(100, 1, []Kind{PauseLeader, KillService}, time.Second) {
		if f.kind != PauseLeader && f.kind != KillService {
			t.Fatalf("the plan includes %s, which was not requested", f.kind)
		}
	}
}

func TestFaultsAreParsed(t *testing.T) {
	for text, want := range map[string][]Kind{
		"":                  nil,
		"all":               AllKinds(),
		"link, leader,link": {KillLeader, CutLink},
		"leader,all":        AllKinds(),
	} {
		got, err := ParseFaults(text)
		if err != nil || !slices.Equal(got, want) {
			t.Errorf("%q: %v, %v; want %v", text, got, err, want)
		}
		if again, err := ParseFaults(faultsText(got)); err != nil || !slices.Equal(again, got) {
			t.Errorf("%q is written as %q", text, faultsText(got))
		}
	}
	if _, err := ParseFaults("leader,earthquake"); err == nil || !strings.Contains(err.Error(), `"earthquake": expected all, or [leader pause`) {
		t.Errorf("a fault that there is not: %v", err)
	}
}
