package cluster_test

// These tests check that a lagging or slow follower catches up without disrupting the cluster (R10).

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cluster/clustertest"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// largeEntry returns an entry of the given size.
func largeEntry(bytes int) []byte { return []byte(strings.Repeat("x", bytes)) }

// frequentSnapshots starts a cluster that snapshots often and keeps almost no log behind a snapshot.
func frequentSnapshots(t *testing.T) (*clustertest.Cluster, *journals) {
	return frequentSnapshotsIn(t, t.TempDir())
}

func frequentSnapshotsIn(t *testing.T, dir string) (*clustertest.Cluster, *journals) {
	js := new(journals)
	return clustertest.New(t, clustertest.Options{LogStore: logStore, Dir: dir, FSM: js.make, Configure: func(cfg *cluster.Config) {
		cfg.SnapshotThreshold, cfg.TrailingLogs, cfg.SnapshotInterval = 8, 1, time.Second
	}}), js
}

// The leader is cut off halfway through sending a snapshot. The follower still votes, receives a snapshot
// from the new leader, and deletes the partial one.
func TestFollowerRecoversFromInterruptedSnapshot(t *testing.T) {
	tier.From(t, tier.Verify)
	inVirtualTime(t, func(t *testing.T) {
		dir := t.TempDir()
		c, js := frequentSnapshotsIn(t, dir)
		id := c.WaitLeader().Status().ID
		behind := others(c, id)[0]
		c.Isolate(behind)
		for range 40 {
			c.Apply(largeEntry(100 << 10))
			time.Sleep(100 * time.Millisecond)
		}
		c.Network.Heal()
		c.Network.Narrow(id, behind, 1<<20) // 4 s for the snapshot
		partial := func() (found []string) {
			found, err := filepath.Glob(filepath.Join(dir, behind+".*", "snapshots", "*.tmp"))
			if err != nil {
				t.Fatal(err)
			}
			return found
		}
		poll.Until(t, "the snapshot transfer starts", func() bool { return len(partial()) > 0 })
		time.Sleep(time.Second)
		if js.of(behind).has(string(largeEntry(100 << 10))) {
			t.Fatal("the snapshot transfer finished before it could be interrupted")
		}
		c.Isolate(id)
		began := time.Now()
		c.WaitLeaderExcept(id)
		if took := time.Since(began); took > 2*time.Second {
			t.Errorf("electing a new leader took %s", took)
		}
		c.Apply([]byte("after"))
		poll.Until(t, behind+" has caught up", func() bool { return js.of(behind).has("after") })
		time.Sleep(cluster.DefaultRPCTimeout) // the read from the old leader times out
		synctest.Wait()
		if left := partial(); len(left) > 0 {
			t.Errorf("the partial snapshot was not deleted: %q", left)
		}
	})
}

// The link is close to the slowest supported speed. The follower needs a backlog that takes several batches,
// including an entry that takes longer than RPCTimeout, or else a snapshot.
func TestFollowerCatchesUpOverSlowLink(t *testing.T) {
	tier.From(t, tier.Verify)
	const bandwidth = 60 << 10 // 0.5 Mbit/s
	for name, prepare := range map[string]func(*testing.T) (*clustertest.Cluster, *journals){
		"entries": threeNodes, "snapshot": frequentSnapshots,
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) {
				c, js := prepare(t)
				id := c.WaitLeader().Status().ID
				behind := others(c, id)[0]
				c.Isolate(behind)
				for range 5 {
					c.Apply(largeEntry(100 << 10))
				}
				c.Apply(largeEntry(700 << 10))
				for range 5 {
					c.Apply(largeEntry(100 << 10))
					time.Sleep(time.Second)
				}
				c.Apply([]byte("last"))
				c.Network.Heal()
				c.Network.Narrow(id, behind, bandwidth)
				began := time.Now()
				poll.Until(t, behind+" has caught up", func() bool { return js.of(behind).has("last") })
				if took, least := time.Since(began), 1700*time.Second*(1<<10)/bandwidth; took > 3*least/2 {
					t.Errorf("catching up took %s, but the link allows %s", took, least)
				}
				if now := c.WaitLeader().Status().ID; now != id {
					t.Errorf("the leader is %s, want %s", now, id)
				}
			})
		})
	}
}

// The follower is down long enough for Raft's backoff to reach ten seconds. After its restart it must receive
// its entries or a snapshot immediately.
func TestRestartedFollowerCatchesUpWithoutBackoff(t *testing.T) {
	tier.From(t, tier.Verify)
	for name, prepare := range map[string]func(*testing.T) (*clustertest.Cluster, *journals){
		"entries": threeNodes, "snapshot": frequentSnapshots,
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) {
				c, js := prepare(t)
				id := c.WaitLeader().Status().ID
				away := others(c, id)[0]
				c.Stop(away)
				for i := range 20 {
					c.Apply(fmt.Append(nil, i))
					time.Sleep(3 * time.Second)
				}
				c.Start(away)
				began := time.Now()
				poll.Until(t, away+" has caught up", func() bool { return js.of(away).has("19") })
				if took := time.Since(began); took > time.Second {
					t.Errorf("catching up took %s", took)
				}
			})
		})
	}
}

// A restarted node is not ready until it can take part in a majority. Rolling restarts rely on that.
func TestFollowerIsNotReadyUntilCaughtUp(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c, js := threeNodes(t)
		id := c.WaitLeader().Status().ID
		away, other := others(c, id)[0], others(c, id)[1]
		c.Stop(away)
		for range 10 {
			c.Apply(largeEntry(100 << 10))
		}
		c.Apply([]byte("last"))
		c.Network.Narrow(id, away, 200<<10) // 5 s for the backlog
		n := c.Start(away)
		poll.Until(t, away+" follows", func() bool { _, ok := n.Leader(); return ok })
		time.Sleep(time.Second)
		if err := n.Ready(t.Context()); !errors.Is(err, cluster.ErrCatchingUp) {
			t.Errorf("a node that is behind: %v", err)
		}
		if err := errors.Join(c.Node(other).Ready(t.Context()), c.Node(id).Ready(t.Context())); err != nil {
			t.Error(err)
		}
		poll.Until(t, away+" has caught up", func() bool { return n.Ready(t.Context()) == nil })
		c.Stop(other)
		began := time.Now()
		c.Apply([]byte("next"))
		if took := time.Since(began); took > time.Second || !js.of(away).has("last") {
			t.Errorf("with the other follower stopped, an entry took %s", took)
		}
	})
}

// Failed transfers to an unreachable follower must not leave the leader rejecting entries (upstream #696).
// Once the follower is removed, the leader must stop replicating to it.
func TestUnreachableFollowerDoesNotBlockLeader(t *testing.T) {
	tier.From(t, tier.CI)
	inVirtualTime(t, func(t *testing.T) {
		c, _ := threeNodes(t)
		leader := c.WaitLeader()
		id := leader.Status().ID
		away := others(c, id)[0]
		c.Isolate(away)
		c.Apply([]byte("a"))
		time.Sleep(time.Minute)
		for range 3 {
			if err := leader.TransferLeadership(within(t, time.Minute), away); err == nil {
				t.Fatalf("%s has taken over", away)
			}
		}
		began := time.Now()
		poll.Until(t, "the leader accepts entries", func() bool {
			_, _, err := leader.Apply([]byte("b")).Wait(within(t, time.Minute))
			return err == nil
		})
		if took := time.Since(began); took > 2*cluster.DefaultRPCTimeout {
			t.Errorf("after the transfers the leader refuses entries for %s", took)
		}
		if err := leader.RemoveNode(within(t, time.Minute), away); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		c.Network.Heal()
		// The follower asks about its removal only if it receives no heartbeats.
		if err := c.WaitExit(away); !errors.Is(err, cluster.ErrRemoved) {
			t.Errorf("exit: %v", err)
		}
	})
}

// Both followers' disks stall for longer than the leader's lease. The leader stays, and the entry commits
// when the disks recover.
func TestStalledFollowerDisksDoNotDeposeLeader(t *testing.T) {
	for _, stall := range []time.Duration{600 * time.Millisecond, 3 * time.Second, 7 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			js := new(journals)
			c := clustertest.New(t, clustertest.Options{FSM: js.make, Memory: true})
			c.Apply([]byte("a"))
			before := c.WaitLeader().Status()
			for _, id := range others(c, before.ID) {
				c.Disk(id).Hang()
			}
			committed := c.Node(before.ID).Apply([]byte("b"))
			time.Sleep(stall)
			for _, id := range others(c, before.ID) {
				c.Disk(id).Repair()
			}
			if _, _, err := committed.Wait(within(t, time.Minute)); err != nil {
				t.Errorf("after %s: %v", stall, err)
			}
			time.Sleep(10 * time.Second)
			if after := c.WaitLeader().Status(); after.ID != before.ID || after.Term != before.Term {
				t.Errorf("after %s %s leads in term %d, before it was %s in term %d", stall, after.ID, after.Term, before.ID, before.Term)
			}
		})
	}
}

// A message's commit index is beyond its last entry. The follower has an earlier leader's entries at those
// indexes, and must not apply them (R12).
func TestFollowerCommitsOnlyMatchedEntries(t *testing.T) {
	run := func(o cluster.TransportOptions) (applied []string) {
		runScript(t, o, func(s *script) {
			if !s.entries(10, 2, 6, 1, 4) {
				t.Fatal("the entries were refused")
			}
			if !s.entries(11, 5, 4, 10, 6) { // no entries; the previous index is 4
				t.Fatal("the message was refused")
			}
			applied = s.follower.fsm.all()
		})
		return applied
	}
	if got := run(cluster.TransportOptions{}); !slices.Equal(got, []string{"2", "3", "4"}) {
		t.Errorf("applied: %q", got)
	}
	t.Run("control", func(t *testing.T) {
		if got := run(cluster.TransportOptions{Direct: true}); len(got) != 5 {
			t.Errorf("the library no longer has this bug; it applied: %q", got)
		}
	})
}
