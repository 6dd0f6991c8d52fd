package cluster_test

// These tests check that membership changes go through the leader, that an added node catches up before it
// votes, that a known id cannot return with a different disk (R15), and that a removed node stops.

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cluster/clustertest"
	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// addNode starts a node without peers and has the leader add it.
func addNode(t *testing.T, c *clustertest.Cluster, id string) {
	t.Helper()
	opened := make(chan struct{})
	go func() {
		defer close(opened)
		c.Start(id)
	}()
	poll.Until(t, id+" is added", func() bool {
		err := c.WaitLeader().AddNode(within(t, time.Minute), peer(id))
		if err != nil && !errors.Is(err, cluster.ErrUnreachable) {
			t.Fatal(err)
		}
		return err == nil
	})
	<-opened
}

func peer(id string) cluster.Peer {
	return cluster.Peer{ID: id, RaftAddress: clustertest.Address(id)}
}

// A fourth node is added to a cluster with a backlog. It receives every entry, and rejoins automatically after a
// restart.
func TestAddNode(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c, js := threeNodes(t)
		for i := range 200 {
			c.Apply(fmt.Append(nil, i))
		}
		addNode(t, c, "n4")
		if got := voters(c.WaitLeader()); !slices.Equal(got, []string{"n1", "n2", "n3", "n4"}) {
			t.Fatalf("voters %v", got)
		}
		poll.Until(t, "n4 applies the existing entries", func() bool { return len(js.of("n4").all()) == 200 })

		c.Crash("n4")
		c.Start("n4") // no second AddNode is needed
		c.Apply([]byte("more"))
		poll.Until(t, "n4 follows after its restart", func() bool { return js.of("n4").has("more") })
	})
}

// A delayed admission for a node's previous disk must not admit its new one (R15).
func TestAdmissionForAnotherIncarnationIsRejected(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c, _ := threeNodes(t)
		opened := make(chan struct{})
		go func() {
			defer close(opened)
			c.Start("n4")
		}()
		late := `{"version":1,"id":"n1","incarnation":"x","admit":{"id":"n4","incarnation":"the disk before"}}`
		var response string
		poll.Until(t, "n4 answers", func() bool {
			var err error
			response, err = sendRequest(t, c, "n4", late)
			return err == nil
		})
		if !strings.Contains(response, "a different data directory") {
			t.Errorf("n4 accepted an admission for another disk: %s", response)
		}
		select {
		case <-opened:
			t.Error("n4 started although no leader added it")
		default:
		}
		poll.Until(t, "n4 is added", func() bool {
			return c.WaitLeader().AddNode(within(t, time.Minute), peer("n4")) == nil
		})
		<-opened
	})
}

// sendRequest sends a raw info request to a node and returns the raw response.
func sendRequest(t *testing.T, c *clustertest.Cluster, to, request string) (string, error) {
	t.Helper()
	conn, err := c.Network.Host("stranger").Dial(within(t, time.Minute), clustertest.Address(to))
	if err != nil {
		return "", err
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(time.Minute))
	frame := binary.BigEndian.AppendUint32([]byte("H"), uint32(len(request)))
	if _, err := conn.Write(append(frame, request...)); err != nil {
		return "", err
	}
	answer, err := io.ReadAll(conn)
	return string(answer), err
}

// The leader has compacted the entries that the new node needs, so it sends a snapshot.
func TestAddedNodeCatchesUpFromSnapshot(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		var js journals
		c := clustertest.New(t, clustertest.Options{LogStore: logStore, FSM: js.make, Configure: func(cfg *cluster.Config) {
			cfg.SnapshotThreshold, cfg.TrailingLogs, cfg.SnapshotInterval = 20, 1, time.Second
		}})
		for i := range 100 {
			c.Apply(fmt.Append(nil, i))
			time.Sleep(100 * time.Millisecond) // snapshots happen meanwhile
		}
		addNode(t, c, "n4")
		poll.Until(t, "n4 applies the existing entries", func() bool { return len(js.of("n4").all()) == 100 })
		c.Crash("n4")
		c.Start("n4")
		poll.Until(t, "n4 has it after its restart", func() bool { return len(js.of("n4").all()) == 100 })
	})
}

// Each invalid request gets its own error and leaves the membership unchanged.
func TestAddNodeRejectsInvalidRequests(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c, _ := threeNodes(t)
		leader := c.WaitLeader()
		for _, refusal := range []struct {
			what string
			peer cluster.Peer
			want error
		}{
			{"no id", cluster.Peer{RaftAddress: "n4:7000"}, cluster.ErrInvalidPeer},
			{"a bad address", cluster.Peer{ID: "n4", RaftAddress: "n4"}, cluster.ErrInvalidPeer},
			{"an unreachable node", peer("n4"), cluster.ErrUnreachable},
			{"a member", peer("n2"), cluster.ErrAlreadyMember},
			{"another id at a member's address", cluster.Peer{ID: "n4", RaftAddress: "n2:7000"}, cluster.ErrWrongNode},
		} {
			if err := leader.AddNode(within(t, time.Minute), refusal.peer); !errors.Is(err, refusal.want) {
				t.Errorf("%s: got %v, want %v", refusal.what, err, refusal.want)
			}
		}
		if err := c.Node(follower(c)).AddNode(within(t, time.Minute), peer("n4")); !errors.Is(err, cluster.ErrNotLeader) {
			t.Errorf("at a follower: got %v, want ErrNotLeader", err)
		}
		if got := len(leader.Status().Members); got != 3 {
			t.Errorf("%d members", got)
		}
	})
}

// n4 was a member and comes back with an empty disk. It does not start, and cannot be added until it is
// removed.
func TestAddNodeRefusesAKnownIDWithAnEmptyDisk(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c, js := threeNodes(t)
		addNode(t, c, "n4")
		c.Crash("n4")
		c.Wipe("n4")
		ctx, cancel := context.WithCancel(context.Background())
		defer cancel()
		var wg sync.WaitGroup
		wg.Go(func() { c.OpenContext(ctx, "n4") })
		time.Sleep(time.Second)
		leader := c.WaitLeader()
		if err := leader.AddNode(within(t, time.Minute), peer("n4")); !errors.Is(err, cluster.ErrEmptyDisk) {
			t.Fatalf("got %v, want ErrEmptyDisk", err)
		}
		if c.Node("n4") != nil {
			t.Fatal("n4 runs with an empty disk")
		}
		if err := leader.RemoveNode(within(t, time.Minute), "n4"); err != nil {
			t.Fatal(err)
		}
		if err := leader.AddNode(within(t, time.Minute), peer("n4")); err != nil {
			t.Fatal(err)
		}
		wg.Wait()
		c.Apply([]byte("a"))
		poll.Until(t, "n4 follows", func() bool { return js.of("n4").has("a") })
	})
}

// A member of another cluster is not empty: it has that cluster's log and votes.
func TestAddNodeRefusesAnotherClustersNode(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c, _ := threeNodes(t)
		cfg := c.Config("x1")
		cfg.Peers = []cluster.Peer{peer("x1")}
		other, err := cluster.Open(within(t, time.Minute), cfg)
		if err != nil {
			t.Fatal(err)
		}
		defer other.Close(context.Background())
		if err := c.WaitLeader().AddNode(within(t, time.Minute), peer("x1")); !errors.Is(err, cluster.ErrNotEmpty) {
			t.Fatalf("got %v, want ErrNotEmpty", err)
		}
	})
}

// raftBlocker is a network that drops incoming Raft connections while blocked is set. Info requests still
// work.
type raftBlocker struct {
	cluster.Network
	blocked *atomic.Bool
}

func (h raftBlocker) Listen(address string) (net.Listener, error) {
	l, err := h.Network.Listen(address)
	return raftBlockerListener{l, h.blocked}, err
}

type raftBlockerListener struct {
	net.Listener
	blocked *atomic.Bool
}

func (l raftBlockerListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	return raftBlockerConn{c, l.blocked}, err
}

type raftBlockerConn struct {
	net.Conn
	blocked *atomic.Bool
}

func (c raftBlockerConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if len(p) == 1 && n == 1 && p[0] == 'R' && c.blocked.Load() { // the connection's protocol byte
		return 0, net.ErrClosed
	}
	return n, err
}

// The new node is admitted but receives no entries. It stays a non-voter, which does not delay commits, and a
// second AddNode completes the change.
func TestAddNodeResumesAfterTimeout(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		var js journals
		var blocked atomic.Bool
		c := clustertest.New(t, clustertest.Options{LogStore: logStore, FSM: js.make, Configure: func(cfg *cluster.Config) {
			if cfg.ID == "n4" {
				cfg.Network = raftBlocker{cfg.Network, &blocked}
			}
		}})
		leader := c.WaitLeader()
		blocked.Store(true)
		opened := make(chan struct{})
		go func() {
			defer close(opened)
			c.Start("n4")
		}()
		synctest.Wait() // it waits to be added
		err := leader.AddNode(within(t, 10*time.Second), peer("n4"))
		if !errors.Is(err, context.DeadlineExceeded) || !errors.Is(err, cluster.ErrUnknown) {
			t.Fatalf("got %v, want the context's error and ErrUnknown", err)
		}
		<-opened
		if got := len(leader.Status().Members); got != 4 || len(voters(leader)) != 3 {
			t.Fatalf("%d members with the voters %v", got, voters(leader))
		}
		index, _ := c.Apply([]byte("a"))
		blocked.Store(false)
		if err := leader.AddNode(within(t, time.Minute), peer("n4")); err != nil {
			t.Fatal(err)
		}
		if got := voters(leader); len(got) != 4 {
			t.Errorf("voters %v", got)
		}
		if got := c.Node("n4").Status().LastIndex; got < index {
			t.Errorf("n4 votes, and holds entries up to %d of %d", got, index)
		}
	})
}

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

// Like a founder, an added node may have voted, so it must not start without its log.
func TestAddedNodeThatLostItsLogDoesNotStart(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c, _ := threeNodes(t)
		addNode(t, c, "n4")
		c.Crash("n4")
		if err := os.RemoveAll(logPath(c.Config("n4").Dir)); err != nil {
			t.Fatal(err)
		}
		if _, err := c.Open("n4"); !errors.Is(err, cluster.ErrDataLost) {
			t.Fatalf("got %v, want ErrDataLost", err)
		}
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
	inVirtualTime(t, func(t *testing.T) {
		c, js := threeNodes(t)
		away := follower(c)
		c.Isolate(away)
		time.Sleep(10 * time.Minute)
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

// Every node can look up the address at which the leader serves clients.
func TestAPIAddress(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c, _ := threeNodes(t)
		leader := c.WaitLeader().Status().ID
		for _, id := range c.IDs() {
			poll.Until(t, id+" knows the leader", func() bool { l, ok := c.Node(id).Leader(); return ok && l.ID == leader })
			l, _ := c.Node(id).Leader()
			got, err := c.Node(id).APIAddress(within(t, time.Minute), l.RaftAddress)
			if err != nil || got != "api."+leader {
				t.Errorf("%s: got %q, %v", id, got, err)
			}
		}
		if _, err := c.Node("n1").APIAddress(within(t, time.Minute), "n9:7000"); !errors.Is(err, cluster.ErrUnreachable) {
			t.Errorf("an unreachable address: %v", err)
		}
	})
}
