package cluster_test

// These tests check that the founders form one cluster in any start order, and that a node that has lost its
// log or vote never takes part (R15).

import (
	"context"
	"errors"
	"net"
	"os"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cluster/clustertest"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestInitialMembersBootstrapOneCluster(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c, js := threeNodes(t)
		c.Apply([]byte("a"))
		for _, id := range c.IDs() {
			poll.Until(t, id+" applies the entry", func() bool { return js.of(id).has("a") })
			if got := voters(c.Node(id)); !slices.Equal(got, []string{"n1", "n2", "n3"}) {
				t.Errorf("%s knows the voters %v", id, got)
			}
		}
	})
}

func TestSingleNodeBootstrapsAndRestarts(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		var js journals
		c := clustertest.New(t, clustertest.Options{LogStore: logStore, Nodes: 1, FSM: js.make})
		c.Apply([]byte("a"))
		c.Stop("n1")
		c.Start("n1")
		c.Apply([]byte("b"))
		if got := js.of("n1").all(); !slices.Equal(got, []string{"a", "b"}) {
			t.Errorf("after a restart it holds %v", got)
		}
	})
}

// The bootstrap waits for every peer, because a missing one might remember an earlier cluster.
func TestBootstrapWaitsForAllPeers(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		var js journals
		c := clustertest.Prepare(t, clustertest.Options{LogStore: logStore, FSM: js.make})
		var wg sync.WaitGroup
		opened := make(chan string, 2)
		for _, id := range []string{"n1", "n2"} {
			wg.Go(func() {
				c.Start(id)
				opened <- id
			})
		}
		time.Sleep(30 * time.Second)
		synctest.Wait()
		select {
		case id := <-opened:
			t.Fatalf("%s started before n3 responded", id)
		default:
		}
		c.Start("n3")
		wg.Wait()
		c.Apply([]byte("a"))
	})
}

func TestBootstrapSucceedsAfterCanceledAttempt(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		var js journals
		c := clustertest.Prepare(t, clustertest.Options{LogStore: logStore, FSM: js.make})
		if _, err := c.OpenContext(within(t, time.Second), "n1"); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("got %v, want the context's error", err)
		}
		c.StartAll()
		c.Apply([]byte("a"))
	})
}

// inboundOnly is a network on which a node accepts connections but cannot dial.
type inboundOnly struct{ cluster.Network }

func (inboundOnly) Dial(context.Context, string) (net.Conn, error) {
	return nil, errors.New("dialing is disabled")
}

// n3 reports that it is empty, but crashes before it hears from the others. They bootstrap with its
// incarnation in their list, so it can join after a restart.
func TestFounderJoinsAfterCrashBeforeAgreement(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		var js journals
		first := true
		c := clustertest.Prepare(t, clustertest.Options{LogStore: logStore, FSM: js.make, Configure: func(cfg *cluster.Config) {
			if cfg.ID == "n3" && first {
				first = false
				cfg.Network = inboundOnly{cfg.Network}
			}
		}})
		ctx, crash := context.WithCancel(context.Background())
		var wg sync.WaitGroup
		wg.Go(func() {
			if _, err := c.OpenContext(ctx, "n3"); !errors.Is(err, context.Canceled) {
				t.Errorf("n3: got %v, want to be still waiting", err)
			}
		})
		wg.Go(func() { c.Start("n1") })
		c.Start("n2")
		c.Apply([]byte("a"))
		crash()
		wg.Wait()
		c.Start("n3")
		poll.Until(t, "n3 applies the entry", func() bool { return js.of("n3").has("a") })
	})
}

// n3 joins late, after n2 was wiped. n2 reports that it is empty, and n1 reports n2's old incarnation. n3
// must adopt n1's list, so that it rejects n2 even after n1 has crashed.
func TestLateFounderRejectsWipedPeer(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		var js journals
		first := true
		c := clustertest.Prepare(t, clustertest.Options{LogStore: logStore, FSM: js.make, Configure: func(cfg *cluster.Config) {
			if cfg.ID == "n3" && first {
				first = false
				cfg.Network = inboundOnly{cfg.Network}
			}
		}})
		ctx, crash := context.WithCancel(context.Background())
		var wg sync.WaitGroup
		wg.Go(func() { c.OpenContext(ctx, "n3") })
		up := make(chan struct{})
		go func() {
			defer close(up)
			c.Start("n1")
		}()
		c.Start("n2")
		<-up
		crash()
		wg.Wait()

		c.Crash("n2")
		c.Wipe("n2")
		c.Network.CutBoth("n1", "n2")
		wg.Go(func() {
			if _, err := c.OpenContext(within(t, 10*time.Minute), "n2"); !errors.Is(err, cluster.ErrEmptyDisk) {
				t.Errorf("n2 with another disk: got %v, want ErrEmptyDisk", err)
			}
		})
		synctest.Wait()
		c.Start("n3")
		c.Crash("n1")
		wg.Wait()
	})
}

// A wiped node does not start or vote, regardless of which peers are up. The other two nodes keep working.
func TestWipedNodeNeverVotes(t *testing.T) {
	tier.From(t, tier.Verify)
	inVirtualTime(t, func(t *testing.T) {
		c, _ := threeNodes(t)
		c.Apply([]byte("a"))
		wiped := follower(c)
		c.Crash(wiped)
		c.Wipe(wiped)
		if _, err := c.OpenContext(within(t, time.Minute), wiped); !errors.Is(err, cluster.ErrEmptyDisk) {
			t.Fatalf("got %v, want ErrEmptyDisk", err)
		}
		c.Apply([]byte("b"))

		// The wiped node's vote would now complete a majority, so there must be no leader.
		leader := c.WaitLeader().Status().ID
		c.Crash(leader)
		if _, err := c.OpenContext(within(t, time.Minute), wiped); !errors.Is(err, cluster.ErrEmptyDisk) {
			t.Fatalf("got %v, want ErrEmptyDisk", err)
		}
		time.Sleep(time.Minute)
		if l := c.Leader(); l != nil {
			t.Fatalf("%s leads with the vote of a wiped node", l.Status().ID)
		}
		c.Start(leader)
		c.Apply([]byte("c"))
	})
}

// A wiped node must not take its peers' silence to mean that they are empty too.
func TestWipedNodeWaitsWhilePeersAreDown(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c, _ := threeNodes(t)
		for _, id := range c.IDs() {
			c.Crash(id)
		}
		c.Wipe("n2")
		if _, err := c.OpenContext(within(t, time.Minute), "n2"); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("got %v, want the context's error", err)
		}
	})
}

// Two wiped nodes would be a majority, but the third remembers their old disks, so neither starts.
func TestTwoWipedNodesDoNotBootstrap(t *testing.T) {
	tier.From(t, tier.CI)
	inVirtualTime(t, func(t *testing.T) {
		c, _ := threeNodes(t)
		c.Apply([]byte("a"))
		for _, id := range c.IDs() {
			c.Crash(id)
		}
		c.Wipe("n1")
		c.Wipe("n2")
		var wg sync.WaitGroup
		for _, id := range []string{"n1", "n2"} {
			wg.Go(func() {
				if _, err := c.OpenContext(within(t, time.Minute), id); !errors.Is(err, cluster.ErrEmptyDisk) {
					t.Errorf("%s: got %v, want ErrEmptyDisk", id, err)
				}
			})
		}
		c.Start("n3")
		wg.Wait()
		time.Sleep(time.Minute)
		if c.Leader() != nil {
			t.Error("one node of three leads")
		}
	})
}

// If only the log is lost, the identity still shows that the node was a member and may have voted (R15).
func TestNodeWithLostLogDoesNotStart(t *testing.T) {
	for name, lose := range map[string]func(path string) error{
		"removed": os.RemoveAll,
		"truncated": func(path string) error {
			if logStore == cluster.WAL { // The log is a directory, which is emptied instead.
				return errors.Join(os.RemoveAll(path), os.Mkdir(path, 0o700))
			}
			return os.Truncate(path, 0)
		},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T) {
				var js journals
				c := clustertest.New(t, clustertest.Options{LogStore: logStore, FSM: js.make})
				c.Crash("n2")
				path := logPath(c.Config("n2").Dir)
				if err := lose(path); err != nil {
					t.Fatal(err)
				}
				want := cluster.ErrDataLost
				if logStore == cluster.WAL && name == "truncated" {
					want = cluster.ErrCorruptDir // The directory has no segment list.
				}
				if _, err := c.Open("n2"); !errors.Is(err, want) {
					t.Fatalf("got %v, want %v", err, want)
				}
				if info, err := os.Stat(path); err == nil && !info.IsDir() && info.Size() > 0 {
					t.Error("the failed start wrote a new log")
				}
				if files, _ := os.ReadDir(path); len(files) > 0 {
					t.Errorf("the failed start wrote %v", files)
				}
			})
		})
	}
}

func TestDifferentPeerListsDoNotBootstrap(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		var js journals
		c := clustertest.Prepare(t, clustertest.Options{LogStore: logStore, FSM: js.make, Configure: func(cfg *cluster.Config) {
			if cfg.ID == "n3" {
				cfg.Peers[0] = cluster.Peer{ID: "n4", RaftAddress: "n1:7000"}
			}
		}})
		var wg sync.WaitGroup
		failed := make(chan error, 3)
		for _, id := range c.IDs() {
			wg.Go(func() {
				_, err := c.OpenContext(within(t, time.Minute), id)
				failed <- err
			})
		}
		wg.Wait()
		close(failed)
		differ := 0
		for err := range failed {
			switch {
			case err == nil:
				t.Error("a node started")
			case errors.Is(err, cluster.ErrPeersDiffer):
				differ++
			}
		}
		if differ == 0 {
			t.Error("no node says that the peers differ")
		}
	})
}

// A new node that lists members of a running cluster as its peers must be added with AddNode instead.
func TestNonMemberGetsErrNotInvited(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c, _ := threeNodes(t)
		cfg := c.Config("n9")
		cfg.Peers = []cluster.Peer{
			{ID: "n1", RaftAddress: "n1:7000"}, {ID: "n2", RaftAddress: "n2:7000"}, {ID: "n9", RaftAddress: "n9:7000"},
		}
		if _, err := cluster.Open(within(t, time.Minute), cfg); !errors.Is(err, cluster.ErrNotInvited) {
			t.Fatalf("got %v, want ErrNotInvited", err)
		}
	})
}
