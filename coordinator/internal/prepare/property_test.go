package prepare_test

import (
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"testing"
)

const usualLoads = 300

var (
	firstSeed = flag.Uint64("seed", 0, "the first generated load")
	loadCount = flag.Uint64("loads", usualLoads, "the number of generated loads")
	shrinking = flag.Bool("shrink", false, "also print the smallest form of each load that violates a property")
)

// heldUp is the delay that a healthy tenant must tolerate: half a second each in a batch queue and in a batch, or a
// second until admission tries a silent participant again, and some time to run.
const heldUp = 1500 * ms

// A property returns how a load violates it, or "". on is the load's outcome with all mechanisms.
type property func(l load, on outcomes) string

var properties = map[string]property{
	"commits": commitsIfItDoesWithout, "tenants": healthyTenantIsNotHeldUp, "capacity": nothingFailsBelowCapacity, "recovery": rateReturns,
	"latency": unsharedRowsAreNotDelayed, "rows": rowHintsDoNoHarm,
}

// marginal begins a violation whose comparison has needed more than half of a timeout.
const marginal = "marginal: "

// compare looks for a run with a mechanism off in which some tenants have no failure, and that is better. Those
// runs have no row hints, so that a load must meet the same standard with and without them.
func compare(l load, on outcomes, tenants []int, better func(off outcomes) bool) (violation string) {
	l.rowHints = false
	for _, m := range []mechanisms{{false, true}, {true, false}, {false, false}} {
		off := simulate(l, m, tenants...)
		if slices.ContainsFunc(tenants, func(i int) bool { return off[i].failed > 0 }) || !better(off) {
			continue
		}
		violation = fmt.Sprintf("tenants %v of %v, but with %+v %v", tenants, on, m, off)
		if !slices.ContainsFunc(tenants, func(i int) bool { return off[i].slowest > l.tenants[i].timeout/2 }) {
			break
		}
		violation = marginal + violation
	}
	return violation
}

func commitsIfItDoesWithout(l load, on outcomes) string {
	if on.total().failed == 0 {
		return ""
	}
	return compare(l, on, []int{0, 1, 2}[:len(on)], func(outcomes) bool { return true })
}

// A tenant is healthy if it shares no row, and is not the one that the disturbance is aimed at.
func healthyTenantIsNotHeldUp(l load, on outcomes) (violation string) {
	for i, t := range l.tenants {
		if violation == "" && i > 0 && t.hot == 0 && (on[i].failed > 0 || on[i].slowest > heldUp) {
			violation = compare(l, on, []int{i}, func(off outcomes) bool { return on[i].failed > 0 || on[i].slowest > off[i].slowest+heldUp })
		}
	}
	return violation
}

// belowCapacity returns the same mix of requests in batches, at a fixed rate of up to 70% of what 64 workers reach.
func belowCapacity(l load) load {
	l.disturbance, l.length, l.tenants = calm, 2*finalPeriod, slices.Clone(l.tenants)
	for i := range l.tenants {
		l.tenants[i].batch = true
	}
	w, random := newWorld(l, allOn), rand.New(rand.NewPCG(l.seed, 2))
	for range 64 {
		w.work(func() *request { return l.newRequest(random.IntN(len(l.tenants)), random, w.elapsed) }, 200*ms)
	}
	least := slices.MinFunc(w.finish(), func(a, b outcome) int { return a.final - b.final })
	for i := range l.tenants {
		l.tenants[i].workers, l.tenants[i].rate = 0, 0.7*float64(least.final)/finalPeriod.Seconds()
	}
	return l
}

func nothingFailsBelowCapacity(l load, _ outcomes) string {
	if l.disturbance != calm {
		return ""
	}
	l = belowCapacity(l)
	if got := simulate(l, allOn); got.total().failed > 0 {
		return fmt.Sprintf("at %.0f a second each: %v", l.tenants[0].rate, got)
	}
	return ""
}

// The first tenant runs on its own, with batches that it does not need.
func unsharedRowsAreNotDelayed(l load, _ outcomes) string {
	if l.disturbance != calm {
		return ""
	}
	l.length, l.tenants = 6*finalPeriod, []tenant{l.tenants[0]}
	l.tenants[0].batch, l.tenants[0].hot = true, 0
	if on, off := simulate(l, allOn)[0], simulate(l, mechanisms{admission: true})[0]; off.failed == 0 && on.mean() > off.mean()*12/10 {
		return fmt.Sprintf("%v, but without batches %v", on, off)
	}
	return ""
}

// hintReruns is how many runs with other random timing must, taken together, confirm that row hints do harm. An
// overloaded row is chaotic, so one comparison finds as much harm between two runs that both have no hints.
const hintReruns = 5

func rowHintsDoNoHarm(l load, on outcomes) string {
	worse := func(got, want outcome) bool { return got.final < want.final*9/10 || got.failed > 0 && want.failed == 0 }
	plain := l
	if plain.rowHints = false; !l.rowHints || !worse(on.total(), simulate(plain, allOn).total()) {
		return ""
	}
	var with, without outcomes
	for l.rerun = 1; l.rerun <= hintReruns; l.rerun++ {
		plain.rerun = l.rerun
		with, without = append(with, simulate(l, allOn)...), append(without, simulate(plain, allOn)...)
	}
	if !worse(with.total(), without.total()) {
		return ""
	}
	return fmt.Sprintf("%v in %d runs, but without row hints %v", with.total(), hintReruns, without.total())
}

func rateReturns(l load, on outcomes) string {
	if l.disturbance == calm {
		return ""
	}
	length := l.length
	l.disturbance, l.length = calm, disturbAt+finalPeriod
	if usual := simulate(l, allOn, 0, 1, 2); usual.total().failed == 0 && on.total().final < usual.total().final*8/10 {
		// The short run saves time, but may hide an overload that builds up slowly.
		l.length = length
		if usual = simulate(l, allOn, 0, 1, 2); usual.total().failed == 0 && on.total().final < usual.total().final*8/10 {
			return fmt.Sprintf("%v, but undisturbed %v", on, usual)
		}
	}
	return ""
}

// DESIGN.md explains why some loads violate a property. Among the usual loads, only these may. Among others, 5.5% may,
// with or without row hints. The property "rows" exists only with them, so it is counted separately.
var counterexamples = []uint64{2, 42, 61, 71, 104, 114, 117, 139, 155, 158, 172, 178, 180, 185, 187, 188, 190, 202, 246}

// checkLoads calls check for each seed, on all cores, and returns the results in the order of the seeds.
func checkLoads[T any](t *testing.T, check func(seed uint64) T) []T {
	if testing.Short() {
		t.Skip("it simulates several hours of load")
	}
	// The heap is tiny, so garbage collection would otherwise take a third of the time.
	defer debug.SetGCPercent(debug.SetGCPercent(1600))
	results, cores := make([]T, *loadCount), runtime.GOMAXPROCS(0)
	var workers sync.WaitGroup
	for core := range cores {
		workers.Go(func() {
			for i := core; i < len(results); i += cores {
				results[i] = check(*firstSeed + uint64(i))
			}
		})
	}
	workers.Wait()
	return results
}

// violations describes how a generated load violates each property, by the property's name.
func violations(l load) map[string]string {
	found := map[string]string{}
	on := simulate(l, allOn)
	for name, check := range properties {
		violation := check(l, on)
		if violation == "" {
			continue
		}
		if strings.HasPrefix(violation, marginal) {
			name += ", marginal"
		}
		if found[name] = fmt.Sprintf("%s\n  %s", l, violation); *shrinking {
			small, violation := shrink(l, check, violation)
			found[name] += fmt.Sprintf("\nsmallest: %s\n  %s", small, violation)
		}
	}
	return found
}

func TestGeneratedLoads(t *testing.T) {
	for _, rowHints := range []bool{false, true} {
		t.Run(fmt.Sprint("rowHints=", rowHints), func(t *testing.T) { checkGeneratedLoads(t, rowHints) })
	}
}

func checkGeneratedLoads(t *testing.T, rowHints bool) {
	counts, violating := map[string]int{}, uint64(0)
	for i, found := range checkLoads(t, func(seed uint64) map[string]string {
		l := generate(seed)
		l.rowHints = rowHints
		return violations(l)
	}) {
		if len(found) == 0 {
			continue
		}
		for _, name := range slices.Sorted(maps.Keys(found)) {
			counts[name]++
			t.Logf("%s: %s", name, found[name])
		}
		if found["rows"] == "" || len(found) > 1 {
			violating++
		}
		if seed := *firstSeed + uint64(i); seed < usualLoads && !slices.Contains(counterexamples, seed) {
			t.Errorf("seed %d is a new counterexample", seed)
		}
	}
	t.Logf("%d of %d loads violate a property other than rows: %v", violating, *loadCount, counts)
	if loads := max(*loadCount, usualLoads); violating > loads*55/1000 || uint64(counts["rows"]) > loads/100 {
		t.Error("want at most 5.5%, and 1% for rows")
	}
}

// reruns is how often a load must commit without batches, with other random timing, before a failure is blamed on
// batches. Some loads come so close to a timeout or a deadlock that their result is a matter of chance.
const reruns = 100

// failsOnlyWithBatches describes how a load fails with batches although it commits without them. byChance is set if
// it does so in one run, and fails without batches too in a rerun.
func failsOnlyWithBatches(l load) (violation string, byChance bool) {
	fails := func(m mechanisms) bool { return simulate(l, m, 0, 1, 2).total().failed > 0 }
	if !fails(allOn) || fails(withoutBatches) {
		return "", false
	}
	for l.rerun = 1; l.rerun <= reruns; l.rerun++ {
		if fails(withoutBatches) {
			return "", true
		}
	}
	l.rerun = 0
	return fmt.Sprintf("%s\n  %v, but without batches %v", l, simulate(l, allOn), simulate(l, withoutBatches)), false
}

// No seed is excused from this property, because batches are used without being asked for.
func TestBatchesFailNoLoadThatCommitsWithoutThem(t *testing.T) {
	type result struct {
		violation string
		byChance  bool
	}
	var violating, byChance int
	for _, r := range checkLoads(t, func(seed uint64) (r result) {
		r.violation, r.byChance = failsOnlyWithBatches(generateHarsh(seed))
		return r
	}) {
		if r.violation != "" {
			violating++
			t.Error(r.violation)
		} else if r.byChance {
			byChance++
		}
	}
	t.Logf("%d of %d loads fail only with batches, and %d more fail by chance with or without them", violating, *loadCount, byChance)
}

// lossAfterChanges compares a load that has changed with one that was always like its last phase.
func lossAfterChanges(seed uint64) string {
	l := generateChanging(seed)
	steady := l
	steady.tenants, steady.phases, steady.length = l.phases[len(l.phases)-1:], nil, phaseLength
	if got, want := simulate(l, allOn)[0], simulate(steady, allOn)[0]; got.final < want.final*2/3 {
		return fmt.Sprintf("%s\n  %d served at the end, but %d without the earlier phases", l, got.final, want.final)
	}
	return ""
}

func TestChangingLoads(t *testing.T) {
	var slow uint64
	for _, loss := range checkLoads(t, lossAfterChanges) {
		if loss != "" {
			slow++
			t.Log(loss)
		}
	}
	if t.Logf("%d of %d loads lose a third of their rate", slow, *loadCount); slow > max(*loadCount, usualLoads)*4/100 {
		t.Error("want at most 4%")
	}
}
