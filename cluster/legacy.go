package cluster

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/raft"
)

// A legacy peer runs a release up to 0.4.0. It responds to a handshake as to any info request, and closes the
// connection. Raft RPCs and histories then need a second connection, which could lead somewhere else, and on
// which the only evidence is the node ID in Raft's message headers. Such connections are accepted only for
// members that are not known to support the handshake.

// The first byte of a legacy connection selects its protocol.
const (
	kindRaft    byte = 'R'
	kindLineage byte = 'L' // like kindRaft, but the lineage of a restored cluster comes first
	kindHistory byte = 'S'
)

// lineageBytes is the length of a lineage.
const lineageBytes = 2 * incarnationBytes

// legacyHello builds a hello from a legacy peer's response. The response lacks the lineage, which the peer itself
// checks on the second connection.
func (n *Node) legacyHello(a infoResponse) *hello {
	s := newRosterState(identity{ID: a.ID, Incarnation: a.Incarnation, Founders: a.Founders, Lineage: n.disk.identity().Lineage})
	return &hello{From: a.ID, To: n.cfg.ID, Cluster: s.Cluster, Disks: s.Disks}
}

// dialLegacy opens the second connection to a legacy peer.
func (n *Node) dialLegacy(ctx context.Context, at string, peer *hello, next protocol) (*muxConn, error) {
	preamble := []byte{kindRaft}
	switch lineage := n.disk.identity().Lineage; {
	case next == protocolPing:
		return nil, errors.ErrUnsupported
	case next == protocolHistory:
		preamble = []byte{kindHistory}
	case lineage != "":
		preamble = append([]byte{kindLineage}, lineage...)
	}
	n.mux.dialedLegacy.Store(true)
	conn, err := n.mux.dial(ctx, at)
	if err != nil {
		return nil, err
	}
	conn.peer.Store(peer)
	deadline, _ := ctx.Deadline()
	conn.SetDeadline(deadline)
	if _, err := conn.Write(preamble); err != nil {
		conn.Close()
		return nil, err
	}
	conn.SetDeadline(time.Time{})
	return conn, nil
}

// checkResponder rejects a response from another node than the one that was asked, and closes the connections
// that may lead there. Legacy peers return the request's header with some heartbeats, for which mayEcho is set.
// That cannot hide a connection to this node itself, because checkLegacyRaft refuses it.
func (t transport) checkResponder(asked raft.ServerID, h raft.RPCHeader, mayEcho bool) error {
	if !t.mux.dialedLegacy.Load() || string(h.ID) == string(asked) || mayEcho && bytes.Equal(h.ID, t.header.ID) {
		return nil
	}
	t.mux.closeWhere(func(peer *hello) bool { return peer.From == string(asked) })
	return fmt.Errorf("%w: node %s responded in place of %s", ErrWrongNode, h.ID, asked)
}

// acceptLegacy returns the protocol of a connection without a handshake, or protocolNone to refuse it.
func (n *Node) acceptLegacy(conn *muxConn, kind byte) (next protocol) {
	var err error
	switch kind {
	case kindRaft, kindLineage:
		next, err = protocolRaft, n.checkLegacyRaft(conn, kind)
	case kindHistory:
		next, err = protocolHistory, n.checkLegacySender("")
	default:
		err = errors.New("it does not use the node protocol")
	}
	if err != nil {
		if !errors.Is(err, errNotRunning) {
			n.logRefusal(conn, err)
		}
		return protocolNone
	}
	return next
}

// checkLegacyRaft checks the lineage, and the sender of the first RPC. It leaves that RPC for Raft to read.
func (n *Node) checkLegacyRaft(conn *muxConn, kind byte) error {
	if n.startedRaft() == nil {
		return errNotRunning
	}
	var lineage []byte
	if kind == kindLineage {
		lineage = make([]byte, lineageBytes)
		if _, err := io.ReadFull(conn, lineage); err != nil {
			return err
		}
	}
	if string(lineage) != n.disk.identity().Lineage {
		return errOtherLineage
	}
	var consumed bytes.Buffer
	r := bufio.NewReader(io.TeeReader(&progressConn{Conn: conn, timeout: n.cfg.RPCTimeout}, &consumed))
	if _, err := r.ReadByte(); err != nil { // the type of the RPC
		return err
	}
	var header raft.RPCHeader // every request embeds it
	if err := codec.NewDecoder(r, &codec.MsgpackHandle{}).Decode(&header); err != nil {
		return fmt.Errorf("read the first Raft message: %w", err)
	}
	conn.unread = consumed.Bytes()
	conn.peer.Store(&hello{From: string(header.ID)})
	return n.checkLegacySender(string(header.ID))
}

// checkLegacySender returns nil if a legacy peer with this ID may be a member. If a member is rolled back to a
// legacy release, watchProcesses notices that within an election timeout.
func (n *Node) checkLegacySender(id string) error {
	upgraded, members := n.roster.get().Upgraded, n.Status().Members
	// A node that is catching up may not know the leader yet, or even that it is a member itself.
	allUpgraded := memberOf(members, n.cfg.ID) && !slices.ContainsFunc(n.others(members), func(p Peer) bool { return !upgraded[p.ID] })
	switch {
	case id == n.cfg.ID:
		return fmt.Errorf("the sender has this node's own ID, %s: check the peers' addresses and their DNS records", id)
	case upgraded[id] || allUpgraded:
		return fmt.Errorf("the sender (%q) does not prove its identity, so it may be an older node of another cluster", id)
	}
	return nil
}
