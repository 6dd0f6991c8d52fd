package sim

import "testing"

var batchEvents = []string{
	memberCommitted, memberWithKey, memberMessage, failedOnOthers, blockedPass, batchAborted, batchInherited,
	readBesideBatch, batchLost, batchReverted, batchArbitrated, mixedReleases,
}

// The test runs worlds, every other one with cluster faults, until each event has happened several times.
func TestBatchesMeetEveryFeature(t *testing.T) {
	const times, maxWorlds = 3, 60
	var total Tally
	first, worlds := drawSeed(), uint64(0)
	for _, event := range batchEvents {
		for ; total.Batches[event] < times && !t.Failed(); worlds++ {
			if worlds == maxWorlds {
				t.Fatalf("in %d worlds from seed %d, it happened %d times that %s", worlds, first, total.Batches[event], event)
			}
			seed := first + worlds
			tally, _ := runWorld(t, Plan{Seed: seed, Failovers: 30, Calm: seed%2 == 0, Batches: true, RestoreIn: t.TempDir()})
			total.Add(tally)
		}
	}
	t.Logf("%d worlds from seed %d: %d committed, %d aborted; %v", worlds, first, total.Committed, total.Aborted, total.Batches)
}
