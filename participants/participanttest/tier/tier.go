// Package tier lets a test declare which of decree's checks have the time for it, and at what size.
// Each tier runs the tests of the tiers before it too, and a test that declares nothing is quick.
//
//	func TestRollingUpgrade(t *testing.T) {
//		tier.From(t, tier.CI)
//		rounds := tier.Size(1, 1, 2, 10)
//
// The environment variable DECREE_TEST_TIER selects the tier. Without it, go test runs the tier ci, and
// also any later test that -run selects.
package tier

import (
	"flag"
	"fmt"
	"os"
	"slices"
	"testing"
)

// A Tier is a set of checks with a time budget. Later tiers compare as greater.
type Tier int

// The first four are the tiers of "make test", ".ci/run", "make verify" and "make soak".
const (
	Quick Tier = iota
	CI
	Verify
	Soak
	// Separate is for a test that needs special programs or rights, and has its own step in "make verify".
	Separate
)

const variable = "DECREE_TEST_TIER"

func names() []string { return []string{"quick", "ci", "verify", "soak", "separate"} }

func (t Tier) String() string { return names()[t] }

// Current returns the tier of this run. It panics if DECREE_TEST_TIER is not the name of a tier.
func Current() Tier {
	name := os.Getenv(variable)
	if name == "" {
		return CI
	}
	index := slices.Index(names(), name)
	if index < 0 {
		panic(fmt.Sprintf("%s is %q; set it to one of %v", variable, name, names()))
	}
	return Tier(index)
}

// From skips a test or subtest in the tiers before first. Call it before the test starts any work.
func From(t testing.TB, first Tier) {
	t.Helper()
	namedByHand := os.Getenv(variable) == "" && flag.Lookup("test.run").Value.String() != ""
	if Current() < first && !namedByHand {
		t.Skipf("it runs from the tier %s on", first)
	}
}

// Size returns the value for the current tier. The arguments are in the order of the tiers, and the last
// one also applies to the tiers that have none.
func Size[T any](quick T, later ...T) T {
	sizes := append([]T{quick}, later...)
	return sizes[min(int(Current()), len(later))]
}
