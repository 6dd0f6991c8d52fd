package cluster_test

import (
	"testing"
	"time"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cluster/clustertest"
)

func TestARolledBackNodeAndALaggingOneElectTheIntactNode(t *testing.T) {
	for name, unaware := range map[string]string{"both have met it": "", "only the voter has": "n2", "only the candidate has": "n1"} {
		t.Run(name, func(t *testing.T) {
			r := new(rollback)
			inMemory(t, r.configure, func(t *testing.T, c *clustertest.Cluster, js *journals) {
				r.loseCommits(c)
				c.Crash("n3")
				c.Network.CutBoth("n3", unaware)
				c.Start("n3")
				c.StartAll()
				time.Sleep(time.Millisecond) // they exchange hellos
				c.Node("n2").Campaign()
				if leader := c.WaitLeader().Status().ID; leader != "n3" {
					t.Fatalf("%s was elected", leader)
				}
				c.Network.Heal()
				applyAt(t, c, js, "later", c.IDs()...)
				if !js.of("n1").has("lost") || len(r.reported()) > 0 {
					t.Errorf("n1 has %v; conflicts: %v", js.of("n1").all(), r.reported())
				}
			})
		})
	}
}

func TestTheVoteFloorExpiresWhenItsNodeHasGone(t *testing.T) {
	r := new(rollback)
	inMemory(t, r.configure, func(t *testing.T, c *clustertest.Cluster, js *journals) {
		r.loseCommits(c)
		c.Crash("n3")
		c.Start("n3")
		c.StartAll()
		time.Sleep(time.Millisecond) // they exchange hellos
		c.Crash("n3")
		time.Sleep(10 * cluster.DefaultElectionTimeout)
		if c.Leader() != nil {
			t.Error("a leader was elected without the committed entries")
		}
		applyAt(t, c, js, "later", "n1", "n2")
	})
}

func TestTheVoteFloorCountsOnlyMembersThatAreAhead(t *testing.T) {
	for name, tt := range map[string]struct {
		from, lineage string
		term          uint64
		refused       bool
	}{
		"a member that is ahead":          {"n3", "", 1000, true},
		"a longer log of an earlier term": {"n3", "", 1, false},
		"another lineage":                 {"n3", "restored", 1000, false},
		"not a member":                    {"n9", "", 1000, false},
	} {
		t.Run(name, func(t *testing.T) {
			inMemory(t, nil, func(t *testing.T, c *clustertest.Cluster, _ *journals) {
				c.Node("n3").SendApplied(t.Context(), tt.from, tt.lineage, 1000, tt.term, peer("n1"))
				if err := c.Node("n2").RequestVote(peer("n1")); (err != nil) != tt.refused {
					t.Errorf("got %v, want a refusal: %t", err, tt.refused)
				}
			})
		})
	}
}
