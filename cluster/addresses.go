package cluster

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
)

// A node that moves to a new address keeps its original address in the Raft configuration.
//
// Raft identifies a member by its address as well as its id, and records a vote as the candidate's address.
// Replacing an address is therefore unsafe, especially if another member now has the old one. The
// configuration also cannot change before there is a leader. So if Peers differs from the addresses that the
// founders agreed on, a node still advertises its original address, and translates the others' when it dials.
//
// The node that responds must have the expected id and incarnation. Otherwise one member could be asked in
// place of another, and its vote would count twice (R15).

// useOriginalAddress makes this node advertise the address that the founders agreed on. Call it before the
// mux accepts connections.
func (n *Node) useOriginalAddress() {
	founders := n.disk.identity().Founders
	self, ok := n.cfg.self()
	i := slices.IndexFunc(founders, func(f founder) bool { return f.ID == n.cfg.ID })
	if ok && self.RaftAddress != "" && i >= 0 && len(founders) > 1 {
		n.mux.advertise = address(founders[i].RaftAddress)
	}
	n.mux.lookUpPeer = n.lookUpPeer
}

// errNotRunning means that Raft has not started, so the members are not known yet.
var errNotRunning = errors.New("the node is still starting")

// lookUpPeer finds the member that has the known address in the Raft configuration. If Config.Peers lists it
// elsewhere, it returns the member with that address. The incarnation is empty unless the member is a
// founder.
func (n *Node) lookUpPeer(known string) (peer founder, moved bool, err error) {
	if n.startedRaft() == nil {
		return peer, false, errNotRunning
	}
	m, ok := find(n.Status().Members, func(m Member) bool { return m.RaftAddress == known })
	i := slices.IndexFunc(n.cfg.Peers, func(p Peer) bool { return p.ID == m.ID })
	if !ok || i < 0 || n.cfg.Peers[i].RaftAddress == "" || n.cfg.Peers[i].RaftAddress == known {
		return peer, false, nil
	}
	peer = founder{ID: m.ID, RaftAddress: n.cfg.Peers[i].RaftAddress}
	for _, f := range n.disk.identity().Founders {
		if f.ID == m.ID {
			peer.Incarnation = f.Incarnation
		}
	}
	return peer, true, nil
}

// locate returns a member's current address. It tries both addresses, because the member may not have moved
// yet.
func (m *mux) locate(ctx context.Context, known string) (string, error) {
	if m.lookUpPeer == nil {
		return known, nil
	}
	peer, moved, err := m.lookUpPeer(known)
	if err != nil || !moved {
		return known, err
	}
	ctx, cancel := context.WithCancel(ctx)
	var asking sync.WaitGroup
	defer asking.Wait()
	defer cancel()
	candidates := []string{peer.RaftAddress, known}
	results := make(chan error, len(candidates))
	found := make(chan string, len(candidates))
	for _, candidate := range candidates {
		asking.Go(func() {
			a, err := ask(ctx, candidate, m.dialAt, infoRequest{})
			if err == nil && (a.ID != peer.ID || peer.Incarnation != "" && a.Incarnation != peer.Incarnation) {
				err = fmt.Errorf("%w: node %s responds at %s, but node %s with its original data directory was expected", ErrWrongNode, a.ID, candidate, peer.ID)
			}
			if err == nil {
				found <- candidate
			}
			results <- err
		})
	}
	var problems []error
	for range candidates {
		err := <-results
		if err == nil {
			return <-found, nil
		}
		problems = append(problems, err)
	}
	return "", errors.Join(problems...)
}

// dial connects to the member with this address, or to the address itself if no member has it. The connection
// closes with the mux.
func (m *mux) dial(ctx context.Context, to string) (net.Conn, error) {
	at, err := m.locate(ctx, to)
	if errors.Is(err, errNotRunning) {
		at, err = to, nil // the node is asking its peers whether it may join
	}
	if err != nil {
		return nil, err
	}
	return m.dialAt(ctx, at)
}
