package daemon

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cmd/internal/config"
	"github.com/decree-tx/decree/fsm/support/async"
)

// This file does for a local cluster what an operator does with "decree cluster add", after a node's directory was lost
// or another node's was recovered. The operator cannot, because the cluster serves nothing until all nodes have opened.

// checkLineages refuses to start a recovered node together with one from before the recovery. Each could become a leader.
func checkLineages(configs []config.Server) error {
	var lineages, dirs []string
	for _, cfg := range configs {
		if lineage, member := cluster.DirLineage(cfg.DataDir, cfg.NodeID, cluster.LogStore(cfg.LogStore)); member {
			lineages, dirs = append(lineages, lineage), append(dirs, cfg.DataDir)
		}
	}
	if len(slices.Compact(lineages)) > 1 {
		return fmt.Errorf("one of %s was recovered or restored, but another still has its data from before that: "+
			"keep the one that you recovered last, and move the others away", strings.Join(dirs, ", "))
	}
	return nil
}

// admit makes every node a voter, and waits for an election only if some node is not one. open has each node that has
// opened, in the order of configs, and nil for those that wait to be admitted.
func admit(ctx context.Context, configs []config.Server, open []*cluster.Node) error {
	for {
		complete, electable := true, false
		for _, n := range open {
			if n == nil {
				continue
			}
			status := n.Status()
			absent, present, voters := absentNodes(configs, open, status.Members)
			complete, electable = complete && len(absent) == 0, electable || 2*present > voters
			if status.Leader.ID != status.ID {
				continue
			}
			if err := addNodes(ctx, n, absent); !errors.Is(err, cluster.ErrNotLeader) && !errors.Is(err, cluster.ErrUnknown) {
				return err
			}
		}
		switch {
		case !electable:
			return errMajorityLost(configs, open)
		case complete:
			return nil
		case !async.Sleep(ctx, leaderPause):
			return fmt.Errorf("wait for a leader to admit the empty nodes: %w", ctx.Err())
		}
	}
}

// absentNodes returns the nodes that are empty or have no vote among members. It also counts the voters that have
// opened, and all voters.
func absentNodes(configs []config.Server, open []*cluster.Node, members []cluster.Member) (absent []config.Server, present, voters int) {
	for i, cfg := range configs {
		votes := slices.ContainsFunc(members, func(m cluster.Member) bool { return m.ID == cfg.NodeID && m.Voter })
		if votes {
			voters++
		}
		if votes && open[i] != nil {
			present++
		} else {
			absent = append(absent, cfg)
		}
	}
	return absent, present, voters
}

func addNodes(ctx context.Context, leader *cluster.Node, nodes []config.Server) error {
	for _, cfg := range nodes {
		err := leader.AddNode(ctx, cluster.Peer{ID: cfg.NodeID, RaftAddress: cfg.RaftAddr})
		if err != nil && !errors.Is(err, cluster.ErrAlreadyMember) {
			return fmt.Errorf("add %s to the cluster: %w", cfg.NodeID, err)
		}
	}
	return nil
}

func errMajorityLost(configs []config.Server, open []*cluster.Node) error {
	var lost []string
	survivor := "DIR"
	for i, cfg := range configs {
		if open[i] == nil {
			lost = append(lost, cfg.DataDir)
		} else {
			survivor = cfg.DataDir
		}
	}
	return fmt.Errorf("a majority of the nodes has lost its data (%s): move it back, or run decree cluster recover --data-dir %s", strings.Join(lost, ", "), survivor)
}
