package sim

import (
	"flag"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/tier"
)

var (
	disasterWorlds = flag.Int("sim.disasters", tier.Size(1, 2, 100, worldsForAllEvents), "how many worlds TestCommitsSurviveDisasters runs")
	without        = flag.String("sim.without", "", "leave out the circumstances of disasters that contain one of these comma-separated texts")
)

const disastersPerWorld = 2

// Each event occurs in more than a fiftieth of the worlds, so a run of this many does not miss one by chance.
const worldsForAllEvents = 1000

func TestCommitsSurviveDisasters(t *testing.T) {
	tier.From(t, tier.CI)
	var mu sync.Mutex // guards total
	var total Tally
	omitted := strings.FieldsFunc(*without, func(r rune) bool { return r == ',' })
	t.Cleanup(func() {
		fmt.Printf("%d worlds with %d disasters each, from seed %d\n", *disasterWorlds, disastersPerWorld, *seed)
		if *disasterWorlds >= worldsForAllEvents && len(omitted) == 0 && !t.Failed() {
			checkDisasterEvents(t, total)
		}
	})
	for n := range uint64(*disasterWorlds) {
		t.Run(fmt.Sprint(*seed+n), func(t *testing.T) {
			t.Parallel()
			tally, _ := runWorld(t, Plan{Seed: *seed + n, Disasters: disastersPerWorld, RestoreIn: t.TempDir(), Without: omitted})
			mu.Lock()
			defer mu.Unlock()
			total.Add(tally)
		})
	}
}

// Each of these worlds has once shown a fault. The omitted circumstances would have shown another one first.
func TestDisasterRegressions(t *testing.T) {
	tier.From(t, tier.CI)
	for name, p := range map[string]Plan{
		"a commit is aborted while its witness is down":    {Seed: 11, Without: []string{"copy", "empty"}},
		"an operator aborts a commit":                      {Seed: 57, Without: []string{"copy", "empty"}},
		"a key runs again after a forced abort":            {Seed: 22, Without: []string{"copy", "empty", "tried"}},
		"an empty cluster gets the ledgers":                {Seed: 3, Without: []string{"copy"}},
		"an idle copy fences the cluster":                  {Seed: 14},
		"a copy reports a commit as aborted":               {Seed: 15},
		"a majority exits to protect its entries":          {Seed: 725},
		"an idle copy fences the cluster after a failover": {Seed: 33, Without: []string{"rehearsal", "empty"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p.Disasters, p.RestoreIn = disastersPerWorld, t.TempDir()
			runWorld(t, p)
		})
	}
}

func checkDisasterEvents(t *testing.T, total Tally) {
	events := []string{intactWon, haltedByRows, haltedByMember, recovered, restoredAgain, keyAdopted, keyHeld, batchAdopted, commitAborted, rowsDeleted, lateCommit}
	for _, loss := range losses {
		for _, c := range circumstances {
			if (Plan{Seed: 1, Disasters: 1}).allows(disaster{loss: loss, with: []string{lateCopy}}, c, 0) {
				events = append(events, combination(loss, c))
			}
		}
	}
	for _, event := range events {
		if total.Disasters[event] == 0 {
			t.Errorf("it never happened that %s", event)
		}
	}
	for _, event := range slices.Sorted(maps.Keys(total.Disasters)) {
		fmt.Printf("%7d  %s\n", total.Disasters[event], event)
	}
}
