package cluster_test

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cluster/clustertest"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// n4 has no leader, and queries a stale follower that has never heard of it. n4 must not conclude that it was
// removed.
func TestStaleFollowerCannotConfirmRemoval(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c, js := threeNodes(t)
		behind := follower(c)
		c.Isolate(behind)
		c.Network.CutBoth(behind, "n4")
		addNode(t, c, "n4")
		for _, id := range others(c, behind) {
			c.Crash(id)
		}
		c.Network.Heal()
		time.Sleep(time.Minute)
		for _, id := range others(c, behind) {
			c.Start(id)
		}
		c.Apply([]byte("a"))
		poll.Until(t, "n4 follows", func() bool { return js.of("n4").has("a") })
	})
}

// An uncommitted removal can be rolled back, so it must not stop the node. Here n1 removes n3, and the change
// cannot commit because n2's disk hangs. n3 stops receiving heartbeats and asks whether it is still a member.
func TestUncommittedRemovalDoesNotStopNode(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		var js journals
		c := clustertest.New(t, clustertest.Options{Memory: true, FSM: js.make, Configure: func(cfg *cluster.Config) {
			cfg.StoreTimeout = time.Minute
			// The leader's lease lasts long enough for n3 to ask several times.
			cfg.HeartbeatTimeout, cfg.LeaderLease, cfg.ElectionTimeout = 10*time.Second, 10*time.Second, 10*time.Second
			if cfg.ID == "n3" {
				cfg.HeartbeatTimeout, cfg.LeaderLease, cfg.ElectionTimeout = time.Second, time.Second, time.Second
			}
		}})
		c.Apply([]byte("a"))
		if err := c.WaitLeader().TransferLeadership(within(t, time.Minute), "n1"); err != nil {
			t.Fatal(err)
		}
		poll.Until(t, "n1 leads", func() bool { return c.WaitLeader().Status().ID == "n1" })
		c.Apply([]byte("b"))
		c.Disk("n2").Hang()
		// Raft sends the entry just before it stops counting n3. An immediate response would commit it with a
		// majority of the old configuration.
		c.Disk("n3").Slow(time.Millisecond, time.Millisecond)
		if err := c.Node("n1").RemoveNode(within(t, 8*time.Second), "n3"); !errors.Is(err, cluster.ErrUnknown) {
			t.Fatalf("got %v, want ErrUnknown", err)
		}
		select {
		case err := <-c.Exit("n3"):
			t.Fatalf("n3 stopped before its removal was committed: %v", err)
		default:
		}
		if l, ok := c.Node("n1").Leader(); !ok || l.ID != "n1" {
			t.Fatal("setup failed: n1 is no longer the leader")
		}
		c.Disk("n2").Repair()
		c.WaitExit("n3") // now it is committed
	})
}

// A removed follower exits with ErrRemoved and does not start again.
func TestRemovedFollowerStops(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c, _ := threeNodes(t)
		gone := follower(c)
		if err := c.WaitLeader().RemoveNode(within(t, time.Minute), gone); err != nil {
			t.Fatal(err)
		}
		if err := c.WaitExit(gone); !errors.Is(err, cluster.ErrRemoved) {
			t.Errorf("exit: %v", err)
		}
		c.Crash(gone)
		if _, err := c.Open(gone); !errors.Is(err, cluster.ErrRemoved) {
			t.Errorf("start again: got %v, want ErrRemoved", err)
		}
		c.Apply([]byte("a"))
		if got := voters(c.WaitLeader()); len(got) != 2 {
			t.Errorf("voters %v", got)
		}
	})
}

// A node that was removed while it was down finds out when it restarts.
func TestNodeRemovedWhileDownStops(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c, _ := threeNodes(t)
		gone := follower(c)
		c.Crash(gone)
		if err := c.WaitLeader().RemoveNode(within(t, time.Minute), gone); err != nil {
			t.Fatal(err)
		}
		c.Start(gone)
		if err := c.WaitExit(gone); !errors.Is(err, cluster.ErrRemoved) {
			t.Errorf("exit: %v", err)
		}
	})
}

// However long a node is isolated, it must not conclude that it was removed.
func TestIsolatedNodeDoesNotStop(t *testing.T) {
	tier.From(t, tier.CI)
	inVirtualTime(t, func(t *testing.T) {
		c, js := threeNodes(t)
		away := follower(c)
		c.Isolate(away)
		time.Sleep(tier.Size(2*time.Minute, 2*time.Minute, 10*time.Minute))
		c.Network.Heal()
		c.Apply([]byte("a"))
		poll.Until(t, away+" follows again", func() bool { return js.of(away).has("a") })
	})
}

// A leader that removes itself commits the change, steps down and exits. The other nodes continue.
func TestLeaderRemovesItself(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		var js journals
		e := newTermTracker(t)
		c := clustertest.New(t, clustertest.Options{LogStore: logStore, FSM: js.make, Lead: e.lead})
		<-e.begun
		leader := c.WaitLeader()
		id := leader.Status().ID
		if err := leader.RemoveNode(within(t, time.Minute), id); err != nil {
			t.Fatal(err)
		}
		<-e.begun
		c.WaitLeaderExcept(id)
		if err := c.WaitExit(id); !errors.Is(err, cluster.ErrRemoved) {
			t.Errorf("exit: %v", err)
		}
		c.Crash(id)
		c.Apply([]byte("a"))
		if got := voters(c.WaitLeader()); !slices.Equal(got, others(c, id)) {
			t.Errorf("voters %v", got)
		}
	})
}

// While one of three nodes is down, removing a healthy one would leave no majority, even to undo the removal.
// The node that is down can be removed.
func TestRemovalLeavesAMajority(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c, _ := threeNodes(t)
		leader := c.WaitLeader()
		followers := others(c, leader.Status().ID)
		down, alive := followers[0], followers[1]
		c.Crash(down)
		for _, id := range []string{alive, leader.Status().ID} {
			err := leader.RemoveNode(within(t, time.Minute), id)
			if !errors.Is(err, cluster.ErrNoMajority) || !strings.Contains(err.Error(), down) {
				t.Errorf("remove %s while %s is down: %v", id, down, err)
			}
		}
		if err := leader.RemoveNode(within(t, time.Minute), down); err != nil {
			t.Fatal(err)
		}
		if err := leader.RemoveNode(within(t, time.Minute), alive); err != nil {
			t.Fatal(err)
		}
		if err := c.WaitExit(alive); !errors.Is(err, cluster.ErrRemoved) {
			t.Error(err)
		}
		c.Apply([]byte("a"))
	})
}

func TestRemoveAndTransferRejectInvalidRequests(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c, _ := threeNodes(t)
		leader, other := c.WaitLeader(), c.Node(follower(c))
		for _, refusal := range []struct {
			what string
			got  error
			want error
		}{
			{"remove an unknown node", leader.RemoveNode(within(t, time.Minute), "n9"), cluster.ErrUnknownNode},
			{"remove at a follower", other.RemoveNode(within(t, time.Minute), "n1"), cluster.ErrNotLeader},
			{"transfer to an unknown node", leader.TransferLeadership(within(t, time.Minute), "n9"), cluster.ErrUnknownNode},
			{"transfer at a follower", other.TransferLeadership(within(t, time.Minute), ""), cluster.ErrNotLeader},
			{"transfer to itself", leader.TransferLeadership(within(t, time.Minute), leader.Status().ID), nil},
		} {
			if !errors.Is(refusal.got, refusal.want) {
				t.Errorf("%s: got %v, want %v", refusal.what, refusal.got, refusal.want)
			}
		}
		for _, id := range others(c, leader.Status().ID) {
			if err := leader.RemoveNode(within(t, time.Minute), id); err != nil {
				t.Fatal(err)
			}
			if err := c.WaitExit(id); !errors.Is(err, cluster.ErrRemoved) {
				t.Error(err)
			}
		}
		if err := leader.RemoveNode(within(t, time.Minute), leader.Status().ID); !errors.Is(err, cluster.ErrLastVoter) {
			t.Errorf("remove the last voter: got %v, want ErrLastVoter", err)
		}
		if err := leader.TransferLeadership(within(t, time.Minute), ""); !errors.Is(err, cluster.ErrUnknownNode) {
			t.Errorf("transfer without another voter: got %v, want ErrUnknownNode", err)
		}
	})
}
