package cluster

import (
	"context"
	"fmt"
	"time"

	"github.com/decree-tx/decree/fsm/support/async"
)

// conflictTimeout limits how long a node tries to report a conflict before it exits. With the default timeouts,
// it allows for a failover.
const conflictTimeout = 5 * time.Second

// Conflict is a member's report that a leader's log contradicts an entry that the member has applied. It proves
// that the cluster has lost committed entries. See [Config.OnConflict].
type Conflict struct {
	Node string // the reporting member
	// Index and Term identify the newest entry that the member had applied when it first found the conflict.
	// It reports the same values after a restart.
	Index, Term uint64
}

// stopForConflict reports a conflict to the leader and exits. The guard has tripped, so no new connection carries
// anything but a handshake, and the node cannot vote, be elected or receive entries in the meantime.
func (n *Node) stopForConflict(conflict error) {
	n.mux.closeWhere(func(*hello) bool { return true })
	ctx, cancel := context.WithTimeout(n.ctx, conflictTimeout)
	defer cancel()
	err := n.reportConflict(ctx)
	for err != nil && async.Sleep(ctx, joinPause) {
		err = n.reportConflict(ctx)
	}
	if err != nil {
		n.log.Warn("cannot tell the leader that the cluster has lost committed entries", "error", err)
	}
	n.exit(conflict)
}

// reportConflict makes one handshake with the leader, which carries the report.
func (n *Node) reportConflict(ctx context.Context) error {
	// During an election, findLeader would use up all the time on a member that is down.
	search, cancel := context.WithTimeout(ctx, conflictTimeout/3)
	defer cancel()
	leader, err := n.findLeader(search, n.contacts())
	if err == nil {
		_, err = n.askMember(ctx, leader.Peer)
	}
	return err
}

// recordConflict returns the entry that this node reports. It is stored, because a restart can change the guard's
// mark: a snapshot can end at a barrier after it, and a power cut can undo its last writes. An applied entry of a
// later term shows that the node has followed a leader since, so that this is a new conflict.
func (n *Node) recordConflict() position {
	last := n.guard.current().Last
	n.roster.update(func(s *rosterState) {
		if last.Term > s.Conflict.Term {
			s.Conflict = last
		}
	})
	return n.roster.get().Conflict
}

// acceptConflict handles the report of a peer that has passed the handshake.
func (n *Node) acceptConflict(peer *hello, applied position) error {
	switch proven, _ := n.roster.get().Cluster.compare(peer.Cluster); {
	case !n.isLeader():
		return ErrNotLeader
	case !proven || !memberOf(n.Status().Members, peer.From):
		return fmt.Errorf("%w: %s", ErrUnknownNode, peer.From)
	}
	n.log.Error("a member is stopping because it has committed entries that the leader's log lacks",
		"member", peer.From, "index", applied.Index, "term", applied.Term)
	if n.cfg.OnConflict == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(n.mux.ctx, conflictTimeout)
	defer cancel()
	return n.cfg.OnConflict(ctx, Conflict{Node: peer.From, Index: applied.Index, Term: applied.Term})
}
