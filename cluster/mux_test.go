package cluster_test

// These tests check that malformed or idle connections do not harm a node, that a node at the wrong address
// is detected, and that Close leaves nothing running.

import (
	"context"
	"encoding/binary"
	"io"
	"net"
	"runtime"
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

func TestMalformedConnectionsAreClosed(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c, _ := threeNodes(t)
		client := c.Network.Host("stranger")
		for what, sent := range map[string][]byte{
			"nothing":             nil,
			"HTTP":                []byte("GET / HTTP/1.1\r\n\r\n"),
			"a frame too long":    binary.BigEndian.AppendUint32([]byte("H"), 1<<31),
			"a truncated frame":   binary.BigEndian.AppendUint32([]byte("H"), 100),
			"invalid JSON":        append(binary.BigEndian.AppendUint32([]byte("H"), 3), "{]}"...),
			"an invalid Raft RPC": []byte("R\xff\xff\xff\xff"),
		} {
			conn, err := client.Dial(within(t, time.Minute), clustertest.Address("n1"))
			if err != nil {
				t.Fatal(err)
			}
			conn.Write(sent)
			conn.SetDeadline(time.Now().Add(time.Minute))
			if answer, err := io.ReadAll(conn); len(answer) > 0 || err != nil {
				t.Errorf("%s: got %q and %v, want the connection closed", what, answer, err)
			}
			conn.Close()
		}
		c.Apply([]byte("a"))
	})
}

// The number of connections that send nothing is limited, and they time out.
func TestIdleConnectionsAreBounded(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c, _ := threeNodes(t)
		c.Apply([]byte("a"))
		before := runtime.NumGoroutine()
		var idle []net.Conn
		for range 2000 {
			conn, err := c.Network.Host("stranger").Dial(within(t, time.Minute), clustertest.Address("n1"))
			if err != nil {
				t.Fatal(err)
			}
			idle = append(idle, conn)
		}
		synctest.Wait()
		if got := runtime.NumGoroutine() - before; got > 600 {
			t.Errorf("2000 silent connections hold %d goroutines", got)
		}
		time.Sleep(10 * time.Second)
		c.Apply([]byte("b"))
		for _, conn := range idle {
			conn.Close()
		}
	})
}

// n1's peer list has the addresses of n2 and n3 swapped.
func TestOpenDetectsWrongNodeAtPeerAddress(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		var js journals
		c := clustertest.Prepare(t, clustertest.Options{LogStore: logStore, FSM: js.make, Configure: func(cfg *cluster.Config) {
			if cfg.ID == "n1" {
				cfg.Peers[1].RaftAddress, cfg.Peers[2].RaftAddress = cfg.Peers[2].RaftAddress, cfg.Peers[1].RaftAddress
			} else {
				cfg.Network = inboundOnly{cfg.Network} // otherwise they could detect the mistake first
			}
		}})
		var wg sync.WaitGroup
		defer wg.Wait()
		for _, id := range []string{"n2", "n3"} {
			wg.Go(func() { c.OpenContext(within(t, 10*time.Second), id) })
		}
		_, err := c.OpenContext(within(t, time.Minute), "n1")
		if err == nil || !strings.Contains(err.Error(), "is configured as node") {
			t.Errorf("got %v", err)
		}
	})
}

// A member that advertises a new address without a peer list cannot be found by its peers, so it must not
// start.
func TestOpenRejectsChangedAdvertiseAddress(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c, _ := threeNodes(t)
		c.Crash("n2")
		cfg := c.Config("n2")
		cfg.Peers, cfg.Bind = nil, "n2:7001"
		if _, err := cluster.Open(within(t, time.Minute), cfg); err == nil || !strings.Contains(err.Error(), "use the original address") {
			t.Errorf("got %v", err)
		}
	})
}

// This test uses TCP and real time.
func TestCloseLeavesNothingRunning(t *testing.T) {
	tier.From(t, tier.CI)
	before := runtime.NumGoroutine()
	for range 3 {
		n, err := cluster.Open(within(t, time.Minute), singleNodeConfig(t, "n1", t.TempDir()))
		if err != nil {
			t.Fatal(err)
		}
		changes, cancel := n.LeaderChanges()
		for _, ok := n.Leader(); !ok; _, ok = n.Leader() {
			<-changes
		}
		cancel()
		n.Lead(func(ctx context.Context, _ uint64) { <-ctx.Done() })
		if _, _, err := n.Apply([]byte("a")).Wait(within(t, time.Minute)); err != nil {
			t.Fatal(err)
		}
		if err := n.Close(context.Background()); err != nil {
			t.Fatal(err)
		}
	}
	poll.Until(t, "the goroutines end", func() bool { return runtime.NumGoroutine() <= before })
}
