package cluster

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
)

// Nodes that get new addresses keep the old ones as names.
//
// Raft knows a member by its address as well as by its id: a vote that was given is for an
// address. So a new one can't simply take the old one's place, least of all where that has
// become another member's. And nobody could write it into the configuration before there is
// a leader. Instead a node whose Peers has other addresses than those that the first members
// agreed on goes on under the old one, and dials the others where they are now.
//
// What answers there must be that node, with the very disk that was agreed on. Another member
// would be asked for a second vote otherwise (rule R15).

// useOriginalAddress has this node go on under the address that the first members agreed on. Call it
// before anybody is answered.
func (n *Node) useOriginalAddress() {
	founders := n.disk.identity().Founders
	self, ok := n.cfg.self()
	i := slices.IndexFunc(founders, func(f founder) bool { return f.ID == n.cfg.ID })
	if ok && self.RaftAddress != "" && i >= 0 && len(founders) > 1 {
		n.mux.advertise = address(founders[i].RaftAddress)
	}
	n.mux.lookUpPeer = n.lookUpPeer
}

// errNotRunning is why nobody is dialled for a Raft whose members are not known yet.
var errNotRunning = errors.New("the node is still starting")

// lookUpPeer returns which member the cluster knows by an address, and where it is by this
// node's list of peers. The incarnation is empty where the member was added later.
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

// locate returns where a member is now: it may not have moved yet.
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

// dial opens a connection to a member, or to whoever is at an address, that closes with the
// mux.
func (m *mux) dial(ctx context.Context, to string) (net.Conn, error) {
	at, err := m.locate(ctx, to)
	if errors.Is(err, errNotRunning) {
		at, err = to, nil // a question to a peer, by which a node finds out whether it may run
	}
	if err != nil {
		return nil, err
	}
	return m.dialAt(ctx, at)
}
