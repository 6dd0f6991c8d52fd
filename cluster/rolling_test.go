package cluster_test

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cluster/clustertest"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// The nodes migrate to the WAL one at a time while entries are committed. A cluster with mixed log stores
// loses nothing, whichever node is the leader (R10).
func TestRollingMigrationToWAL(t *testing.T) {
	tier.From(t, tier.Verify)
	synctest.Test(t, func(t *testing.T) {
		var js journals
		moved := map[string]bool{}
		c := clustertest.New(t, clustertest.Options{LogStore: cluster.BoltDB, FSM: js.make, Configure: func(cfg *cluster.Config) {
			if moved[cfg.ID] {
				cfg.LogStore = cluster.WAL
			}
		}})
		var want []string
		apply := func() {
			t.Helper()
			for range 20 {
				entry := fmt.Sprint("entry ", len(want))
				want = append(want, entry)
				c.Apply([]byte(entry))
			}
		}
		apply()
		for _, id := range c.IDs() {
			c.Stop(id)
			apply()
			moved[id] = true
			c.Start(id)
			poll.Until(t, id+" to catch up", func() bool { return js.of(id).has(want[len(want)-1]) })
			if err := c.WaitLeader().TransferLeadership(within(t, time.Minute), id); err != nil && c.WaitLeader().Status().ID != id {
				t.Fatalf("%s does not take the leadership: %v", id, err)
			}
			apply()
		}
		for _, id := range c.IDs() {
			poll.Until(t, id+" to have all", func() bool { return slices.Equal(distinct(js.of(id).all()), want) })
		}
	})
}

// distinct removes the duplicates that retries after an unknown outcome can cause.
func distinct(entries []string) []string {
	var once []string
	for _, e := range entries {
		if !slices.Contains(once, e) {
			once = append(once, e)
		}
	}
	return once
}

// After a follower installs a snapshot, its log has a gap. It must keep appending, and must be able to
// restart (R10).
func TestFollowerAppendsAfterInstalledSnapshot(t *testing.T) {
	tier.From(t, tier.Verify)
	inVirtualTime(t, func(t *testing.T) {
		var js journals
		c := clustertest.New(t, clustertest.Options{LogStore: logStore, FSM: js.make, Configure: func(cfg *cluster.Config) {
			cfg.SnapshotThreshold, cfg.SnapshotInterval, cfg.TrailingLogs = 50, time.Second, 8
		}})
		away := follower(c)
		for round := range 3 {
			c.Apply([]byte("before"))
			c.Crash(away)
			for range 200 {
				c.Apply([]byte("while it is away"))
			}
			time.Sleep(10 * time.Second) // the leader takes a snapshot and compacts its log
			c.Start(away)
			for i := range 5 {
				entry := fmt.Sprint("round ", round, " entry ", i)
				c.Apply([]byte(entry))
				poll.Until(t, entry, func() bool { return js.of(away).has(entry) })
			}
			c.Crash(away) // the restart reads the log with the gap
			c.Start(away)
		}
	})
}
