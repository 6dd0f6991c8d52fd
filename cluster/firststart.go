package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/decree-tx/decree/fsm/support/async"
)

// lineageTimeout is how long a restored node waits for peers that do not respond at all. After a disaster that is
// their usual state, so it is short.
const lineageTimeout = time.Second

// ErrClusterRunning is returned by Open, in place of the context's error, if a restored or recovered node was still
// waiting for its peers to stop running the same cluster.
var ErrClusterRunning = errors.New("this node was restored or recovered, and does not start while its peers run the same cluster from other data")

const lineageAdvice = "To keep their data, stop this node, empty its data directory and add it again. " +
	"To keep this node's data, stop them and move their data directories away. Restore a backup on only one node"

// isNewlyRestored reports whether the directory is the result of a restore or recovery, and has never led.
func (n *Node) isNewlyRestored() bool {
	if n.disk.identity().Lineage == "" || n.admittedAt() != admittedUnknown {
		return false
	}
	last, err := n.disk.store.LastIndex()
	members := n.disk.newestSnapshot().Configuration
	return err == nil && last == 0 && len(members.Servers) == 1 && lists(members, n.cfg.ID)
}

// awaitOtherLineages returns once the peers cannot serve this cluster under another lineage. A restored node elects
// itself, and its epoch would fence them at every participant (R15).
//
// Each node listens before it asks, so of two restored nodes at least one finds the other. If both do, both wait.
func (n *Node) awaitOtherLineages(ctx context.Context) error {
	report := n.waitReporter("waiting for the other nodes to be stopped")
	began, timeout := time.Now(), lineageTimeout
	var reason error
	// Once the other side has outlasted a deposed leader's lease, all of its nodes must stop. Otherwise the restart
	// of one of them would let this node in.
	var confirmed bool
	for {
		waited := time.Since(began)
		running, mayServe := n.askLineages(ctx, timeout)
		switch {
		case ctx.Err() != nil && reason != nil:
			return reason
		case ctx.Err() != nil:
			return fmt.Errorf("query the peers of a restored node: %w", ctx.Err())
		case len(running) == 0:
			return nil
		case !mayServe && !confirmed:
			n.log.Warn("nodes from before the restore are still running, without a majority: stop them and move their data directories away", "nodes", running)
			return nil
		}
		reason = fmt.Errorf("%w: %v. %s", ErrClusterRunning, running, lineageAdvice)
		report(reason)
		n.cfg.OnWaiting()
		confirmed, timeout = waited >= leaderlessTimeouts*n.cfg.ElectionTimeout, handshakeTimeout
		async.Sleep(ctx, n.cfg.ElectionTimeout)
	}
}

// askLineages returns the IDs of the peers that run this cluster under another lineage. mayServe is false if they
// are known to have neither a leader nor a majority.
func (n *Node) askLineages(ctx context.Context, timeout time.Duration) (running []string, mayServe bool) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	peers := n.cfg.otherPeers()
	replies := askEach(peers, func(p Peer) (infoResponse, error) { return ask(ctx, n.cfg.Network, p.RaftAddress, n.infoRequest()) })
	var found []infoResponse
	for i, r := range replies {
		if r.err == nil && r.info.Phase == phaseMember && n.isOtherLineage(peers[i], r.info) {
			running, found = append(running, r.info.ID), append(found, r.info)
		}
	}
	return running, slices.ContainsFunc(found, func(a infoResponse) bool {
		starting := a.Term == 0 // this includes a restored node that is waiting too
		led := slices.ContainsFunc(a.Members, func(m Member) bool { return m.Leader })
		up := slices.DeleteFunc(slices.Clone(a.Members), func(m Member) bool { return !slices.Contains(running, m.ID) })
		return starting || led || voters(up) > voters(a.Members)/2
	})
}

// isOtherLineage reports whether a peer has this cluster under another lineage. The cluster's ID is unknown if the
// peer runs a release up to 0.4.0, or if one up to 0.5.0 did the restore. The configured node ID then decides.
func (n *Node) isOtherLineage(p Peer, a infoResponse) bool {
	switch mine, theirs := n.roster.get().Cluster, a.Cluster; {
	case theirs != nil && theirs.Lineage == mine.Lineage:
		return false
	case theirs != nil && theirs.ID != "" && mine.ID != "":
		return theirs.ID == mine.ID
	default:
		return a.ID == p.ID
	}
}
