package cluster

import (
	"context"
	"fmt"
	"slices"

	"github.com/hashicorp/raft"
)

// Member is a node in Raft's latest configuration.
type Member struct {
	Peer
	Voter  bool // false while it catches up
	Leader bool // as far as this node knows
}

// Status is what this node knows of the cluster.
type Status struct {
	ID          string
	Leader      Peer   // the zero Peer if no leader is known
	Term        uint64 // the highest term that this node has seen
	CommitIndex uint64 // the last entry known to be committed
	LastIndex   uint64 // the last entry in this node's log
	Lag         uint64 // committed entries that this node has not applied
	Members     []Member
	Disk        Disk
}

// Status returns the node's view of the cluster from memory, without blocking.
func (n *Node) Status() Status {
	s := Status{ID: n.cfg.ID, Disk: n.Disk()}
	r := n.startedRaft()
	if r == nil {
		return s
	}
	s.Leader, _ = n.Leader()
	s.Lag = n.fsm.lag(r)
	s.Term, s.CommitIndex, s.LastIndex = r.CurrentTerm(), r.CommitIndex(), r.LastIndex()
	for _, m := range r.GetConfiguration().Configuration().Servers {
		s.Members = append(s.Members, Member{
			Peer:   Peer{ID: string(m.ID), RaftAddress: string(m.Address)},
			Voter:  m.Suffrage == raft.Voter,
			Leader: string(m.ID) == s.Leader.ID,
		})
	}
	return s
}

func memberOf(ms []Member, id string) bool {
	return slices.ContainsFunc(ms, func(m Member) bool { return m.ID == id })
}

// others returns the members except this node.
func (n *Node) others(ms []Member) []Peer {
	var others []Peer
	for _, m := range ms {
		if m.ID != n.cfg.ID {
			others = append(others, m.Peer)
		}
	}
	return others
}

// contacts returns the other members and the other configured peers. Either list can be outdated.
func (n *Node) contacts() []Peer {
	all := n.Status().Members
	for _, p := range n.cfg.Peers {
		if !memberOf(all, p.ID) {
			all = append(all, Member{Peer: p})
		}
	}
	return n.others(all)
}

func votesIn(ms []Member, id string) bool {
	return slices.ContainsFunc(ms, func(m Member) bool { return m.ID == id && m.Voter })
}

func voters(ms []Member) int {
	count := 0
	for _, m := range ms {
		if m.Voter {
			count++
		}
	}
	return count
}

func find(ms []Member, match func(Member) bool) (Member, bool) {
	i := slices.IndexFunc(ms, match)
	if i < 0 {
		return Member{}, false
	}
	return ms[i], true
}

// APIAddress asks the node at a Raft address where it serves clients. Each call opens a connection, so cache
// the result. The error wraps [ErrUnreachable].
func (n *Node) APIAddress(ctx context.Context, raftAddress string) (string, error) {
	if raftAddress == string(n.mux.advertise) {
		return n.cfg.APIAddress, nil
	}
	s := n.Status()
	// A node that is catching up can know the leader before it is in its configuration.
	m, ok := find(append([]Member{{Peer: s.Leader}}, s.Members...), func(m Member) bool { return m.RaftAddress == raftAddress })
	var a infoResponse
	var err error
	if ok {
		a, err = n.askMember(ctx, m.Peer)
	} else {
		a, err = ask(ctx, n.cfg.Network, raftAddress, n.infoRequest())
	}
	if err != nil {
		return "", fmt.Errorf("%w: %w", ErrUnreachable, err)
	}
	return a.APIAddress, nil
}

// changeMembers serializes membership changes. It fails unless this node is the leader.
func (n *Node) changeMembers(ctx context.Context, change func() error) error {
	select {
	case n.membershipLock <- struct{}{}:
		defer func() { <-n.membershipLock }()
	case <-ctx.Done():
		return fmt.Errorf("wait for another membership change to finish: %w", ctx.Err())
	}
	if !n.isLeader() {
		return ErrNotLeader
	}
	return change()
}

// configure proposes a configuration change and waits for it.
func (n *Node) configure(ctx context.Context, start func() raft.IndexFuture) error {
	_, _, err := n.propose(func() raft.Future { return start() }).Wait(ctx)
	return err
}

// TransferLeadership transfers leadership to the voter with this id, or to the most up-to-date voter if id is
// empty. It must be called on the leader, and blocks until this node has stepped down. The errors are
// [ErrNotLeader], [ErrUnknownNode] and [ErrUnknown]. After ErrUnknown, any node may be the leader.
func (n *Node) TransferLeadership(ctx context.Context, id string) error {
	if err := n.transfer(ctx, id); err != nil {
		return fmt.Errorf("transfer leadership: %w", err)
	}
	return nil
}

func (n *Node) transfer(ctx context.Context, id string) error {
	if !n.isLeader() {
		return ErrNotLeader
	}
	if id == n.cfg.ID {
		return nil
	}
	members := n.Status().Members
	start := func() raft.Future { return n.raft.LeadershipTransfer() }
	if id != "" {
		m, ok := find(members, func(m Member) bool { return m.ID == id && m.Voter })
		if !ok {
			return fmt.Errorf("%w: %s is not a voting member", ErrUnknownNode, id)
		}
		start = func() raft.Future {
			return n.raft.LeadershipTransferToServer(raft.ServerID(id), raft.ServerAddress(m.RaftAddress))
		}
	} else if voters(members) < 2 {
		return fmt.Errorf("%w: there is no other voting member", ErrUnknownNode)
	}
	defer n.trans.followers.bypassWait()()
	defer n.transfers.startProbing() // the transfer can get stuck; see transferWatch
	_, _, err := n.propose(start).Wait(ctx)
	return err
}
