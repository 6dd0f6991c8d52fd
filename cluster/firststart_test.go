package cluster_test

import (
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cluster/clustertest"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// journalOf is a journal with a cluster ID.
type journalOf struct {
	journal
	cluster string
}

func (j *journalOf) ClusterID() string { return j.cluster }

// withRestore runs a test on the cluster "shop". restore stops a node and gives it a restored directory.
func withRestore(t *testing.T, test func(t *testing.T, c *clustertest.Cluster, restore func(id, clusterID string))) {
	synctest.Test(t, func(t *testing.T) {
		dirs := map[string]string{}
		c := clustertest.New(t, clustertest.Options{
			Memory: true, FSM: func(string) raft.FSM { return &journalOf{cluster: "shop"} },
			Configure: func(cfg *cluster.Config) {
				if dir, ok := dirs[cfg.ID]; ok {
					cfg.Storage, cfg.Dir, cfg.DiskReserve = nil, dir, 1
				}
			},
		})
		makeLeader(t, c, "n2")
		c.Apply([]byte("first"))
		time.Sleep(time.Second) // every node applies it
		test(t, c, func(id, clusterID string) {
			c.Crash(id)
			dirs[id] = t.TempDir()
			node := cluster.SingleNode{ID: id, RaftAddress: clustertest.Address(id), Term: 1000, Index: 3, State: &journalOf{cluster: clusterID}}
			if err := cluster.Restore(dirs[id], cluster.WithoutHistory(node), hclog.NewNullLogger()); err != nil {
				t.Fatal(err)
			}
		})
	})
}

func TestARestoredNodeStartsUnlessItsPeersCanServe(t *testing.T) {
	tier.From(t, tier.CI)
	for name, tt := range map[string]struct {
		clusterID string
		prepare   func(*clustertest.Cluster)
		want      error
	}{
		"a healthy cluster":           {"shop", func(*clustertest.Cluster) {}, cluster.ErrClusterRunning},
		"an unknown cluster ID":       {"", func(*clustertest.Cluster) {}, cluster.ErrClusterRunning},
		"a majority without a leader": {"shop", func(c *clustertest.Cluster) { c.Network.CutBoth("n2", "n3") }, cluster.ErrClusterRunning},
		"only a follower responds":    {"shop", func(c *clustertest.Cluster) { c.Network.CutBoth("n1", "n2") }, cluster.ErrClusterRunning},
		"another cluster":             {"bank", func(*clustertest.Cluster) {}, nil},
		"stopped peers":               {"shop", func(c *clustertest.Cluster) { c.Crash("n2"); c.Crash("n3") }, nil},
		"unreachable peers":           {"shop", func(c *clustertest.Cluster) { c.Isolate("n1") }, nil},
		"a leftover follower":         {"shop", func(c *clustertest.Cluster) { c.Crash("n2") }, nil},
		"a leftover leader":           {"shop", func(c *clustertest.Cluster) { c.Crash("n3") }, nil},
	} {
		t.Run(name, func(t *testing.T) {
			withRestore(t, func(t *testing.T, c *clustertest.Cluster, restore func(string, string)) {
				restore("n1", tt.clusterID)
				tt.prepare(c)
				if _, err := c.OpenContext(within(t, 8*time.Second), "n1"); !errors.Is(err, tt.want) {
					t.Errorf("got %v, want %v", err, tt.want)
				}
			})
		})
	}
}

func TestARestoredNodeWaitsForAllFormerNodesAtItsFirstStartOnly(t *testing.T) {
	withRestore(t, func(t *testing.T, c *clustertest.Cluster, restore func(string, string)) {
		restore("n1", "shop")
		opened := make(chan error, 1)
		go func() { _, err := c.Open("n1"); opened <- err }()
		for _, id := range []string{"n2", "n3"} {
			time.Sleep(5 * time.Second)
			if len(opened) > 0 {
				t.Fatalf("n1 stopped waiting while %s was running: %v", id, <-opened)
			}
			c.Crash(id)
		}
		if err := <-opened; err != nil {
			t.Fatal(err)
		}
		c.Apply([]byte("restored"))
		c.StartAll()
		c.Crash("n1")
		c.Start("n1")
	})
}

func TestAtMostOneOfThreeRestoredNodesStarts(t *testing.T) {
	tier.From(t, tier.CI)
	for _, gap := range []time.Duration{0, time.Millisecond, time.Second} {
		withRestore(t, func(t *testing.T, c *clustertest.Cluster, restore func(string, string)) {
			for _, id := range c.IDs() {
				restore(id, "shop")
			}
			ctx := within(t, 8*time.Second)
			var started atomic.Int32
			var wg sync.WaitGroup
			for _, id := range c.IDs() {
				wg.Go(func() {
					if _, err := c.OpenContext(ctx, id); err == nil {
						started.Add(1)
					} else if !errors.Is(err, cluster.ErrClusterRunning) {
						t.Error(err)
					}
				})
				time.Sleep(gap)
			}
			wg.Wait()
			if got := started.Load(); got > 1 || gap > 0 && got == 0 {
				t.Errorf("%d nodes started, %s apart", got, gap)
			}
		})
	}
}
