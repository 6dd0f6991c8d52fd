package cluster_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cluster/clustertest"
)

// n1 and n3 commit some entries. Then n1's disk is rolled back, which no handshake can detect, and n1 and n2 elect
// a leader without those entries. Without the leader's summary of its terms, n3 has only its Raft messages.
func TestANodeStopsRatherThanReplaceACommittedEntry(t *testing.T) {
	const many = 200 // enough for a snapshot, and for the log to be truncated
	for name, tt := range map[string]struct {
		lost, later                            int // entries before and after the rollback
		restart, powerCut, sameTerm, noSummary bool
	}{
		"running":                              {lost: 5, later: 1},
		"running, no summary":                  {lost: 5, later: 1, noSummary: true},
		"restarted":                            {lost: 5, later: 1, restart: true},
		"restarted, no summary":                {lost: 1, later: 20, restart: true, noSummary: true},
		"only a snapshot shows it, no summary": {lost: many, later: 1, restart: true, powerCut: true, noSummary: true},
		"sent an older snapshot, no summary":   {lost: 2 * many, later: many, restart: true, noSummary: true},
		"sent a newer snapshot":                {lost: 1, later: many, restart: true},
		"two leaders had one term":             {lost: 5, later: 20, restart: true, sameTerm: true},
		"two leaders had one term, no summary": {lost: 20, later: 5, restart: true, sameTerm: true, noSummary: true},
	} {
		t.Run(name, func(t *testing.T) {
			var rolledBack cluster.Storage
			configure := func(cfg *cluster.Config) {
				cfg.SnapshotThreshold, cfg.TrailingLogs, cfg.SnapshotInterval = many/2, 8, time.Second
				if cfg.ID == "n1" && rolledBack != nil {
					cfg.Storage = rolledBack
				}
				if tt.noSummary {
					cfg.Network = hidingNetwork{cfg.Network, "terms"}
				}
			}
			inMemory(t, configure, func(t *testing.T, c *clustertest.Cluster, js *journals) {
				commit := func(prefix string, count int) {
					for i := range count {
						c.Apply(fmt.Append(nil, prefix, i))
					}
					time.Sleep(3 * time.Second) // followers apply them, and snapshots are taken
				}
				c.Crash("n2")
				rolledBack = c.Disk("n1").Copy("n1 earlier")
				if tt.sameTerm {
					makeLeader(t, c, "n3")
				}
				commit("lost", tt.lost)
				c.Isolate("n3")
				c.Crash("n1")
				if tt.restart {
					c.Crash("n3")
				}
				if tt.powerCut {
					c.Disk("n3").PowerCut()
				}
				before := c.Disk("n3").Contents()
				c.Start("n1")
				c.Start("n2").Campaign()
				commit("later", tt.later)
				if tt.powerCut {
					makeLeader(t, c, "n1") // n2 may keep retrying only the entries that it had at its election
				}
				c.Network.Heal()
				c.StartAll()
				if err := c.WaitExit("n3"); !errors.Is(err, cluster.ErrCommitConflict) {
					t.Errorf("got %v, want ErrCommitConflict", err)
				}
				if after := c.Disk("n3").Contents(); after != before || js.of("n3").has("later0") {
					t.Errorf("the disk had %s and has %s; applied: %v", before, after, js.of("n3").all())
				}
			})
		})
	}
}

// The same fault on real files. The node stops at every start, and the cluster can be recovered from its directory.
func TestAClusterIsRecoveredFromANodeThatProtectedItsLog(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		js, dirs := new(journals), t.TempDir()
		c := clustertest.New(t, clustertest.Options{LogStore: logStore, FSM: js.make, Configure: func(cfg *cluster.Config) {
			cfg.Dir, cfg.DiskReserve = filepath.Join(dirs, cfg.ID), 1
		}})
		applyAt(t, c, js, "first", c.IDs()...)
		c.Crash("n1")
		c.Crash("n2")
		n1, earlier := filepath.Join(dirs, "n1"), filepath.Join(dirs, "earlier")
		if err := os.CopyFS(earlier, os.DirFS(n1)); err != nil {
			t.Fatal(err)
		}
		c.Start("n1")
		applyAt(t, c, js, "lost", "n3")
		term := c.Node("n3").Status().Term
		c.Crash("n1")
		c.Crash("n3")
		if err := errors.Join(os.RemoveAll(n1), os.Rename(earlier, n1)); err != nil {
			t.Fatal(err)
		}
		c.Start("n1")
		c.Start("n2")
		for c.WaitLeader().Status().Term <= term {
			makeLeader(t, c, follower(c))
		}
		c.Apply([]byte("later"))
		for range 2 {
			c.Start("n3")
			if err := c.WaitExit("n3"); !errors.Is(err, cluster.ErrCommitConflict) {
				t.Fatalf("got %v, want ErrCommitConflict", err)
			}
			c.Crash("n3")
		}

		s, _, err := cluster.OpenSurvivor(filepath.Join(dirs, "n3"), hclog.NewNullLogger())
		if err != nil {
			t.Fatal(err)
		}
		state := &journal{}
		if err = s.Replay(state, nil); err == nil {
			_, err = s.Recover(cluster.WithoutHistory(cluster.SingleNode{ID: "n3", RaftAddress: clustertest.Address("n3"), Term: 1000, Index: s.Last, State: state}))
		}
		if err := errors.Join(err, s.Close()); err != nil {
			t.Fatal(err)
		}
		c.Isolate("n3") // it would wait for the others to stop
		c.Start("n3")
		c.Network.Heal()
		time.Sleep(manyElections) // the former leader is still running
		addNode(t, c, "n4")
		applyAt(t, c, js, "recovered", "n3", "n4")
		if !js.of("n4").has("lost") || js.of("n4").has("later") {
			t.Errorf("the recovered cluster has %v", js.of("n4").all())
		}
	})
}
