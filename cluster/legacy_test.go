package cluster_test

// These tests imitate the releases without a handshake. The upgrade tests in cmd/internal/tests/e2e run the
// real ones.

import (
	"bytes"
	"context"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cluster/clustertest"
	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// legacyNetwork hides the hello in both directions, so that a node and its peers take each other for legacy peers.
type legacyNetwork struct {
	cluster.Network
	// detours maps an address to the one that Raft connections reach. Info requests are not affected.
	detours *sync.Map
}

func (n legacyNetwork) Dial(ctx context.Context, address string) (net.Conn, error) {
	c, err := n.Network.Dial(ctx, address)
	if err != nil {
		return nil, err
	}
	if to, ok := n.detours.Load(address); ok {
		if detour, err := n.Network.Dial(ctx, to.(string)); err == nil {
			return &legacyConn{Conn: c, usual: c, detour: detour}, nil
		}
	}
	return &legacyConn{Conn: c, usual: c, detour: c}, nil
}

func (n legacyNetwork) Listen(address string) (net.Listener, error) {
	l, err := n.Network.Listen(address)
	return legacyListener{l}, err
}

type legacyListener struct{ net.Listener }

func (l legacyListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	return &legacyConn{Conn: c, usual: c, detour: c}, err
}

type legacyConn struct {
	net.Conn      // one of the two below
	usual, detour net.Conn
}

func hideHello(p []byte) []byte { return bytes.ReplaceAll(p, []byte(`"hello"`), []byte(`"other"`)) }

func (c *legacyConn) Write(p []byte) (int, error) {
	if string(p) == "R" {
		c.Conn = c.detour
	}
	return c.Conn.Write(hideHello(p))
}

func (c *legacyConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	return copy(p, hideHello(p[:n])), err
}

func (c *legacyConn) Close() error {
	c.detour.Close()
	return c.usual.Close()
}

func TestEachNodeCanBeUpgradedAndRolledBack(t *testing.T) {
	legacy := true
	configure := func(cfg *cluster.Config) {
		if legacy {
			cfg.Network = legacyNetwork{cfg.Network, new(sync.Map)}
		}
	}
	inMemory(t, configure, func(t *testing.T, c *clustertest.Cluster, js *journals) {
		for _, step := range []string{"upgrade ", "roll back "} {
			legacy = !legacy
			for _, id := range c.IDs() {
				c.Stop(id)
				c.Start(id)
				makeLeader(t, c, id)
				applyAt(t, c, js, step+id, c.IDs()...)
			}
		}
	})
}

// The address changes its owner between the info request and the Raft connection.
func TestALegacyConnectionToTheWrongNodeIsNotUsed(t *testing.T) {
	for name, reached := range map[string]string{"the sender": "n1", "another member": "n3"} {
		t.Run(name, func(t *testing.T) {
			var detours sync.Map
			configure := func(cfg *cluster.Config) { cfg.Network = legacyNetwork{cfg.Network, &detours} }
			inMemory(t, configure, func(t *testing.T, c *clustertest.Cluster, js *journals) {
				term := c.Node("n1").Status().Term
				detours.Store(clustertest.Address("n2"), clustertest.Address(reached))
				c.Crash("n2")
				c.Start("n2")
				applyAt(t, c, js, "meanwhile", "n1", "n3")
				time.Sleep(manyElections)
				if got := c.Node("n1").Status().Term; got != term {
					t.Errorf("the term rose from %d to %d", term, got)
				}
				detours.Clear()
				poll.Until(t, "n2 catches up", func() bool { return js.of("n2").has("meanwhile") })
			})
		})
	}
}

func TestAnUpgradedClusterRefusesLegacyConnections(t *testing.T) {
	inMemory(t, nil, func(t *testing.T, c *clustertest.Cluster, _ *journals) {
		for _, id := range c.IDs() {
			c.Crash(id)
		}
		n1, outsider := c.Start("n1"), fakeVoter(t, c.Network, "outsider")
		for _, id := range []string{"n1", "n2", "n9"} {
			heartbeat := &raft.AppendEntriesRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: 3, ID: []byte(id), Addr: []byte("x:1")}, Term: 99}
			if outsider.AppendEntries("n1", scriptTarget, heartbeat, new(raft.AppendEntriesResponse)) == nil || n1.Status().Term == 99 {
				t.Errorf("n1 accepted a heartbeat in the name of %s", id)
			}
		}
	})
}
