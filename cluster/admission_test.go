package cluster_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cluster/clustertest"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// autoAdmit gives the later nodes five peers, as in a StatefulSet that has grown.
func autoAdmit(cfg *cluster.Config) {
	cfg.AutoAdmit = true
	if cfg.Peers == nil {
		cfg.Peers = []cluster.Peer{peer("n1"), peer("n2"), peer("n3"), peer("n4"), peer("n5")}
	}
}

// startWaiting starts a node that may wait until the test ends.
func startWaiting(t *testing.T, c *clustertest.Cluster, id string) {
	var opening sync.WaitGroup
	t.Cleanup(opening.Wait)
	opening.Go(func() {
		if _, err := c.OpenContext(t.Context(), id); err != nil && !errors.Is(err, context.Canceled) {
			t.Errorf("%s: %v", id, err)
		}
	})
	synctest.Wait()
}

func loseDisks(t *testing.T, c *clustertest.Cluster, ids ...string) {
	for _, id := range ids {
		c.Crash(id)
		c.Wipe(id)
	}
	for _, id := range ids {
		startWaiting(t, c, id)
	}
}

func awaitReady(t *testing.T, c *clustertest.Cluster, ids ...string) {
	t.Helper()
	for _, id := range ids {
		poll.Until(t, id+" is ready", func() bool { return c.Node(id) != nil && c.Node(id).Ready(t.Context()) == nil })
	}
}

func TestAnEmptyNodeWaitsForAnOperatorUnlessTheLeaderHasAutoAdmit(t *testing.T) {
	inMemory(t, func(cfg *cluster.Config) { cfg.AutoAdmit = cfg.ID != "n1" }, func(t *testing.T, c *clustertest.Cluster, js *journals) {
		loseDisks(t, c, "n2")
		time.Sleep(manyElections)
		if c.Node("n2") != nil {
			t.Fatal("n2 has started")
		}
		if err := c.Node("n1").AddNode(t.Context(), peer("n2")); err != nil {
			t.Fatal(err)
		}
		awaitReady(t, c, "n2", "n3")
		c.Crash("n1")
		applyAt(t, c, js, "with its vote", "n2")
	})
}

func TestEveryDiskCanBeLostInTurn(t *testing.T) {
	tier.From(t, tier.CI)
	inMemory(t, autoAdmit, func(t *testing.T, c *clustertest.Cluster, js *journals) {
		for i, id := range slices.Repeat(c.IDs(), 2) {
			loseDisks(t, c, id)
			awaitReady(t, c, id)
			applyAt(t, c, js, fmt.Sprint(i), c.IDs()...)
			if got := voters(c.WaitLeader()); len(got) != 3 || !js.of(id).has("first") {
				t.Fatalf("the voters are %v, and %s has %v", got, id, js.of(id).all())
			}
		}
	})
}

func TestTwoEmptyNodesOfThreeAreNotAdmitted(t *testing.T) {
	tier.From(t, tier.CI)
	for _, survivor := range []string{"the leader", "a follower", "down"} {
		t.Run(survivor, func(t *testing.T) {
			inMemory(t, autoAdmit, func(t *testing.T, c *clustertest.Cluster, _ *journals) {
				switch survivor {
				case "a follower":
					makeLeader(t, c, "n2")
				case "down":
					c.Crash("n1")
				}
				loseDisks(t, c, "n2", "n3")
				if survivor == "the leader" { // its lease has not ended yet
					if err := c.Node("n1").AddNode(t.Context(), peer("n2")); !errors.Is(err, cluster.ErrNoMajority) {
						t.Errorf("got %v, want ErrNoMajority", err)
					}
				}
				time.Sleep(manyElections)
				if c.Node("n2") != nil || c.Node("n3") != nil || c.Leader() != nil {
					t.Error("an empty node has started, or there is a leader")
				}
			})
		})
	}
}

func TestAnEmptyNodeWaitsForStaleNames(t *testing.T) {
	inMemory(t, autoAdmit, func(t *testing.T, c *clustertest.Cluster, _ *journals) {
		misroute(c, "n2", "n1", "n2")
		misroute(c, "n2", "n3", "nowhere")
		loseDisks(t, c, "n2")
		time.Sleep(manyElections)
		misroute(c, "n2", "n1", "n3")
		time.Sleep(manyElections)
		c.Network.Heal()
		awaitReady(t, c, "n2")
	})
}

func TestAnEmptyNodeDoesNotReplaceAMemberThatRuns(t *testing.T) {
	inMemory(t, autoAdmit, func(t *testing.T, c *clustertest.Cluster, js *journals) {
		misroute(c, "n1", "n2", "twin") // only the existing connections lead to the member
		twin, err := cluster.Open(within(t, manyElections), cluster.Config{
			ID: "n2", Bind: clustertest.Address("twin"), Peers: []cluster.Peer{peer("n1"), peer("n2"), peer("n3")}, AutoAdmit: true,
			Network: c.Network.Host("twin"), Storage: clustertest.NewDisk("twin", 1), FSM: &journal{},
		})
		if err == nil {
			twin.Close(t.Context())
			t.Fatal("the empty node was admitted")
		}
		applyAt(t, c, js, "still a member", "n2")
	})
}

func TestAnAdmittedNodeCannotBeCountedAsItsPredecessor(t *testing.T) {
	inMemory(t, nil, func(t *testing.T, c *clustertest.Cluster, _ *journals) {
		makeLeader(t, c, "n3")
		leader := c.Node("n3")
		loseDisks(t, c, "n2")
		if err := leader.RemoveNode(t.Context(), "n2"); err != nil {
			t.Fatal(err)
		}
		time.Sleep(manyElections) // the replication to the removed member ends
		if err := leader.Admit(t.Context(), peer("n2")); err != nil {
			t.Fatal(err)
		}
		poll.Until(t, "n2 starts", func() bool { return c.Node("n2") != nil })
		for what, err := range map[string]error{
			"an append from an earlier leader": leader.SendHeartbeat(peer("n2"), leader.Status().Term-1),
			"a vote":                           leader.RequestVote(peer("n2")),
		} {
			if err == nil || !strings.Contains(err.Error(), "was admitted") {
				t.Errorf("%s: got %v, want a refusal", what, err)
			}
		}
		if err := leader.AddNode(t.Context(), peer("n2")); err != nil {
			t.Fatal(err)
		}
		makeLeader(t, c, "n2")
	})
}

func TestAFollowerLearnsOfANewDirectoryBeforeItCountsItsVote(t *testing.T) {
	inMemory(t, autoAdmit, func(t *testing.T, c *clustertest.Cluster, js *journals) {
		former := c.Disk("n2")
		c.Network.CutBoth("n2", "n3")
		c.Network.CutBoth("former", "n1")
		loseDisks(t, c, "n2")
		awaitReady(t, c, "n2")
		applyAt(t, c, js, "replaced", "n3")
		wantRefusal(t, openOutsider(t, c, "n2", "former", former), "n3", "no longer uses")
	})
}

func TestANonVoterIsNotReady(t *testing.T) {
	inMemory(t, nil, func(t *testing.T, c *clustertest.Cluster, js *journals) {
		startWaiting(t, c, "n4")
		if err := c.Node("n1").AddNonvoter(t.Context(), peer("n4")); err != nil {
			t.Fatal(err)
		}
		applyAt(t, c, js, "caught up", "n4")
		synctest.Wait()
		if err := c.Node("n4").Ready(t.Context()); !errors.Is(err, cluster.ErrCatchingUp) {
			t.Errorf("got %v, want ErrCatchingUp", err)
		}
	})
}

func TestAReplacedNodeCanMoveToANewAddress(t *testing.T) {
	moved := false
	inMemory(t, func(cfg *cluster.Config) {
		if autoAdmit(cfg); moved {
			cfg.Bind = cfg.ID + ":8000"
			for i, p := range cfg.Peers {
				cfg.Peers[i].RaftAddress = p.ID + ":8000"
			}
		}
	}, func(t *testing.T, c *clustertest.Cluster, js *journals) {
		loseDisks(t, c, "n2")
		awaitReady(t, c, "n2")
		for _, id := range c.IDs() {
			c.Crash(id)
		}
		moved = true
		c.StartAll()
		applyAt(t, c, js, "moved", c.IDs()...)
		loseDisks(t, c, "n3")
		awaitReady(t, c, "n3")
	})
}

func TestAClusterGrowsAgainWithRetainedVolumes(t *testing.T) {
	tier.From(t, tier.CI)
	inVirtualTime(t, func(t *testing.T) {
		js := new(journals)
		var dir string
		c := clustertest.New(t, clustertest.Options{LogStore: logStore, FSM: js.make, Configure: func(cfg *cluster.Config) {
			if autoAdmit(cfg); cfg.ID == "n4" {
				dir = cfg.Dir
			}
		}})
		startWaiting(t, c, "n4")
		startWaiting(t, c, "n5")
		awaitReady(t, c, "n4", "n5")
		makeLeader(t, c, "n1")
		c.Crash("n5")
		if err := errors.Join(c.Node("n1").RemoveNode(t.Context(), "n5"), c.Node("n1").RemoveNode(t.Context(), "n4")); err != nil {
			t.Fatal(err)
		}
		if err := c.WaitExit("n4"); !errors.Is(err, cluster.ErrRemovedWhileRunning) {
			t.Fatalf("n4: got %v, want ErrRemovedWhileRunning", err)
		}
		c.Crash("n4")
		c.Apply([]byte("three nodes"))

		c.Isolate("n4")
		if _, err := c.OpenContext(within(t, manyElections), "n4"); !errors.Is(err, cluster.ErrRemoved) {
			t.Fatalf("n4 without a leader: got %v, want it to keep its data", err)
		}
		c.Network.Heal()
		notes := filepath.Join(dir, "notes.txt")
		// The missing log stands for an erasure that was interrupted.
		if err := errors.Join(os.WriteFile(notes, nil, 0o600), os.RemoveAll(logPath(dir)), os.Mkdir(logPath(dir), 0o700)); err != nil {
			t.Fatal(err)
		}
		c.Start("n4")
		c.Start("n5")
		if err := c.WaitExit("n5"); !errors.Is(err, cluster.ErrRemoved) || errors.Is(err, cluster.ErrRemovedWhileRunning) {
			t.Fatalf("n5: got %v, want only ErrRemoved", err)
		}
		c.Crash("n5")
		c.Start("n5")
		awaitReady(t, c, "n4", "n5")
		if _, err := os.Stat(notes); err != nil || !js.of("n4").has("three nodes") || len(voters(c.WaitLeader())) != 5 {
			t.Errorf("n4 has %v, the voters are %v, and the operator's file: %v", js.of("n4").all(), voters(c.WaitLeader()), err)
		}

		makeLeader(t, c, "n5") // it is not among the peers of n1 and n2
		loseDisks(t, c, "n1", "n2")
		awaitReady(t, c, "n1", "n2")
	})
}

func TestAReplacementDoesNotActOnItsPredecessorsConfiguration(t *testing.T) {
	inMemory(t, nil, func(t *testing.T, c *clustertest.Cluster, _ *journals) {
		leader := c.Node("n1")
		loseDisks(t, c, "n2")
		if err := leader.RemoveNode(t.Context(), "n2"); err != nil {
			t.Fatal(err)
		}
		time.Sleep(manyElections)
		if err := leader.Admit(t.Context(), peer("n2")); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if err := leader.SendSoleVoterEntry(peer("n2")); err != nil {
			t.Fatal(err)
		}
		c.Isolate("n2")
		for range 2 {
			time.Sleep(manyElections)
			if s := c.Node("n2").Status(); s.LastIndex != 1 || s.Term != leader.Status().Term {
				t.Fatalf("n2 has elected itself: %+v", s)
			}
			c.Crash("n2")
			c.Start("n2")
		}
	})
}

func TestAStaleNameDoesNotBringInAnotherClustersNode(t *testing.T) {
	inMemory(t, autoAdmit, func(t *testing.T, c *clustertest.Cluster, _ *journals) {
		c.Crash("n2")
		misroute(c, "other-n2", "other-n1", "n1")
		n, err := cluster.Open(within(t, manyElections), cluster.Config{
			ID: "n2", Bind: "other-n2:7000", Peers: []cluster.Peer{{ID: "n1", RaftAddress: "other-n1:7000"}, {ID: "n2", RaftAddress: "other-n2:7000"}},
			AutoAdmit: true, Network: c.Network.Host("other-n2"), Storage: clustertest.NewDisk("other", 1), FSM: &journal{},
		})
		if err == nil {
			n.Close(t.Context())
			t.Error("the node was admitted")
		}
	})
}

func TestARemovedNodeKeepsTheLastCopyOfALostCluster(t *testing.T) {
	inMemory(t, autoAdmit, func(t *testing.T, c *clustertest.Cluster, _ *journals) {
		c.Start("n4")
		awaitReady(t, c, "n4")
		if err := c.Node("n1").RemoveNode(t.Context(), "n4"); err != nil {
			t.Fatal(err)
		}
		c.WaitExit("n4")
		c.Crash("n4")
		loseDisks(t, c, c.IDs()...)
		awaitReady(t, c, c.IDs()...)
		if _, err := c.OpenContext(within(t, manyElections), "n4"); !errors.Is(err, cluster.ErrRemoved) || c.Disk("n4").Last() == 0 {
			t.Errorf("got %v, want n4 to wait and keep its log", err)
		}
	})
}
