package cluster

import (
	"context"
	"errors"
	"net"
	"slices"
)

// A node that moves to a new address keeps its original address in the Raft configuration.
//
// Raft identifies a member by its address as well as its id, and records a vote as the candidate's address.
// Replacing an address is therefore unsafe, especially if another member now has the old one. The
// configuration also cannot change before there is a leader. So if Peers differs from the addresses that the
// founders agreed on, a node still advertises its original address, and translates the others' when it dials.

// useOriginalAddress makes this node advertise the address with which it joined the cluster. Call it before the
// mux accepts connections.
func (n *Node) useOriginalAddress() {
	me := n.disk.identity()
	var original string
	if i := slices.IndexFunc(me.Founders, func(f founder) bool { return f.ID == me.ID }); i >= 0 && len(me.Founders) > 1 {
		original = me.Founders[i].RaftAddress
	} else if me.Phase == phaseMember {
		original = n.roster.get().Address
	}
	if self, ok := n.cfg.self(); ok && self.RaftAddress != "" && original != "" {
		n.mux.advertise = address(original)
	}
}

// addressesOf returns where a member may be. If Config.Peers lists it elsewhere, it may not have moved yet.
func (n *Node) addressesOf(p Peer) []string {
	for _, listed := range n.cfg.Peers {
		if listed.ID == p.ID && listed.RaftAddress != "" && listed.RaftAddress != p.RaftAddress {
			return []string{listed.RaftAddress, p.RaftAddress}
		}
	}
	return []string{p.RaftAddress}
}

// connect tries a member's addresses concurrently, and returns the first connection that passes the handshake.
// ctx limits only the handshake.
func (n *Node) connect(ctx context.Context, p Peer, next protocol) (*muxConn, infoResponse, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type attempt struct {
		conn *muxConn
		reply
	}
	addresses, attempts := n.addressesOf(p), make(chan attempt)
	for _, at := range addresses {
		go func() {
			conn, a, err := n.handshake(ctx, p, at, next)
			attempts <- attempt{conn, reply{a, err}}
		}()
	}
	var first attempt
	for range addresses {
		switch a := <-attempts; {
		case first.conn == nil && a.err == nil:
			first = a
			cancel()
		case first.conn == nil:
			first.err = errors.Join(first.err, a.err)
		case a.err == nil:
			a.conn.Close()
		}
	}
	return first.conn, first.info, first.err
}

// dialRaft opens a connection that carries Raft's messages to a member.
func (n *Node) dialRaft(ctx context.Context, p Peer) (net.Conn, error) {
	if n.startedRaft() == nil {
		return nil, errNotRunning
	}
	conn, _, err := n.connect(ctx, p, protocolRaft)
	if err != nil {
		return nil, err // avoids a non-nil net.Conn that holds a nil pointer
	}
	return conn, nil
}
