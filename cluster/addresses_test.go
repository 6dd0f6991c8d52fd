package cluster_test

import (
	"errors"
	"testing"
	"time"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cluster/clustertest"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// All nodes move to new addresses, two of them to addresses that other members had. They find each other from
// the peer list alone and keep their data. A wiped node is still rejected (R15).
func TestNodesFindEachOtherAtNewAddresses(t *testing.T) {
	tier.From(t, tier.Verify)
	inVirtualTime(t, func(t *testing.T) {
		js := new(journals)
		hosts := map[string]string{"n1": "n1", "n2": "n2", "n3": "n3", "n4": "n4"}
		n4HasPeers := false
		var c *clustertest.Cluster
		c = clustertest.Prepare(t, clustertest.Options{LogStore: logStore, FSM: js.make, Configure: func(cfg *cluster.Config) {
			cfg.Network, cfg.Bind = c.Network.Host(hosts[cfg.ID]), clustertest.Address(hosts[cfg.ID])
			if cfg.ID == "n4" && n4HasPeers {
				for id := range hosts {
					cfg.Peers = append(cfg.Peers, cluster.Peer{ID: id})
				}
			}
			for i, p := range cfg.Peers {
				cfg.Peers[i].RaftAddress = clustertest.Address(hosts[p.ID])
			}
		}})
		c.StartAll()
		c.Apply([]byte("before"))
		for _, id := range c.IDs() {
			c.Stop(id)
		}
		hosts["n1"], hosts["n2"], hosts["n3"] = "n2", "n3", "new"
		c.StartAll()
		c.Apply([]byte("after"))
		for _, id := range c.IDs() {
			poll.Until(t, id+" has all", func() bool { return js.of(id).has("before") && js.of(id).has("after") })
		}

		// Each of them can lead.
		for _, id := range c.IDs() {
			if leader := c.WaitLeader(); leader.Status().ID != id {
				if err := leader.TransferLeadership(within(t, time.Minute), id); err != nil {
					t.Errorf("to %s: %v", id, err)
				}
			}
		}

		// So can a node that is added now, once it has the list.
		addNode(t, c, "n4")
		c.Stop("n4")
		n4HasPeers = true
		c.Start("n4")
		c.Apply([]byte("to n4 too"))
		poll.Until(t, "n4 has all", func() bool { return js.of("n4").has("to n4 too") })
		if err := c.WaitLeader().TransferLeadership(within(t, time.Minute), "n4"); err != nil {
			t.Error(err)
		}
		c.Apply([]byte("by n4"))
		if leader := c.WaitLeader().Status().ID; leader != "n4" {
			t.Errorf("%s leads", leader)
		}

		empty := follower(c)
		c.Stop(empty)
		c.Wipe(empty)
		if _, err := c.Open(empty); !errors.Is(err, cluster.ErrEmptyDisk) {
			t.Errorf("an empty disk: %v", err)
		}
	})
}
