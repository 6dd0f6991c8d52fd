package cluster

import (
	"cmp"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// The vote floor keeps a node whose directory was rolled back, and another that lags, from outvoting an intact one.
// Each hello has its sender's last applied entry, and a node supports no candidate whose log is behind one of those.
//
// An applied entry is committed, so a majority has it and would refuse that candidate too. While Raft's assumptions
// hold, the floor therefore changes the result of no election. It uses only what a node has already heard.

// floorTimeouts is for how many election timeouts a hello counts. That gives its sender ten attempts to win, and
// limits the delay if it has gone. A sender that is still starting is dialed, and heard, once in each timeout.
const floorTimeouts = 20

// voteFloor remembers the entries that the peers have applied.
type voteFloor struct {
	mu    sync.Mutex
	peers map[string]peerApplied // guarded by mu: by node ID
}

type peerApplied struct {
	entry position
	heard time.Time
}

func (f *voteFloor) record(peer *hello) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.peers[peer.From] = peerApplied{peer.Applied, time.Now()}
}

// behind compares the ends of two logs as Raft does. The term comes first, because an abandoned log can be longer.
func (p position) behind(other position) bool {
	return cmp.Or(cmp.Compare(p.Term, other.Term), cmp.Compare(p.Index, other.Index)) < 0
}

// ownFloor returns the entry for this node's hello. It is zero if the others should not wait for this node to be
// elected: it has no vote, or it has reported that they already have another log.
func (n *Node) ownFloor(members []Member) position {
	last := n.guard.current().Last
	if len(members) > 0 && !votesIn(members, n.cfg.ID) || last.Term <= n.roster.get().Conflict.Term {
		return position{}
	}
	return last
}

// checkVoteFloor refuses an incoming or outgoing request for a vote or pre-vote if the candidate is behind an entry
// that a voter has applied. It accepts all other RPCs.
func (n *Node) checkVoteFloor(command any) error {
	var candidate []byte
	var end position
	switch c := command.(type) {
	case *raft.RequestPreVoteRequest:
		candidate, end = c.ID, position{c.LastLogIndex, c.LastLogTerm}
	case *raft.RequestVoteRequest:
		candidate, end = c.ID, position{c.LastLogIndex, c.LastLogTerm}
	default:
		return nil
	}
	members := n.Status().Members
	n.floor.mu.Lock()
	defer n.floor.mu.Unlock()
	for _, m := range members {
		p := n.floor.peers[m.ID]
		if m.Voter && end.behind(p.entry) && time.Since(p.heard) < floorTimeouts*n.cfg.ElectionTimeout {
			return fmt.Errorf("node %s must not be elected: its log ends at entry %d of term %d, but node %s has applied entry %d of term %d",
				candidate, end.Index, end.Term, m.ID, p.entry.Index, p.entry.Term)
		}
	}
	return nil
}
