package cluster_test

// These tests check that an added node catches up before it votes, and that a known id cannot return with a
// different disk (R15).

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cluster/clustertest"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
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
	tier.From(t, tier.CI)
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
	tier.From(t, tier.CI)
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
	if bytes.Contains(p[:n], []byte(`"next":"raft"`)) && c.blocked.Load() {
		return 0, net.ErrClosed
	}
	return n, err
}

// The new node is admitted but receives no entries. It stays a non-voter, which does not delay commits, and a
// second AddNode completes the change.
func TestAddNodeResumesAfterTimeout(t *testing.T) {
	tier.From(t, tier.CI)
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
