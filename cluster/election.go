package cluster

import (
	"context"
	"time"

	"github.com/hashicorp/raft"
)

// runElectionTimer makes a follower stand for election as soon as its leader has been
// silent for HeartbeatTimeout. By itself Raft checks at random moments, one to two
// timeouts apart, and with PreVote nobody is elected before a second follower has noticed:
// a killed leader's successor would come after twice the time, on average.
//
// Raft checks at once when its HeartbeatTimeout is lowered; there is no other way to ask
// it. So a follower that hears its leader has one twice as long, and Raft's own checks
// matter only where those that are asked for fail.
func (n *Node) runElectionTimer() {
	t := electionTimer{n: n, lastContact: time.Now()}
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-timer.C:
			timer.Reset(t.check())
		case <-n.ctx.Done():
			return
		}
	}
}

// electionTimer follows how long a follower's leader has been silent.
type electionTimer struct {
	n           *Node
	lastContact time.Time // when the leader was heard last, or the timer began
	ranked      bool      // rank was found out since
	rank        int       // how many followers stand for election before this one
}

// check makes Raft notice a leader that has been silent for too long, and returns when to
// check again.
func (t *electionTimer) check() time.Duration {
	limit := t.n.cfg.HeartbeatTimeout
	relaxed := 2 * limit
	if t.n.raft.State() != raft.Follower {
		t.n.setHeartbeatTimeout(limit)
		return limit / 4
	}
	t.n.setHeartbeatTimeout(relaxed)
	if lastContact := t.n.raft.LastContact(); lastContact.After(t.lastContact) {
		t.lastContact, t.ranked = lastContact, false
	}
	if left := limit*3/5 - time.Since(t.lastContact); left > 0 {
		return left
	}
	if !t.ranked {
		t.ranked, t.rank = true, t.n.electionRank(limit/5)
	}
	if left := limit + time.Duration(t.rank)*limit/5 - time.Since(t.lastContact); left > 0 {
		return left
	}
	t.n.setHeartbeatTimeout(limit)
	return limit / 4
}

// setHeartbeatTimeout sets Raft's; its election timeout may not be less.
func (n *Node) setHeartbeatTimeout(d time.Duration) {
	err := n.reloadConfig(n.raft, func(c *raft.ReloadableConfig) {
		c.HeartbeatTimeout, c.ElectionTimeout = d, max(d, n.cfg.ElectionTimeout)
	})
	if err != nil {
		n.log.Error("cannot set the heartbeat timeout", "error", err)
	}
}

// electionRank is how many followers stand for election before this one. Two that do so
// at the same moment vote for themselves, and nobody wins; so they keep a fifth of
// HeartbeatTimeout apart, which is the longest time between two heartbeats.
//
// The first to stand fails, because the others still have a leader, and the last one
// wins, if its log is not behind. So the shortest log comes first. Followers ask each
// other for that once the leader has been silent for a while; one that does not answer
// in time counts as one that does not stand.
func (n *Node) electionRank(timeout time.Duration) int {
	var others []Peer
	for _, m := range n.Status().Members {
		if m.Voter && !m.Leader && m.ID != n.cfg.ID {
			others = append(others, Peer{ID: m.ID, RaftAddress: m.RaftAddress})
		}
	}
	ctx, cancel := context.WithTimeout(n.ctx, timeout)
	defer cancel()
	rank, mine := 0, n.raft.LastIndex()
	for _, r := range n.askAll(ctx, others) {
		if a := r.info; r.err == nil && (a.LastIndex < mine || a.LastIndex == mine && a.ID < n.cfg.ID) {
			rank++
		}
	}
	return rank
}
