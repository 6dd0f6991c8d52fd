package cluster

import (
	"context"
	"fmt"
	"strings"
)

// OldestPeer is the first release whose level is the server's [Config.MinLevel].
const OldestPeer = "0.7.0"

// oldPeerError reports that the node with this ID is below [Config.MinLevel]. It matches [ErrTooOld].
type oldPeerError string

func (id oldPeerError) Error() string {
	return fmt.Sprintf("node %s runs a release before %s, which cannot run beside this one: stop all nodes, upgrade them, and start them again",
		string(id), OldestPeer)
}

func (oldPeerError) Unwrap() error { return ErrTooOld }

// refuseOldPeer returns the error for a response from a node that is too old. An old request lacks its sender's
// level, so this is also how a node learns to refuse that process's own connections. watchProcesses dials every
// member as soon as Raft starts. Until then this node may follow an old leader, which is safe because it reads every level.
func (n *Node) refuseOldPeer(p Peer, a infoResponse) error {
	if a.ID != p.ID {
		return fmt.Errorf("%w: it is node %s: check the address and its DNS record", ErrWrongNode, a.ID)
	}
	var process string
	if a.Hello != nil {
		process = a.Hello.Process
	}
	if n.processes.refuse(a.ID, process) {
		n.log.Error("refusing a member", "error", oldPeerError(a.ID))
	}
	return oldPeerError(a.ID)
}

// checkAdmittingLeader refuses an old leader that has admitted this node. The node has no member to dial yet, and if it
// caught up and got a vote before it refused the leader, the cluster could lose its majority. A leader of 0.5.0 sends
// its terms, but no applied entry.
func (n *Node) checkAdmittingLeader(peer *hello) error {
	if len(peer.Terms) > 0 && peer.Applied == (position{}) && len(n.Status().Members) == 0 {
		return oldPeerError(peer.From)
	}
	return nil
}

// checkLeaderBeforePromotion refuses an old leader that checkAdmittingLeader cannot recognize, because the requests of
// 0.6.0 and 0.7.0 look alike. A leader gives a new node a vote once a response shows that it has caught up. Before the
// node sends such a response, it therefore dials the leader to learn its level. members are those of the response.
func (n *Node) checkLeaderBeforePromotion(peer *hello, members []Member) error {
	leader, known := find(members, func(m Member) bool { return m.ID == peer.From })
	if len(peer.Terms) == 0 || peer.Level >= n.cfg.MinLevel || !known || votesIn(members, n.cfg.ID) {
		return nil
	}
	_, err := n.askMember(n.ctx, leader.Peer)
	return err
}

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
	if inUse := max(n.cfg.LevelInUse(), n.cfg.MinLevel); a.Level < inUse {
		return fmt.Errorf("%w: node %s supports levels up to %d, but the cluster is at level %d: upgrade decree on that node",
			ErrTooOld, a.ID, a.Level, inUse)
	}
	return nil
}
