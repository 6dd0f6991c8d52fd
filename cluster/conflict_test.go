package cluster_test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cluster/clustertest"
)

// rollback configures a cluster in which n1's disk can be rolled back, and records the reported conflicts.
type rollback struct {
	earlier cluster.Storage
	respond func(context.Context) error // may be nil

	mu      sync.Mutex
	reports []cluster.Conflict
}

func (r *rollback) configure(cfg *cluster.Config) {
	if cfg.ID == "n1" && r.earlier != nil {
		cfg.Storage = r.earlier
	}
	cfg.OnConflict = func(ctx context.Context, c cluster.Conflict) error {
		r.mu.Lock()
		r.reports = append(r.reports, c)
		r.mu.Unlock()
		if r.respond == nil {
			return nil
		}
		return r.respond(ctx)
	}
}

func (r *rollback) reported() []cluster.Conflict {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.reports)
}

// loseCommits stops n1 and n2, and leaves n3 as the only node with the committed entries "lost".
func (r *rollback) loseCommits(c *clustertest.Cluster) cluster.Conflict {
	c.Crash("n2")
	r.earlier = c.Disk("n1").Copy("n1 earlier")
	last := cluster.Conflict{Node: "n3", Term: c.Node("n1").Status().Term}
	for range 20 {
		last.Index, _ = c.Apply([]byte("lost"))
	}
	time.Sleep(time.Second) // n3 applies them
	c.Crash("n1")
	return last
}

// outvote makes n1 and n2 elect a leader without n3's last entries, and then reconnects n3.
func (r *rollback) outvote(c *clustertest.Cluster) cluster.Conflict {
	last := r.loseCommits(c)
	c.Isolate("n3")
	c.StartAll()
	c.Apply([]byte("later"))
	c.Network.Heal()
	return last
}

func awaitConflict(t *testing.T, c *clustertest.Cluster, id string) {
	t.Helper()
	if err := c.WaitExit(id); !errors.Is(err, cluster.ErrCommitConflict) {
		t.Fatalf("got %v, want ErrCommitConflict", err)
	}
}

func TestANodeReportsTheSameConflictAtEveryStart(t *testing.T) {
	r := new(rollback)
	inMemory(t, r.configure, func(t *testing.T, c *clustertest.Cluster, _ *journals) {
		want := r.outvote(c)
		awaitConflict(t, c, "n3")
		first := len(r.reported())
		c.Crash("n3")
		c.Start("n3")
		awaitConflict(t, c, "n3")
		got := r.reported()
		if first == 0 || len(got) == first || !slices.Equal(slices.Compact(r.reported()), []cluster.Conflict{want}) {
			t.Errorf("got %v, of which %d before the restart; want %v each time", got, first, want)
		}
	})
}

func TestANodeExitsWhateverHappensToItsReport(t *testing.T) {
	for name, tt := range map[string]struct {
		respond  func(context.Context) error
		minCalls int
	}{
		"the leader fails": {func(context.Context) error { return errors.New("not ready") }, 10},
		"the leader hangs": {func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() }, 1},
		"no route":         {},
	} {
		t.Run(name, func(t *testing.T) {
			r := &rollback{respond: tt.respond}
			inMemory(t, r.configure, func(t *testing.T, c *clustertest.Cluster, js *journals) {
				last := r.outvote(c)
				if tt.respond == nil {
					misroute(c, "n3", "n1", "nowhere")
					misroute(c, "n3", "n2", "nowhere")
				}
				awaitConflict(t, c, "n3")
				if got := len(r.reported()); got < tt.minCalls {
					t.Errorf("the leader got %d reports", got)
				}
				if c.Disk("n3").Last() != last.Index || js.of("n3").has("later") {
					t.Errorf("n3 changed its log during the report: %s", c.Disk("n3").Contents())
				}
			})
		})
	}
}

func TestOnlyTheLeaderAcceptsAConflictAndOnlyFromAMember(t *testing.T) {
	r := new(rollback)
	inMemory(t, r.configure, func(t *testing.T, c *clustertest.Cluster, _ *journals) {
		for _, tt := range []struct {
			from, lineage, to string
			accepted          bool
		}{{"n3", "", "n2", false}, {"n9", "", "n1", false}, {"n3", "restored", "n1", false}, {"n3", "", "n1", true}} {
			err := c.Node("n3").SendConflict(t.Context(), tt.from, tt.lineage, peer(tt.to))
			if got := r.reported(); (err == nil) != tt.accepted || (len(got) > 0) != tt.accepted {
				t.Errorf("%+v: got %v and the reports %v", tt, err, got)
			}
		}
	})
}
