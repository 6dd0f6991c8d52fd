package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/decree-tx/decree/fsm/async"
)

const (
	// joinPause is the delay between attempts to reach peers that have not started yet.
	joinPause = 100 * time.Millisecond
	// reportEvery is how often the node logs which peers it is waiting for.
	reportEvery = 10 * time.Second
)

// joinCluster returns once this node may take part in Raft. An empty disk may have replaced one that voted,
// so it must first agree with the other founders or be admitted by a leader (R15).
func (n *Node) joinCluster(ctx context.Context) error {
	me := n.disk.identity()
	switch {
	case me.Phase != phaseEmpty:
		// This includes phaseAgreed: the disk was already accepted, and only the bootstrap remains.
		return nil
	case len(n.cfg.Peers) == 0:
		return n.awaitAdmission(ctx)
	default:
		return n.agreeOnFounders(ctx)
	}
}

// agreeOnFounders stores the list of founders once every peer has reported either that it is empty too, or
// that its own list has this node's current incarnation.
//
// If a peer lists a different incarnation for this id, the earlier disk is lost and may have voted. A wiped
// node therefore never gets past this point as long as one peer remembers it.
func (n *Node) agreeOnFounders(ctx context.Context) error {
	report := time.Now().Add(reportEvery)
	for {
		founders, missing, err := n.askFounders(ctx)
		if err != nil {
			return err
		}
		if len(missing) == 0 {
			me := n.disk.identity()
			me.Phase, me.Founders = phaseAgreed, founders
			return n.join(me, newRosterState(me))
		}
		if now := time.Now(); now.After(report) {
			report = now.Add(reportEvery)
			n.log.Info("waiting for the other initial members", "missing", strings.Join(missing, "; "))
		}
		if !async.Sleep(ctx, joinPause) {
			return fmt.Errorf("waiting for the other initial members (%s): %w", strings.Join(missing, "; "), ctx.Err())
		}
	}
}

// join stores the identity of a node that joins a cluster. The roster comes first, because the node accepts
// handshakes as soon as its identity is no longer empty.
func (n *Node) join(me identity, known rosterState) error {
	if err := n.roster.reset(known); err != nil {
		return err
	}
	return n.disk.setIdentity(me)
}

// askFounders queries every peer once. It returns the founders to agree on, and describes the peers that did
// not respond. An error is permanent.
func (n *Node) askFounders(ctx context.Context) (founders []founder, missing []string, err error) {
	me := n.disk.identity()
	self, _ := n.cfg.self()
	if self.RaftAddress == "" { // a single node uses its advertised address
		self.RaftAddress = string(n.mux.advertise)
	}
	others := slices.DeleteFunc(slices.Clone(n.cfg.Peers), func(p Peer) bool { return p.ID == me.ID })
	founders = []founder{{ID: me.ID, RaftAddress: self.RaftAddress, Incarnation: me.Incarnation}}
	replies := askEach(others, func(p Peer) (infoResponse, error) { return ask(ctx, n.cfg.Network, p.RaftAddress, n.infoRequest()) })
	var adopted []founder
	var problems []error
	for i, p := range others {
		r := replies[i]
		if r.err != nil {
			missing = append(missing, r.err.Error())
			continue
		}
		if err := n.mayJoin(me, p, r.info); err != nil {
			problems = append(problems, err)
			continue
		}
		if r.info.Phase != phaseEmpty {
			adopted = r.info.Founders
		}
		founders = append(founders, founder{ID: p.ID, RaftAddress: p.RaftAddress, Incarnation: r.info.Incarnation})
	}
	if adopted != nil {
		founders = adopted // a peer has already agreed, so use its list
	}
	return founders, missing, errors.Join(problems...)
}

// mayJoin returns nil if a peer's response allows this empty disk to join: the peer is empty too, or it lists
// this disk as a founder. In both cases the two nodes must have the same peers.
func (n *Node) mayJoin(me identity, p Peer, a infoResponse) error {
	if a.ID != p.ID {
		return fmt.Errorf("%w: %s is configured as node %s, but node %s responds there", ErrPeersDiffer, p.RaftAddress, p.ID, a.ID)
	}
	mine := configuredFounders(n.cfg.Peers)
	switch {
	case a.Phase == phaseEmpty && samePeers(a.Founders, mine):
		return nil
	case a.Phase == phaseEmpty:
		return fmt.Errorf("%w: node %s has %s, but this node has %s", ErrPeersDiffer, a.ID, formatFounders(a.Founders), formatFounders(mine))
	case includesDisk(a.Founders, me.ID, me.Incarnation) && len(a.Members) > 0 && !a.KnowsYou:
		return fmt.Errorf("%w: node %s no longer lists %s; give it a new id and an empty data directory", ErrRemoved, a.ID, me.ID)
	case includesDisk(a.Founders, me.ID, me.Incarnation) && samePeers(a.Founders, mine):
		return nil
	case includesDisk(a.Founders, me.ID, me.Incarnation):
		return fmt.Errorf("%w: node %s was bootstrapped with %s, but this node has %s", ErrPeersDiffer, a.ID, formatFounders(a.Founders), formatFounders(mine))
	case a.KnowsYou, slices.ContainsFunc(a.Founders, func(f founder) bool { return f.ID == me.ID }):
		return fmt.Errorf("%w: node %s (reported by %s): attach its original volume, but never an older copy; otherwise give it a new id, start it with join instead of peers, and add it to the cluster", ErrEmptyDisk, me.ID, a.ID)
	default:
		return fmt.Errorf("%w: the cluster of node %s does not include %s; start this node without peers, then add it", ErrNotInvited, a.ID, me.ID)
	}
}

func formatFounders(fs []founder) string {
	var s []string
	for _, f := range fs {
		s = append(s, f.ID+"="+f.RaftAddress)
	}
	slices.Sort(s)
	return "[" + strings.Join(s, " ") + "]"
}

// reply is the result of querying one peer.
type reply struct {
	info infoResponse
	err  error
}

// askAll queries members concurrently and returns their replies in the same order.
func (n *Node) askAll(ctx context.Context, peers []Peer) []reply {
	return askEach(peers, func(p Peer) (infoResponse, error) { return n.askMember(ctx, p) })
}

func askEach(peers []Peer, ask func(Peer) (infoResponse, error)) []reply {
	replies := make([]reply, len(peers))
	var wg sync.WaitGroup
	for i, p := range peers {
		wg.Go(func() { replies[i].info, replies[i].err = ask(p) })
	}
	wg.Wait()
	return replies
}

func (n *Node) infoRequest() infoRequest {
	me := n.disk.identity()
	return infoRequest{ID: me.ID, Incarnation: me.Incarnation}
}

// awaitAdmission waits until a leader admits this node.
func (n *Node) awaitAdmission(ctx context.Context) error {
	n.log.Info("waiting to be added to a cluster", "id", n.cfg.ID, "address", n.mux.advertise)
	select {
	case <-n.admitted:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("waiting to be added to a cluster: %w", ctx.Err())
	}
}

// acceptAdmission handles a leader's request to admit this disk. If it returns nil, the admission is durable.
// Raft then starts with an empty log and learns the members from that leader.
func (n *Node) acceptAdmission(q infoRequest) error {
	n.mu.Lock()
	defer n.mu.Unlock() // one admission at a time
	me := n.disk.identity()
	switch {
	case q.Admit.ID != me.ID || q.Admit.Incarnation != me.Incarnation:
		return fmt.Errorf("this is node %s, but with a different data directory", me.ID)
	case len(n.cfg.Peers) > 0 && me.Phase == phaseEmpty:
		return fmt.Errorf("node %s is configured as an initial member", me.ID)
	case me.Phase != phaseEmpty && me.Phase != phaseAdmitted:
		return fmt.Errorf("node %s already has data", me.ID)
	case me.Phase == phaseAdmitted && me.Lineage != q.Admit.Lineage:
		return fmt.Errorf("node %s was already admitted to another cluster", me.ID)
	}
	repeated := me.Phase == phaseAdmitted
	me.Phase, me.Lineage = phaseAdmitted, q.Admit.Lineage
	known := newRosterState(me)
	if q.Admit.Cluster != nil {
		known.Cluster, known.Disks[me.ID] = *q.Admit.Cluster, memberDisk{me.Incarnation, q.Admit.Index}
	}
	if repeated {
		return n.roster.reset(known) // another directory may have been admitted under this ID in between
	}
	if err := n.join(me, known); err != nil {
		return err
	}
	n.log.Info("joined a cluster", "by", q.ID)
	close(n.admitted)
	return nil
}
