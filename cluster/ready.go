package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/decree-tx/decree/fsm/support/async"
)

const (
	// ReadyWithin is how far a ready node may lag. Under load a follower always lags by a few milliseconds,
	// and readiness probes usually time out after about a second.
	ReadyWithin = 500 * time.Millisecond
	// readyPoll is how often the applied index is polled.
	readyPoll = 5 * time.Millisecond
)

// Reasons why a node is not ready.
var (
	ErrNoLeader   = errors.New("the node has no known leader")
	ErrCatchingUp = errors.New("the node is catching up")
)

// Ready returns nil if this node is a voter, knows the leader and, within [ReadyWithin], applies everything that
// the leader had committed at the time of the call. It is then safe to stop another node, because this one can
// take its place in the majority. Concurrent callers share one query to the leader.
//
// The error wraps [ErrNoLeader], [ErrCatchingUp], [ErrUnreachable] or the context's error.
func (n *Node) Ready(ctx context.Context) error { return n.readiness.wait(ctx) }

func (n *Node) checkReady() error {
	ctx, cancel := context.WithTimeout(n.ctx, ReadyWithin)
	defer cancel()
	leader, known := n.Leader()
	if !known {
		return ErrNoLeader
	}
	committed := n.raft.CommitIndex()
	if leader.ID != n.cfg.ID {
		a, err := n.askMember(ctx, leader)
		if err != nil {
			return fmt.Errorf("leader %s: %w: %w", leader.ID, ErrUnreachable, err)
		}
		if !votesIn(a.Members, n.cfg.ID) {
			return fmt.Errorf("%w: it has no vote yet", ErrCatchingUp)
		}
		committed = cmp.Or(a.CommitIndex, a.LastIndex)
	}
	for n.fsm.applied(n.raft) < committed {
		if !async.Sleep(ctx, readyPoll) {
			return fmt.Errorf("%w: it has applied %d of %d entries", ErrCatchingUp, n.fsm.applied(n.raft), committed)
		}
	}
	return nil
}
