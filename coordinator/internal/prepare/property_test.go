package prepare_test

import (
	"flag"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/testseed"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

var (
	loadCount = flag.Int("loads", tier.Size(100, 100, 200, 2000), "the number of generated loads in each experiment")
	explain   = flag.Bool("explain", false, "print each load that is worse only with the mechanism")
)

// heldUp is the delay that a healthy tenant must tolerate: half a second each in a batch queue and in a batch, or a
// second until admission tries a silent participant again, and some time to run.
const heldUp = 1500 * ms

// A property says that a mechanism makes no more loads worse than a rerun does.
type property struct {
	name  string
	worse comparison
	// knownHarm is set for a property that the scheduler is known to lack. It is the share of loads that were measured
	// to be worse only with the mechanism (see DESIGN.md). The test fails if that grows. Lower it after a fix, and never raise it.
	knownHarm float64
}

var checks = []struct {
	experiment
	properties []property
}{
	{
		experiment{name: "admission", generate: generateHarsh, run: toggleAdmission},
		[]property{{name: "commits", worse: fails}, {name: "tenants", worse: holdsUpATenant, knownHarm: 0.012}, {name: "rate", worse: losesRate, knownHarm: 0.058}},
	},
	{
		experiment{name: "batches", generate: generateHarsh, relevant: allowsBatches, run: toggleBatches},
		[]property{{name: "commits", worse: fails}, {name: "tenants", worse: holdsUpATenant, knownHarm: 0.01}, {name: "rate", worse: losesRate, knownHarm: 0.037}},
	},
	{
		experiment{name: "hints", generate: generateHarsh, relevant: sharesARow, run: toggleHints},
		[]property{{name: "commits", worse: fails}, {name: "tenants", worse: holdsUpATenant}, {name: "rate", worse: losesRate}},
	},
	{
		experiment{name: "unshared", generate: generateUnshared, run: toggleBatches},
		[]property{{name: "latency", worse: isSlower}},
	},
	{
		experiment{name: "capacity", generate: generateWithHints, run: toggleBatchesBelowCapacity},
		[]property{{name: "commits", worse: fails, knownHarm: 0.03}},
	},
	{
		experiment{name: "disturbance", generate: generateWithHints, relevant: isDisturbed, run: toggleDisturbance},
		[]property{{name: "recovery", worse: doesNotRecover, knownHarm: 0.007}},
	},
	{
		experiment{name: "phases", generate: generateChanging, run: toggleEarlierPhases},
		[]property{{name: "recovery", worse: losesAThird, knownHarm: 0.034}},
	},
}

func TestGeneratedLoads(t *testing.T) {
	tier.From(t, tier.Verify)
	seed := testseed.Get()
	t.Logf("repeat with DECREE_TEST_SEED=%d and -loads %d", seed, *loadCount)
	for _, c := range checks {
		t.Run(c.name, func(t *testing.T) {
			all := c.trials(seed, *loadCount)
			for _, p := range c.properties {
				sum := count(all, p.worse)
				t.Logf("%s: %d loads are worse only with it, %d only in the rerun (p = %.2g), and %d are better",
					p.name, len(sum.harmed), sum.byChance, signTest(len(sum.harmed), sum.byChance), sum.helped)
				switch {
				case p.knownHarm == 0 && sum.showsHarm():
					t.Errorf("%s: more loads are worse than chance explains; -explain prints them", p.name)
				case p.knownHarm > 0 && sum.exceeds(p.knownHarm, len(all)):
					t.Errorf("%s: more than the known %.1f%% of the loads are worse; -explain prints them", p.name, 100*p.knownHarm)
				}
				if *explain {
					for _, h := range sum.harmed {
						t.Logf("%s\nwith:     %v\nbaseline: %v\nrerun:    %v", h.load, h.with, h.baseline, h.rerun)
					}
				}
			}
		})
	}
}

func fails(_ load, got, other outcomes) bool {
	return other.total().failed == 0 && got.total().failed > 0
}

// holdsUpATenant looks at the tenants that share no row, and at which the disturbance is not aimed.
func holdsUpATenant(l load, got, other outcomes) bool {
	for i, t := range l.tenants {
		healthy := i > 0 && t.hot == 0 && other[i].failed == 0
		if healthy && (got[i].failed > 0 || got[i].slowest > other[i].slowest+heldUp) {
			return true
		}
	}
	return false
}

func losesRate(_ load, got, other outcomes) bool {
	return got.total().final < other.total().final*9/10
}

func isSlower(_ load, got, other outcomes) bool {
	return other.total().failed == 0 && got.total().mean() > other.total().mean()*12/10
}

func doesNotRecover(_ load, got, other outcomes) bool {
	return other.total().failed == 0 && got.total().final < other.total().final*8/10
}

func losesAThird(_ load, got, other outcomes) bool {
	return got.total().final < other.total().final*2/3
}

func allowsBatches(l load) bool {
	return slices.ContainsFunc(l.tenants, func(t tenant) bool { return t.batch })
}

func sharesARow(l load) bool {
	return slices.ContainsFunc(l.tenants, func(t tenant) bool { return t.hot > 0 })
}

func isDisturbed(l load) bool { return l.disturbance != calm }

// generateWithHints gives half of the loads row hints.
func generateWithHints(seed uint64) load {
	l := generate(seed)
	l.rowHints = seed%2 == 0
	return l
}

// generateUnshared returns one tenant that allows batches although it does not need them.
func generateUnshared(seed uint64) load {
	l := generate(seed)
	l.disturbance, l.length, l.tenants = calm, 6*finalPeriod, l.tenants[:1]
	l.tenants[0].batch, l.tenants[0].hot = true, 0
	return l
}

func toggleAdmission(l load, with bool) outcomes {
	return simulate(l, mechanisms{admission: with, batches: true})
}

func toggleBatches(l load, with bool) outcomes {
	return simulate(l, mechanisms{admission: true, batches: with})
}

func toggleHints(l load, with bool) outcomes {
	l.rowHints = with
	return simulate(l, allOn)
}

func toggleDisturbance(l load, with bool) outcomes {
	if !with {
		l.disturbance = calm
	}
	return simulate(l, allOn)
}

func toggleEarlierPhases(l load, with bool) outcomes {
	if !with {
		l.tenants, l.phases, l.length = l.phases[len(l.phases)-1:], nil, phaseLength
	}
	return simulate(l, allOn)
}

// toggleBatchesBelowCapacity runs a load's mix of requests at a fixed rate, which is up to 70% of what 64 workers reach
// with the same mechanisms.
func toggleBatchesBelowCapacity(l load, with bool) outcomes {
	m := mechanisms{admission: true, batches: with}
	l.disturbance, l.length, l.tenants = calm, 2*finalPeriod, slices.Clone(l.tenants)
	for i := range l.tenants {
		l.tenants[i].batch = true
	}
	w, random := newWorld(l, m), rand.New(rand.NewPCG(l.seed, 2))
	for range 64 {
		w.work(func() *request { return l.newRequest(random.IntN(len(l.tenants)), random, w.elapsed) }, 200*ms)
	}
	least := slices.MinFunc(w.finish(), func(a, b outcome) int { return a.final - b.final })
	for i := range l.tenants {
		l.tenants[i].workers, l.tenants[i].rate = 0, 0.7*float64(least.final)/finalPeriod.Seconds()
	}
	return simulate(l, m)
}
