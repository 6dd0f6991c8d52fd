package sim

import (
	"flag"
	"fmt"
	"slices"
	"testing"
)

var disasterWorlds = flag.Int("sim.disasters", 10, "the least number of worlds that TestCommitsSurviveDisasters runs")

var disasterEvents = append([]string{
	intactWon, haltedByRows, haltedByMember, recovered, restoredAgain, keyAdopted, keyHeld, batchAdopted, rowsDeleted, lateCommit,
}, disasterKinds...)

// The test continues until each event has happened. Each occurs in more than a tenth of the worlds, so chance
// cannot make it reach the limit.
func TestCommitsSurviveDisasters(t *testing.T) {
	const maxWorlds = 300
	var total Tally
	missing, worlds := slices.Clone(disasterEvents), 0
	for ; (worlds < *disasterWorlds || len(missing) > 0) && !t.Failed(); worlds++ {
		if worlds >= maxWorlds && len(missing) > 0 {
			t.Fatalf("in %d worlds from seed %d, it never happened that %q", worlds, *seed, missing)
		}
		tally, _ := runWorld(t, Plan{Seed: *seed + uint64(worlds), Disasters: 2, RestoreIn: t.TempDir()})
		total.Add(tally)
		missing = slices.DeleteFunc(missing, func(event string) bool { return total.Disasters[event] > 0 })
	}
	fmt.Printf("%d worlds with disasters from seed %d: %v\n", worlds, *seed, total.Disasters)
}
