package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/fsm/async"
)

// catchUpPoll is how often the leader polls a node that is catching up.
const catchUpPoll = 50 * time.Millisecond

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

// AddNode adds an empty node that is waiting to be admitted, and makes it a voter once it has caught up. It
// must be called on the leader, and blocks until the node is a voter or ctx is done. A repeated call resumes
// where the last one stopped.
//
// It returns [ErrTooOld] if the node cannot read the cluster's log format, and [ErrEmptyDisk] if the id is a
// member but the disk is new, because that node could vote twice in a term (R15). The other errors are
// [ErrNotLeader], [ErrUnknown], [ErrInvalidPeer], [ErrUnreachable], [ErrWrongNode], [ErrAlreadyMember] and
// [ErrNotEmpty].
func (n *Node) AddNode(ctx context.Context, p Peer) error {
	if err := errors.Join(checkID(p.ID), checkDialable(p.RaftAddress)); err != nil {
		return fmt.Errorf("%w: %w", ErrInvalidPeer, err)
	}
	err := n.changeMembers(ctx, func() error { return n.addNode(ctx, p) })
	if err != nil {
		return fmt.Errorf("add node %s: %w", p.ID, err)
	}
	return nil
}

func (n *Node) addNode(ctx context.Context, p Peer) error {
	a, err := ask(ctx, n.cfg.Network, p.RaftAddress, n.infoRequest())
	if err != nil {
		return fmt.Errorf("%w: %w", ErrUnreachable, err)
	}
	if err := n.checkLevel(a); err != nil {
		return err
	}
	known, err := n.mayAdd(p, a)
	if err != nil {
		return err
	}
	if !known {
		if err := n.admit(ctx, p, a.Incarnation); err != nil {
			return err
		}
		// Start as a non-voter. A voter with an empty log would delay commits until it had caught up.
		if err := n.configure(ctx, func() raft.IndexFuture {
			return n.raft.AddNonvoter(raft.ServerID(p.ID), raft.ServerAddress(p.RaftAddress), 0, enqueueTimeout)
		}); err != nil {
			return err
		}
	}
	if err := n.awaitCatchUp(ctx, p); err != nil {
		return err
	}
	// The handshakes announce the directory that is about to vote. A member that is down learns of it later.
	announcing, cancel := context.WithTimeout(ctx, n.cfg.ElectionTimeout)
	defer cancel()
	n.askAll(announcing, n.others(n.Status().Members))
	return n.promote(ctx, p)
}

// promote makes a member a voter. Raft sends that entry before it starts to count the new voter, so it can miss the
// acknowledgement. If the majority needs that one, the entry commits only with the next, which a barrier provides.
func (n *Node) promote(ctx context.Context, p Peer) error {
	var barriers sync.WaitGroup
	defer barriers.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	barriers.Go(func() {
		for async.Sleep(ctx, n.cfg.ElectionTimeout) {
			_ = n.Barrier(ctx) // configure reports the outcome
		}
	})
	return n.configure(ctx, func() raft.IndexFuture {
		return n.raft.AddVoter(raft.ServerID(p.ID), raft.ServerAddress(p.RaftAddress), 0, enqueueTimeout)
	})
}

// admit makes an empty node record that it belongs to this cluster.
func (n *Node) admit(ctx context.Context, p Peer, incarnation string) error {
	// After a barrier, the commit index is higher than that of any earlier admission.
	if err := n.Barrier(ctx); err != nil {
		return err
	}
	q, cluster, index := n.infoRequest(), n.roster.get().Cluster, n.raft.CommitIndex()
	q.Admit = &admission{ID: p.ID, Incarnation: incarnation, Lineage: cluster.Lineage, Cluster: &cluster, Index: index}
	if _, err := ask(ctx, n.cfg.Network, p.RaftAddress, q); errors.Is(err, errRefused) {
		return fmt.Errorf("%w: %w", ErrNotEmpty, err)
	} else if err != nil {
		return fmt.Errorf("%w: %w", ErrUnreachable, err)
	}
	n.roster.update(func(s *rosterState) { s.Disks[p.ID] = memberDisk{incarnation, index} })
	n.disconnectReplaced()
	return nil
}

// mayAdd checks whether the responding node may be added. known means that it is already a non-voting member.
func (n *Node) mayAdd(p Peer, a infoResponse) (known bool, err error) {
	members := n.Status().Members
	if a.ID != p.ID {
		return false, fmt.Errorf("%w: node %s", ErrWrongNode, a.ID)
	}
	if a.RaftAddress != p.RaftAddress {
		return false, fmt.Errorf("%w: it advertises %s, not %s", ErrWrongNode, a.RaftAddress, p.RaftAddress)
	}
	m, known := find(members, func(m Member) bool { return m.ID == p.ID })
	if other, taken := find(members, func(m Member) bool { return m.RaftAddress == p.RaftAddress }); taken && other.ID != p.ID {
		return false, fmt.Errorf("%w: node %s is at %s", ErrAlreadyMember, other.ID, p.RaftAddress)
	}
	fresh := a.Phase == phaseEmpty || a.Phase == phaseAdmitted && len(a.Members) == 0
	switch {
	case known && a.Phase == phaseEmpty:
		return false, fmt.Errorf("%w: give it a new id, or remove %s first", ErrEmptyDisk, p.ID)
	case known && (m.Voter || m.RaftAddress != p.RaftAddress):
		return false, fmt.Errorf("%w at %s", ErrAlreadyMember, m.RaftAddress)
	case !known && !fresh:
		return false, ErrNotEmpty
	}
	return known, nil
}

// awaitCatchUp returns once the node lags by at most one election timeout. As a voter, it then delays the
// next commit by no more than a failover would.
func (n *Node) awaitCatchUp(ctx context.Context, p Peer) error {
	for {
		began, target := time.Now(), n.raft.LastIndex()
		if err := n.awaitIndex(ctx, p, target); err != nil {
			return err
		}
		if time.Since(began) <= n.cfg.ElectionTimeout {
			return nil
		}
	}
}

// awaitIndex returns once the node's log reaches an index.
func (n *Node) awaitIndex(ctx context.Context, p Peer, index uint64) error {
	for {
		a, err := n.askMember(ctx, p)
		if err == nil && a.LastIndex >= index {
			return nil
		}
		if !n.isLeader() {
			return fmt.Errorf("%w: leadership was lost while the node was catching up; add it again through the new leader", ErrUnknown)
		}
		if !async.Sleep(ctx, catchUpPoll) {
			return fmt.Errorf("%w: the node is a non-voting member and is still catching up; add it again to continue: %w", ErrUnknown, ctx.Err())
		}
	}
}

// RemoveNode removes a node. It must be called on the leader, and blocks until the removal is committed. A
// leader that removes itself then steps down. The removed node exits with [ErrRemoved] once a leader confirms
// the removal. The errors are [ErrNotLeader], [ErrUnknown], [ErrUnknownNode], [ErrLastVoter] and
// [ErrNoMajority].
func (n *Node) RemoveNode(ctx context.Context, id string) error {
	err := n.changeMembers(ctx, func() error {
		members := n.Status().Members
		m, ok := find(members, func(m Member) bool { return m.ID == id })
		switch {
		case !ok:
			return ErrUnknownNode
		case m.Voter && voters(members) == 1:
			return ErrLastVoter
		}
		if m.Voter {
			if err := n.checkMajorityWithout(ctx, id, members); err != nil {
				return err
			}
		}
		return n.configure(ctx, func() raft.IndexFuture {
			return n.raft.RemoveServer(raft.ServerID(id), 0, enqueueTimeout)
		})
	})
	if err != nil {
		return fmt.Errorf("remove node %s: %w", id, err)
	}
	return nil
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
		if led && memberOf(members, n.cfg.ID) {
			leaderless = 0
			continue
		}
		if leaderless++; leaderless >= leaderlessTimeouts || !memberOf(members, n.cfg.ID) {
			if by, ok := n.removedBy(members); ok {
				n.stopRemoved(by)
				return
			}
		}
	}
}

// removedBy queries the other members and returns the id of a leader that confirms this node's removal.
func (n *Node) removedBy(members []Member) (leader string, removed bool) {
	term := n.raft.CurrentTerm()
	for _, r := range n.askAll(n.ctx, n.others(members)) {
		if r.err == nil && r.info.Leader && r.info.Term >= term && !r.info.KnowsYou {
			return r.info.ID, true
		}
	}
	return "", false
}

func (n *Node) stopRemoved(by string) {
	if err := n.disk.advance(phaseRemoved); err != nil {
		n.log.Error("cannot record this node's removal", "error", err)
	}
	n.exit(fmt.Errorf("%w (reported by leader %s)", ErrRemoved, by))
}
