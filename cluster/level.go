package cluster

import (
	"context"
	"fmt"
	"strings"
)

// AtLowestLevel asks every member for its [Config.Level] and calls do with the lowest. It must be called on
// the leader. It waits for any membership change in progress and blocks further ones until do returns, so
// that no node with a lower level can join in between.
//
// If a member does not respond, its level is unknown. In that case do is not called, and the error names the
// member. The other errors are [ErrNotLeader] and those of do.
func (n *Node) AtLowestLevel(ctx context.Context, do func(lowest uint32) error) error {
	return n.changeMembers(ctx, func() error {
		lowest, err := n.lowestLevel(ctx)
		if err != nil {
			return err
		}
		return do(lowest)
	})
}

func (n *Node) lowestLevel(ctx context.Context) (uint32, error) {
	others := n.others(n.Status().Members)
	lowest := n.cfg.Level
	var unreachable []string
	for i, r := range n.askAll(ctx, others) {
		if r.err != nil {
			unreachable = append(unreachable, fmt.Sprintf("%s (%s)", others[i].ID, r.err))
		} else {
			lowest = min(lowest, r.info.Level)
		}
	}
	if len(unreachable) > 0 {
		return 0, fmt.Errorf("%w: %s", ErrUnreachable, strings.Join(unreachable, ", "))
	}
	return lowest, nil
}

// checkLevel rejects a node that could not read the cluster's log.
func (n *Node) checkLevel(a infoResponse) error {
	if n.cfg.LevelInUse == nil {
		return nil
	}
	if inUse := n.cfg.LevelInUse(); a.Level < inUse {
		return fmt.Errorf("%w: node %s supports levels up to %d, but the cluster is at level %d: upgrade decree on that node",
			ErrTooOld, a.ID, a.Level, inUse)
	}
	return nil
}
