package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"
)

// RemoveNode removes a node. It must be called on the leader, and blocks until the removal is committed. A
// leader that removes itself then steps down. The removed node exits with [ErrRemoved] once a leader confirms
// the removal. The errors are [ErrNotLeader], [ErrUnknown], [ErrUnknownNode], [ErrLastVoter] and
// [ErrNoMajority].
func (n *Node) RemoveNode(ctx context.Context, id string) error {
	if err := n.changeMembers(ctx, func() error { return n.removeNode(ctx, id) }); err != nil {
		return fmt.Errorf("remove node %s: %w", id, err)
	}
	return nil
}

func (n *Node) removeNode(ctx context.Context, id string) error {
	members := n.Status().Members
	m, ok := find(members, func(m Member) bool { return m.ID == id })
	switch {
	case !ok:
		return ErrUnknownNode
	case m.Voter && voters(members) == 1:
		return ErrLastVoter
	case m.Voter:
		if err := n.checkMajorityWithout(ctx, id, members); err != nil {
			return err
		}
	}
	return n.configure(ctx, func() raft.IndexFuture {
		return n.raft.RemoveServer(raft.ServerID(id), 0, enqueueTimeout)
	})
}

// checkMajorityWithout fails unless a majority of the remaining voters responds. Without that majority
// nothing could be committed, so the removal could not be undone either. It does not query the node being
// removed, so a node that is down can be removed.
func (n *Node) checkMajorityWithout(ctx context.Context, id string, members []Member) error {
	remaining := slices.DeleteFunc(slices.Clone(members), func(m Member) bool { return !m.Voter || m.ID == id })
	asked := n.others(remaining)
	var down []string
	for i, r := range n.askAll(ctx, asked) {
		if r.err != nil || len(r.info.Members) == 0 {
			down = append(down, asked[i].ID)
		}
	}
	if len(remaining)-len(down) > len(remaining)/2 {
		return nil
	}
	return fmt.Errorf("%w: of the %d remaining voters, %s cannot be reached; restart or remove the unreachable nodes first",
		ErrNoMajority, len(remaining), strings.Join(down, " and "))
}

// leaderlessTimeouts is how many election timeouts a node goes without a leader before it asks whether it is
// still a member. An election rarely takes more than three.
const leaderlessTimeouts = 4

// watchRemoval stops the node once the cluster has removed it.
//
// Raft does not notify a removed node. The leader stops replicating to it, often before it learns that the
// removal is committed, and the others refuse to vote for it. So a node queries its peers if it has no leader
// or is missing from its own configuration. It trusts only a leader of the same or a later term. That leader
// must list it in neither the committed nor the latest configuration, because an uncommitted change can be
// rolled back.
func (n *Node) watchRemoval() {
	tick := time.NewTicker(n.cfg.ElectionTimeout)
	defer tick.Stop()
	leaderless := 0
	for {
		select {
		case <-tick.C:
		case <-n.ctx.Done():
			return
		}
		_, led := n.Leader()
		members := n.Status().Members
		if led && memberOf(members, n.cfg.ID) && !n.behindAdmission() {
			leaderless = 0
			continue
		}
		if leaderless++; leaderless >= leaderlessTimeouts || !memberOf(members, n.cfg.ID) {
			if err := n.askIfRemoved(); err != nil {
				n.stopRemoved(err)
				return
			}
		}
	}
}

// errReplaced is the result of a handshake with a leader that knows a later directory with this node's ID.
var errReplaced = fmt.Errorf("%w, which no longer uses this data directory", ErrRemoved)

// askIfRemoved returns an error that wraps [ErrRemoved] if a leader confirms this node's removal.
func (n *Node) askIfRemoved() error {
	if n.disk.identity().Phase == phaseAdmitted {
		return nil // it is yet to be added
	}
	term := n.raft.CurrentTerm()
	leader, err := n.findLeader(n.ctx, n.contacts())
	if err != nil {
		return nil
	}
	switch a, err := n.askMember(n.ctx, leader.Peer); {
	case errors.Is(err, errReplaced):
		return errReplaced
	case err != nil || !a.Leader || a.Term < term || a.KnowsYou:
		return nil
	// Raft's commit index is zero until this process has led or followed a leader.
	case n.added.Load() || n.raft.CommitIndex() > 0 && n.fsm.listedSince(n.admittedAt()):
		return fmt.Errorf("%w (reported by leader %s)", ErrRemovedWhileRunning, a.ID)
	default:
		return fmt.Errorf("%w (reported by leader %s)", ErrRemoved, a.ID)
	}
}

func (n *Node) stopRemoved(reason error) {
	if err := n.disk.advance(phaseRemoved); err != nil {
		n.log.Error("cannot record this node's removal", "error", err)
	}
	n.exit(reason)
}
