package cluster_test

// A follower that is behind, or slow, costs the cluster nothing (R10): it comes up with the
// others over any link that carries 0.4 Mbit/s, as soon as it is back, and neither a leader
// that stops in the middle of a snapshot nor a disk that stalls leaves it without one.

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
)

// largeEntry is an entry of so many bytes.
func largeEntry(bytes int) []byte { return []byte(strings.Repeat("x", bytes)) }

// frequentSnapshots makes a cluster whose logs keep next to nothing behind a snapshot.
func frequentSnapshots(t *testing.T) (*clustertest.Cluster, *journals) {
	return frequentSnapshotsIn(t, t.TempDir())
}

func frequentSnapshotsIn(t *testing.T, dir string) (*clustertest.Cluster, *journals) {
	js := new(journals)
	return clustertest.New(t, clustertest.Options{LogStore: logStore, Dir: dir, FSM: js.make, Configure: func(cfg *cluster.Config) {
		cfg.SnapshotThreshold, cfg.TrailingLogs, cfg.SnapshotInterval = 8, 1, time.Second
	}}), js
}

// A leader's machine vanishes while it sends a snapshot. The follower has half of it, votes,
// gets another from the next leader, and keeps nothing of the first.
func TestFollowerRecoversFromInterruptedSnapshot(t *testing.T) {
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
		poll.Until(t, "a snapshot is on its way", func() bool { return len(partial()) > 0 })
		time.Sleep(time.Second)
		if js.of(behind).has(string(largeEntry(100 << 10))) {
			t.Fatal("the snapshot is there already: the story proves nothing")
		}
		c.Isolate(id)
		began := time.Now()
		c.WaitLeaderExcept(id)
		if took := time.Since(began); took > 2*time.Second {
			t.Errorf("the others have a leader after %s", took)
		}
		c.Apply([]byte("after"))
		poll.Until(t, behind+" has caught up", func() bool { return js.of(behind).has("after") })
		time.Sleep(cluster.DefaultRPCTimeout) // whoever still reads from the lost leader gives up
		synctest.Wait()
		if left := partial(); len(left) > 0 {
			t.Errorf("of the half snapshot there is left: %q", left)
		}
	})
}

// The link is as narrow as it may be. There are entries that no RPCTimeout is enough for,
// more of them than go at once, and then a snapshot.
func TestFollowerCatchesUpOverSlowLink(t *testing.T) {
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
					t.Errorf("it took %s, and the link is wide enough for %s", took, least)
				}
				if now := c.WaitLeader().Status().ID; now != id {
					t.Errorf("%s leads, and no longer %s", now, id)
				}
			})
		})
	}
}

// A follower was away for as long as makes Raft wait ten seconds before it tries again. It
// gets its entries at once, or a snapshot, and the next node may be stopped.
func TestRestartedFollowerCatchesUpWithoutBackoff(t *testing.T) {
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
					t.Errorf("it has its entries after %s", took)
				}
			})
		})
	}
}

// A node that starts says that it is behind until it is good for a majority: whoever restarts
// one node after the other waits for that.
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
		c.Network.Narrow(id, away, 200<<10) // 5 s for them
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
			t.Errorf("with the other one stopped an entry took %s", took)
		}
	})
}

// Nothing that waits for a follower outlives the leadership or the follower's membership, and
// transfers to one that is away leave a leader that takes entries (upstream #696).
func TestUnreachableFollowerDoesNotBlockLeader(t *testing.T) {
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
		poll.Until(t, "the leader takes entries", func() bool {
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
		// It asks about that only if it is sent no heartbeats.
		if err := c.WaitExit(away); !errors.Is(err, cluster.ErrRemoved) {
			t.Errorf("exit: %v", err)
		}
	})
}

// The disks of both followers stall for longer than a leader's lease. Nobody is gone, and
// the leader stays; the entry is committed once the disks go on.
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

// A message says that more is committed than it has entries for. The follower holds entries
// of an earlier leader in those places, and must not apply them (R12).
func TestFollowerCommitsOnlyMatchedEntries(t *testing.T) {
	run := func(o cluster.TransportOptions) (applied []string) {
		runScript(t, o, func(s *script) {
			if !s.entries(10, 2, 6, 1, 4) {
				t.Fatal("the entries were refused")
			}
			if !s.entries(11, 5, 4, 10, 6) { // none, after 4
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
			t.Errorf("the library applies no more than it was sent: %q", got)
		}
	})
}
