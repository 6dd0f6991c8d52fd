package cluster_test

// These tests imitate old releases. The upgrade tests in cmd/internal/tests/e2e run a real one.

import (
	"bytes"
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cluster/clustertest"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// hidingNetwork renames a field in the requests that a node sends, so that its peers ignore the field.
type hidingNetwork struct {
	cluster.Network
	field string
}

func (n hidingNetwork) Dial(ctx context.Context, address string) (net.Conn, error) {
	c, err := n.Network.Dial(ctx, address)
	if err != nil {
		return nil, err
	}
	return hidingConn{c, []byte(`"` + n.field + `"`)}, nil
}

type hidingConn struct {
	net.Conn
	field []byte
}

func (c hidingConn) Write(p []byte) (int, error) {
	return c.Conn.Write(bytes.ReplaceAll(p, c.field, append([]byte(`"_`), c.field[2:]...)))
}

// atLevels gives each node a release that needs peers of at least its own level.
func atLevels(levels map[string]uint32) func(*cluster.Config) {
	return func(cfg *cluster.Config) { cfg.Level, cfg.MinLevel = levels[cfg.ID], levels[cfg.ID] }
}

func checkTooOld(t *testing.T, err error, id string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), "node "+id+" runs a release before 0.7.0") || !strings.Contains(err.Error(), "stop all nodes") {
		t.Errorf("got %v, want an error that says that %s is too old", err, id)
	}
}

func TestOldPeersAreRefusedUntilAllNodesAreUpgraded(t *testing.T) {
	tier.From(t, tier.Verify)
	levels := map[string]uint32{}
	inMemory(t, atLevels(levels), func(t *testing.T, c *clustertest.Cluster, js *journals) {
		upgrade := func(id string) {
			c.Stop(id)
			levels[id] = 1
			c.Start(id)
			time.Sleep(manyElections)
		}
		applyAt(t, c, js, "before", c.IDs()...)
		upgrade("n3")
		err := c.Node("n3").Ask(t.Context(), peer("n1"))
		if checkTooOld(t, err, "n1"); !errors.Is(err, cluster.ErrTooOld) {
			t.Errorf("got %v, want ErrTooOld", err)
		}
		checkTooOld(t, c.Node("n1").Ask(t.Context(), peer("n3")), "n1")
		applyAt(t, c, js, "old majority", "n1", "n2")
		time.Sleep(manyElections)
		if js.of("n3").has("old majority") {
			t.Error("n3 follows an old leader")
		}

		upgrade("n2")
		applyAt(t, c, js, "new majority", "n2", "n3")
		time.Sleep(manyElections)
		if js.of("n1").has("new majority") {
			t.Error("an old node has received a new leader's entry")
		}

		upgrade("n1")
		applyAt(t, c, js, "after", c.IDs()...)
		for _, id := range c.IDs() {
			for _, entry := range []string{"before", "old majority", "new majority"} {
				if !js.of(id).has(entry) {
					t.Errorf("%s lacks the entry %q", id, entry)
				}
			}
		}
	})
}

func TestAnEmptyNodeDoesNotJoinOldPeers(t *testing.T) {
	tier.From(t, tier.CI)
	levels := map[string]uint32{}
	inMemory(t, func(cfg *cluster.Config) { autoAdmit(cfg); atLevels(levels)(cfg) }, func(t *testing.T, c *clustertest.Cluster, _ *journals) {
		c.Crash("n2")
		c.Wipe("n2")
		levels["n2"] = 1
		_, err := c.OpenContext(within(t, time.Minute), "n2")
		checkTooOld(t, err, "n1")
	})
}

func TestAPeerWithoutAHandshakeIsRefused(t *testing.T) {
	var hidden string
	inMemory(t, func(cfg *cluster.Config) {
		if hidden != "" {
			cfg.Network = hidingNetwork{cfg.Network, hidden}
		}
	}, func(t *testing.T, c *clustertest.Cluster, _ *journals) {
		c.Stop("n1")
		hidden = "hello" // The peers then respond to n1 without one.
		c.Start("n1")
		checkTooOld(t, c.Node("n1").Ask(t.Context(), peer("n2")), "n2")
		heartbeat := &raft.AppendEntriesRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: 3, ID: []byte("n2"), Addr: []byte("x:1")}, Term: 99}
		err := fakeVoter(t, c.Network, "outsider").AppendEntries("n1", scriptTarget, heartbeat, new(raft.AppendEntriesResponse))
		if err == nil || c.Node("n1").Status().Term == 99 {
			t.Error("n1 accepted a heartbeat without a handshake")
		}
	})
}

func TestAnOldLeaderCannotMakeANewNodeAVoter(t *testing.T) {
	tier.From(t, tier.Verify)
	inMemory(t, func(cfg *cluster.Config) { cfg.Network = hidingNetwork{cfg.Network, "applied"} }, func(t *testing.T, c *clustertest.Cluster, js *journals) {
		startWaiting(t, c, "n4")
		if err := c.Node("n1").AddNode(within(t, time.Minute), peer("n4")); err == nil || js.of("n4").has("first") {
			t.Errorf("AddNode returned %v, and n4 has applied %v", err, js.of("n4").all())
		}
		checkTooOld(t, c.Node("n1").Ask(t.Context(), peer("n4")), "n1")
	})
}

// The requests of 0.6.0 and of 0.7.0 both lack the level, and only the second may give a new node a vote.
func TestALeaderThatOmitsItsLevelPromotesANodeOnlyIfItIsNewEnough(t *testing.T) {
	tier.From(t, tier.Verify)
	for name, level := range map[string]uint32{"too old": 1, "new enough": 2} {
		t.Run(name, func(t *testing.T) {
			levels := map[string]uint32{"n1": level, "n2": level, "n3": level, "n4": 2}
			inMemory(t, func(cfg *cluster.Config) {
				atLevels(levels)(cfg)
				cfg.Network = hidingNetwork{cfg.Network, "level"}
			}, func(t *testing.T, c *clustertest.Cluster, _ *journals) {
				startWaiting(t, c, "n4")
				err := c.Node("n1").AddNode(within(t, time.Minute), peer("n4"))
				votes := slices.ContainsFunc(c.Node("n1").Status().Members, func(m cluster.Member) bool { return m.ID == "n4" && m.Voter })
				if want := level == levels["n4"]; votes != want || (err == nil) != want {
					t.Errorf("AddNode returned %v, and n4 has a vote: %t", err, votes)
				}
				if level < levels["n4"] {
					checkTooOld(t, c.Node("n1").Ask(t.Context(), peer("n4")), "n1")
				}
			})
		})
	}
}
