package prepare_test

import (
	"math"
	"math/rand/v2"
	"runtime"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// This file measures whether something harms more loads than chance does. DESIGN.md says what that can show.

// significance bounds the probability that a property fails although the mechanism does no harm.
const significance = 0.001

// An experiment runs generated loads with and without something, which is usually a mechanism.
type experiment struct {
	name     string
	generate func(seed uint64) load
	relevant func(load) bool // nil if all loads are
	run      func(l load, with bool) outcomes
}

// A trial has three runs of one load, each with its own timing. Only the last has the mechanism, so it is
// interchangeable with the rerun if the mechanism has no effect.
type trial struct {
	load
	baseline, rerun, with outcomes
}

// trials draws n relevant loads from a seed, and runs them on all cores.
func (e experiment) trials(seed uint64, n int) []trial {
	var all []trial
	for seeds := rand.New(rand.NewPCG(seed, 0)); len(all) < n; {
		l := e.generate(seeds.Uint64())
		if e.relevant == nil || e.relevant(l) {
			all = append(all, trial{load: l})
		}
	}
	// The heap is tiny, so garbage collection would otherwise take a third of the time.
	defer debug.SetGCPercent(debug.SetGCPercent(1600))
	var workers sync.WaitGroup
	var taken atomic.Int64
	for range runtime.GOMAXPROCS(0) {
		workers.Go(func() {
			for i := taken.Add(1); i <= int64(n); i = taken.Add(1) {
				t := &all[i-1]
				t.with = e.run(t.timed(0), true)
				t.baseline = e.run(t.timed(1), false)
				t.rerun = e.run(t.timed(2), false)
			}
		})
	}
	workers.Wait()
	return all
}

func (l load) timed(rerun uint64) load {
	l.rerun = rerun
	return l
}

// A comparison reports whether one run of a load is worse than another.
type comparison func(l load, got, other outcomes) bool

// A tally counts the trials in which the mechanism and the rerun compare differently with the baseline.
type tally struct {
	harmed   []trial // only the run with the mechanism is worse
	byChance int     // only the rerun is worse
	helped   int     // only the run with the mechanism is better, which is reported but offsets no harm
}

func count(all []trial, worse comparison) (sum tally) {
	for _, t := range all {
		with, rerun := worse(t.load, t.with, t.baseline), worse(t.load, t.rerun, t.baseline)
		switch {
		case with && !rerun:
			sum.harmed = append(sum.harmed, t)
		case rerun && !with:
			sum.byChance++
		}
		if worse(t.load, t.baseline, t.with) && !worse(t.load, t.baseline, t.rerun) {
			sum.helped++
		}
	}
	return sum
}

func (sum tally) showsHarm() bool { return signTest(len(sum.harmed), sum.byChance) < significance }

// exceeds reports whether significantly more than a share of n loads are harmed.
func (sum tally) exceeds(share float64, n int) bool {
	return binomialTail(len(sum.harmed), n, share) < significance
}

// signTest returns the probability that a fair coin shows at least that many heads in heads+tails tosses.
func signTest(heads, tails int) float64 { return binomialTail(heads, heads+tails, 0.5) }

// binomialTail returns the probability of at least that many successes in n tries.
func binomialTail(least, n int, chance float64) (p float64) {
	logFactorial := func(n int) float64 {
		value, _ := math.Lgamma(float64(n + 1))
		return value
	}
	for k := least; k <= n; k++ {
		p += math.Exp(logFactorial(n) - logFactorial(k) - logFactorial(n-k) + float64(k)*math.Log(chance) + float64(n-k)*math.Log1p(-chance))
	}
	return p
}

func TestSignTestGivesBinomialProbabilities(t *testing.T) {
	for _, c := range []struct {
		heads, tails int
		want         float64
	}{{0, 0, 1}, {0, 7, 1}, {10, 0, 1.0 / 1024}, {8, 2, 56.0 / 1024}, {2001, 2000, 0.5}} {
		if got := signTest(c.heads, c.tails); math.Abs(got-c.want) > 1e-9 {
			t.Errorf("%d heads and %d tails: got %v, want %v", c.heads, c.tails, got, c.want)
		}
	}
	if got := binomialTail(2, 3, 0.1); math.Abs(got-0.028) > 1e-9 {
		t.Errorf("2 of 3 at a chance of 0.1: got %v, want 0.028", got)
	}
}

func TestMeasureDetectsOnlyAHarmfulMechanism(t *testing.T) {
	tier.From(t, tier.Verify)
	for _, harmful := range []bool{false, true} {
		e := experiment{generate: generate, run: func(l load, with bool) outcomes {
			if with && harmful { // It lets only one prepare at a time reach a database.
				l.connections = 1
			}
			return simulate(l, allOn, 0, 1, 2)
		}}
		if sum := count(e.trials(1, 60), fails); sum.showsHarm() != harmful {
			t.Errorf("harmful %t: the mechanism fails %d loads, and the rerun %d", harmful, len(sum.harmed), sum.byChance)
		}
	}
}
