package node

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// During a rolling upgrade, the cluster level rises only when every node is upgraded and reachable, and
// transactions from before the upgrade are kept (R10, R12).
func TestLevelRisesAfterTheLastNodeIsUpgraded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		old := map[string]bool{"n1": true, "n2": true, "n3": true}
		driver := &probingDriver{Fakes: participanttest.Fakes{"db": participanttest.NewFake()}, opened: make(chan string, 1)}
		driver.found.Store(probeResult{identity: "db"})
		x := newTestCluster(t, func(x *testCluster) {
			x.extraDriver = driver
			x.adjust = func(id string, c *Config) {
				x.mu.Lock()
				defer x.mu.Unlock()
				if old[id] {
					c.Cluster.Level = uint32(fsm.LevelFirst)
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
				if level := n.Machine.Level(); level != fsm.LevelFirst {
					t.Errorf("%s is at level %d", n.cfg.Cluster.ID, level)
				}
			}
		}

		// A leader on the old version could not read the configurations that are registered below.
		register := func(config string) error {
			return x.atLeader(func(n *Node) error {
				_, err := n.PutParticipant(x.ctx(), fsm.Operator{}, participants.Registration{Name: "db", Driver: "probed", Config: []byte(config)})
				return err
			})
		}

		first := transfer(newID())
		x.submit(first)
		wantBlocked("levels only up to 1")
		upgrade("n1")
		upgrade("n2")
		newConfigs := []string{`{"returns": "rows"}`, `{"types": {}}`, `{"prepare_last": true}`}
		for _, config := range newConfigs {
			if err := register(config); !errors.Is(err, fsm.ErrLevel) {
				t.Errorf("%s is registered while an old node may lead: %v", config, err)
			}
		}
		wantBlocked("levels only up to 1")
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
		for _, config := range newConfigs {
			if err := register(config); err != nil {
				t.Errorf("%s is refused although all nodes can read it: %v", config, err)
			}
		}
		x.submit(transfer(newID()))
		x.awaitSameOutcome(first.ID)
	})
}

// The audit trail needs a higher level than the initial one, but it must include the first registrations.
func TestNewClusterAuditsItsFirstActions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := newTestCluster(t, func(*testCluster) {})
		m := x.leader(nil).Machine
		trail, _ := m.Trail(0, 0, 100)
		if puts := m.Stats().Participants; len(trail) != puts || puts == 0 {
			t.Errorf("%d of %d registrations are recorded, at level %d", len(trail), puts, m.Level())
		}
	})
}
