package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	// joinPause is the time between questions to peers that are not there yet.
	joinPause = 100 * time.Millisecond
	// reportEvery is how often the log says whom the node waits for.
	reportEvery = 10 * time.Second
)

// joinCluster returns once this disk may take part: at once if it has before, else when the
// other first members agree or a leader admits it (rule R15).
func (n *Node) joinCluster(ctx context.Context) error {
	me := n.disk.identity()
	switch {
	case me.Phase != phaseEmpty:
		// Also where it is agreed: Raft has stored nothing on this disk since.
		return nil
	case len(n.cfg.Peers) == 0:
		return n.awaitAdmission(ctx)
	default:
		return n.agreeOnFounders(ctx)
	}
}

// agreeOnFounders stores the list of first members once each of them has said that its disk
// is empty too, or that its own list has this very disk.
//
// A peer whose list has another disk under this node's id knows a disk that is gone, and
// that may have voted. So a wiped node never gets past this point as long as one node
// remembers it.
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
			return n.disk.setIdentity(me)
		}
		if now := time.Now(); now.After(report) {
			report = now.Add(reportEvery)
			n.log.Info("waiting for the other initial members", "missing", strings.Join(missing, "; "))
		}
		select {
		case <-time.After(joinPause):
		case <-ctx.Done():
			return fmt.Errorf("waiting for the other initial members (%s): %w", strings.Join(missing, "; "), ctx.Err())
		}
	}
}

// askFounders asks every peer once. It returns the founders to agree on, or who did not
// answer. An error is final.
func (n *Node) askFounders(ctx context.Context) (founders []founder, missing []string, err error) {
	me := n.disk.identity()
	self, _ := n.cfg.self()
	if self.RaftAddress == "" { // alone, at whatever address it was given
		self.RaftAddress = string(n.mux.advertise)
	}
	others := slices.DeleteFunc(slices.Clone(n.cfg.Peers), func(p Peer) bool { return p.ID == me.ID })
	founders = []founder{{ID: me.ID, RaftAddress: self.RaftAddress, Incarnation: me.Incarnation}}
	replies := n.askAll(ctx, others)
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
		founders = adopted // somebody agreed first; keep to what they know
	}
	return founders, missing, errors.Join(problems...)
}

// mayJoin returns nil if a peer's answer lets this empty disk in: the peer is empty too, or
// its list has this disk.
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
		return fmt.Errorf("%w: node %s (reported by %s): restore its data directory, or give it a new id and add it to the cluster", ErrEmptyDisk, me.ID, a.ID)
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

// reply is one peer's answer.
type reply struct {
	info infoResponse
	err  error
}

// askAll asks who the peers are, all at once; the replies are in their order.
func (n *Node) askAll(ctx context.Context, peers []Peer) []reply {
	replies := make([]reply, len(peers))
	var wg sync.WaitGroup
	for i, p := range peers {
		wg.Go(func() { replies[i].info, replies[i].err = n.mux.askPeer(ctx, p.RaftAddress, n.infoRequest()) })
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

// acceptAdmission lets a leader admit this disk. It is durable when it returns nil.
// Raft then starts with nothing, and learns the members from that leader.
func (n *Node) acceptAdmission(q infoRequest) error {
	n.mu.Lock()
	defer n.mu.Unlock() // one admission at a time
	me := n.disk.identity()
	switch {
	case q.Admit.ID != me.ID || q.Admit.Incarnation != me.Incarnation:
		return fmt.Errorf("this is node %s, but with a different data directory", me.ID)
	case len(n.cfg.Peers) > 0 && me.Phase == phaseEmpty:
		return fmt.Errorf("node %s is configured as an initial member", me.ID)
	case me.Phase == phaseAdmitted:
		return nil // again: the first answer was lost
	case me.Phase != phaseEmpty:
		return fmt.Errorf("node %s already has data", me.ID)
	}
	me.Phase, me.Lineage = phaseAdmitted, q.Admit.Lineage
	if err := n.disk.setIdentity(me); err != nil {
		return err
	}
	n.log.Info("joined a cluster", "by", q.ID)
	close(n.admitted)
	return nil
}
