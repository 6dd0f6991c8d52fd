package node

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"google.golang.org/protobuf/proto"

	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/fsmpb"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// During a rolling upgrade, the cluster level rises only when every node is upgraded and reachable, and
// transactions from before the upgrade are kept (R10, R12).
func TestLevelRisesAfterTheLastNodeIsUpgraded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const previous = fsm.Newest - 1
		old := map[string]bool{"n1": true, "n2": true, "n3": true}
		x := newTestCluster(t, func(x *testCluster) {
			x.adjust = func(id string, c *Config) {
				x.mu.Lock()
				defer x.mu.Unlock()
				if c.Cluster.MinLevel = uint32(previous); old[id] {
					c.Cluster.Level = uint32(previous)
				}
			}
		})
		upgrade := func(id string) {
			x.mu.Lock()
			delete(old, id)
			x.mu.Unlock()
			x.stop(id)
			x.start(id)
		}
		wantBlocked := func(why string) {
			t.Helper()
			poll.Until(t, "the level to be blocked by: "+why, func() bool {
				err := x.leader(nil).tryToRaiseLevel(x.ctx())
				if err == nil {
					t.Fatal("the level was raised")
				}
				return strings.Contains(err.Error(), why)
			})
			for _, n := range x.all() {
				poll.Until(t, n.cfg.Cluster.ID+" to apply the first level", func() bool { return n.Machine.Level() >= previous })
				if level := n.Machine.Level(); level != previous {
					t.Errorf("%s is at level %d", n.cfg.Cluster.ID, level)
				}
			}
		}

		first := transfer(newID())
		x.submit(first)
		wantBlocked(fmt.Sprint("levels only up to ", previous))
		upgrade("n1")
		upgrade("n2")
		wantBlocked(fmt.Sprint("levels only up to ", previous))
		x.stop("n3")
		wantBlocked("the node is unreachable: n3")
		upgrade("n3")
		poll.Until(t, "the newest level everywhere", func() bool {
			for _, n := range x.all() {
				if n.Machine.Level() != fsm.Newest {
					return false
				}
			}
			return true
		})
		x.submit(transfer(newID()))
		x.awaitSameOutcome(first.ID)
	})
}

// levelBefore returns the highest level that cannot log a command. A node with that level writes the data of an old release.
func levelBefore(t *testing.T, c fsm.Command) fsm.Level {
	t.Helper()
	var entry fsmpb.Entry
	raw, err := fsm.Encode(fsm.Entry{Header: txn.Header{Epoch: 1}, Commands: []fsm.Command{c}})
	if err = errors.Join(err, proto.Unmarshal(raw, &entry)); err != nil {
		t.Fatal(err)
	}
	return fsm.Level(entry.GetVersion()) - 1
}

func TestNewClusterHasKeysAndAnAuditTrailWhileANodeIsDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := newTestCluster(t, func(x *testCluster) {
			x.founded = func() {
				if x.stop("n3"); slices.ContainsFunc(x.all(), func(n *Node) bool { return n.Machine.Level() >= fsm.Baseline }) {
					t.Fatal("n3 has stopped too late")
				}
			}
		})
		m := x.leader(nil).Machine
		trail, _ := m.Trail(0, 0, 100)
		if puts := m.Stats().Participants; len(trail) != puts || puts == 0 {
			t.Errorf("%d of %d registrations are recorded", len(trail), puts)
		}
		keyed := transfer(txn.TxID{})
		keyed.Key = "order-1"
		if r := x.submit(keyed); r.Decision() != txn.Commit {
			t.Errorf("the keyed request has ended as %s", r.Decision())
		}
	})
}
