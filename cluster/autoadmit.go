package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/decree-tx/decree/fsm/support/async"
)

// With Config.AutoAdmit, a node that has no vote keeps asking the leader to take the steps of AddNode. The leader
// keeps no state between the requests, so the next one resumes after a failover or a restart of either node.

// admissionTimeout limits the leader's work on one request. It allows for several queries of members that are down.
const admissionTimeout = 4 * handshakeTimeout

// seekAdmission starts, at most once, to ask for a vote whenever this node has none.
func (n *Node) seekAdmission() {
	if !n.cfg.AutoAdmit || n.seeking.Swap(true) {
		return
	}
	n.work.Go(func() {
		report := n.waitReporter("waiting for the leader to make this node a voter")
		for async.Sleep(n.ctx, n.cfg.ElectionTimeout) {
			if !votesIn(n.Status().Members, n.cfg.ID) || n.behindAdmission() {
				report(n.requestAdmission())
			}
		}
	})
}

func (n *Node) requestAdmission() error {
	leader, err := n.findLeader(n.ctx, n.contacts())
	if err != nil {
		return err
	}
	q := n.infoRequest()
	q.JoinAt = string(n.mux.advertise)
	if leader.info.Cluster == nil {
		return fmt.Errorf(`the leader %s runs a release without auto_admit: run "decree cluster remove %s" if this node is a member, and then "decree cluster add %[2]s %s"`, leader.ID, q.ID, q.JoinAt)
	}
	a, err := ask(n.ctx, n.cfg.Network, leader.at, q)
	if a.Added {
		n.added.Store(true)
	}
	return err
}

var errNoLeaderFound = errors.New("no peer knows a leader: start a majority of the members with their data, or recover from the loss of a majority")

type foundLeader struct {
	Peer
	at   string // where it responded
	info infoResponse
}

// findLeader returns a node that reports being the leader, and that is or leads one of these peers.
func (n *Node) findLeader(ctx context.Context, peers []Peer) (foundLeader, error) {
	ctx, cancel := context.WithTimeout(ctx, n.cfg.RPCTimeout)
	defer cancel()
	found := make(chan foundLeader, 1)
	query := func(p Peer) (members []Member) {
		for _, at := range n.addressesOf(p) {
			a, err := ask(ctx, n.cfg.Network, at, infoRequest{})
			if err != nil || a.ID != p.ID {
				continue
			}
			if a.Leader {
				select {
				case found <- foundLeader{p, at, a}:
					cancel() // do not wait for the peers that are down
				default:
				}
			}
			return a.Members
		}
		return nil
	}
	askEach(peers, func(p Peer) (infoResponse, error) {
		leader, known := find(query(p), func(m Member) bool { return m.Leader })
		if known && !slices.Contains(peers, leader.Peer) {
			query(leader.Peer)
		}
		return infoResponse{}, nil
	})
	if len(found) == 0 {
		return foundLeader{}, errNoLeaderFound
	}
	return <-found, nil
}

// answerAdmissionRequest takes the sender as far toward a vote as it can go now. added reports that it is a member.
func (n *Node) answerAdmissionRequest(q infoRequest) (added bool, err error) {
	if !n.cfg.AutoAdmit {
		return false, fmt.Errorf(`the leader %s does not have auto_admit: set it there, or run "decree cluster add %s %s"`, n.cfg.ID, q.ID, q.JoinAt)
	}
	ctx, cancel := context.WithTimeout(n.ctx, admissionTimeout)
	defer cancel()
	p := Peer{ID: q.ID, RaftAddress: q.JoinAt}
	err = n.changeMembers(ctx, func() error {
		a, err := n.askNewNode(ctx, p)
		if err != nil {
			return err
		}
		if a.Incarnation != q.Incarnation {
			return fmt.Errorf("%w: check %s and its DNS record", ErrWrongNode, p.RaftAddress)
		}
		if a.Phase == phaseEmpty && !slices.ContainsFunc(a.Founders, n.isMemberAt) {
			return fmt.Errorf("none of the peers %s has the address of a member of the cluster that responded: check peers and their DNS records", formatFounders(a.Founders))
		}
		if a.Phase != phaseEmpty && a.Cluster != nil {
			if _, err := n.roster.get().Cluster.compare(*a.Cluster); err != nil {
				return err
			}
		}
		if err := n.addNonvoter(ctx, p, a); err != nil {
			return err
		}
		added = n.fsm.committedHas(p.ID)
		// A long transfer must not keep operators from changing the members.
		briefly, cancel := context.WithTimeout(ctx, n.cfg.ElectionTimeout)
		defer cancel()
		if n.awaitCatchUp(briefly, p) != nil {
			return ErrCatchingUp
		}
		if err := n.promote(ctx, p); err != nil {
			return err
		}
		n.log.Info("admitted a node as a voter", "member", p.ID, "address", p.RaftAddress)
		if n.cfg.OnAdmitted != nil {
			n.cfg.OnAdmitted(ctx, p)
		}
		return nil
	})
	return added, err
}

// isMemberAt reports whether a configured peer has the ID and an address of a member.
func (n *Node) isMemberAt(p founder) bool {
	return slices.ContainsFunc(n.Status().Members, func(m Member) bool {
		return m.ID == p.ID && slices.Contains(n.addressesOf(m.Peer), p.RaftAddress)
	})
}

// waitReporter returns a function that logs the reason for a wait, at most once in each reportEvery.
func (n *Node) waitReporter(message string) func(reason error) {
	var last time.Time
	return func(reason error) {
		if reason != nil && time.Since(last) >= reportEvery {
			last = time.Now()
			n.log.Warn(message, "reason", reason)
		}
	}
}
