package cluster

import (
	"context"
	"net"
	"slices"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// kindRaft starts the connections of NewTransport.
const kindRaft = 'R'

// TransportOptions selects this package's transport or the library's, so that tests can compare them.
type TransportOptions struct {
	Direct bool // use the library's transport, without rpcFilter
}

// NewTransport listens at an address and returns a Raft transport over it, which has no handshake.
// Close the transport, then call wait.
func NewTransport(network Network, address string, o TransportOptions) (t raft.Transport, wait func(), err error) {
	p, err := listen(Config{Bind: address, Advertise: address, Network: network, Logger: hclog.NewNullLogger()})
	if err != nil {
		return nil, nil, err
	}
	p.start(func(conn *muxConn, kind byte) {
		if kind != kindRaft {
			conn.Close()
			return
		}
		conn.SetDeadline(time.Time{})
		p.handToRaft(conn)
	})
	dial := func(ctx context.Context, to Peer) (net.Conn, error) {
		conn, err := p.dial(ctx, to.RaftAddress)
		if err == nil {
			_, err = conn.Write([]byte{kindRaft})
		}
		return conn, err
	}
	id, _, _ := net.SplitHostPort(address)
	always := newFollowers(func(raft.ServerID, uint64) bool { return true })
	own := newTransport(id, streamLayer{p, dial, 5 * time.Second}, hclog.NewNullLogger(), always)
	if o.Direct {
		return withoutHeartbeats{own.NetworkTransport}, p.wait, nil
	}
	return own, p.wait, nil
}

// Receive runs the transport's rpcFilter, if it has one, until ctx is done.
func Receive(ctx context.Context, t raft.Transport, r *raft.Raft, log raft.LogStore, snapshots raft.SnapshotStore) {
	if own, ok := t.(transport); ok {
		newRPCFilter(r, log, snapshots, own, &commitGuard{stop: func(err error) { panic(err) }}, func(any) error { return nil }).run(ctx)
	}
}

// NewAsyncLeaderLog wraps a log in an asyncLeaderLog.
func NewAsyncLeaderLog(log raft.LogStore, needsFollowers func() bool) raft.LogStore {
	return &asyncLeaderLog{LogStore: log, needsFollowers: needsFollowers, run: func(write func()) { go write() }}
}

// AdoptingSnapshots wraps a snapshot store as a Node does.
func AdoptingSnapshots(s raft.SnapshotStore) raft.SnapshotStore { return adoptingSnapshots{s} }

// withoutHeartbeats is the library's transport without the heartbeat handler.
type withoutHeartbeats struct{ *raft.NetworkTransport }

func (withoutHeartbeats) SetHeartbeatHandler(func(raft.RPC)) {}

// Ask queries a member through the handshake.
func (n *Node) Ask(ctx context.Context, p Peer) error {
	_, err := n.askMember(ctx, p)
	return err
}

// Duplicated reports whether a second process keeps claiming to be a member.
func (n *Node) Duplicated(id string) bool { return slices.Contains(n.report().Duplicated, id) }

// DialRaft opens a Raft connection to a member. It is closed at the latest when the node stops.
func (n *Node) DialRaft(ctx context.Context, p Peer) (net.Conn, error) { return n.dialRaft(ctx, p) }

// ForgetFounders makes the node like one that a release up to 0.4.0 has added.
func (n *Node) ForgetFounders() error {
	known := n.roster.get()
	known.Cluster.Founders = nil
	return n.roster.reset(known)
}

// Campaign starts an election at once, as if the leader had chosen this node as its successor. It does not wait
// for the result.
func (n *Node) Campaign() {
	select {
	case n.trans.toRaft <- raft.RPC{Command: &raft.TimeoutNowRequest{RPCHeader: n.trans.header}, RespChan: make(chan raft.RPCResponse, 1)}:
	case <-n.ctx.Done():
	}
}

// Admit admits a node without adding it, like a leader that fails in between.
func (n *Node) Admit(ctx context.Context, p Peer) error {
	a, err := n.askNewNode(ctx, p)
	if err != nil {
		return err
	}
	return n.admit(ctx, p, a.Incarnation)
}

// AddNonvoter is AddNode without the promotion.
func (n *Node) AddNonvoter(ctx context.Context, p Peer) error {
	a, err := n.askNewNode(ctx, p)
	if err != nil {
		return err
	}
	return n.addNonvoter(ctx, p, a)
}

// SendHeartbeat sends a heartbeat as the leader of a term.
func (n *Node) SendHeartbeat(p Peer, term uint64) error {
	q := &raft.AppendEntriesRequest{RPCHeader: n.trans.header, Term: term}
	return n.trans.AppendEntries(raft.ServerID(p.ID), raft.ServerAddress(p.RaftAddress), q, new(raft.AppendEntriesResponse))
}

// RequestVote asks for a vote in the current term.
func (n *Node) RequestVote(p Peer) error {
	q := &raft.RequestVoteRequest{RPCHeader: n.trans.header, Term: n.raft.CurrentTerm()}
	q.LastLogIndex, q.LastLogTerm = n.raft.LastIndex(), q.Term
	return n.trans.RequestVote(raft.ServerID(p.ID), raft.ServerAddress(p.RaftAddress), q, new(raft.RequestVoteResponse))
}

// SendSoleVoterEntry sends the first entry of a cluster in which p, at an earlier address, was the only voter.
func (n *Node) SendSoleVoterEntry(p Peer) error {
	members := raft.Configuration{Servers: []raft.Server{
		{ID: raft.ServerID(p.ID), Address: "earlier:7000"},
		{ID: raft.ServerID(n.cfg.ID), Address: raft.ServerAddress(n.mux.advertise), Suffrage: raft.Nonvoter},
	}}
	q := &raft.AppendEntriesRequest{RPCHeader: n.trans.header, Term: n.raft.CurrentTerm(), Entries: []*raft.Log{
		{Index: 1, Term: 1, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(members)},
	}}
	id, at := raft.ServerID(p.ID), raft.ServerAddress(p.RaftAddress)
	return n.trans.NetworkTransport.AppendEntries(id, target(id, at), q, new(raft.AppendEntriesResponse))
}

// SendConflict reports a conflict under the given ID and lineage.
func (n *Node) SendConflict(ctx context.Context, from, lineage string, to Peer) error {
	h := n.hello(to.ID)
	h.From, h.Cluster.Lineage = from, lineage
	_, err := ask(ctx, n.cfg.Network, to.RaftAddress, infoRequest{Hello: h, Conflict: &position{7, 2}})
	return err
}

// SendApplied sends a hello with an applied entry under the given ID and lineage, and ignores a refusal.
func (n *Node) SendApplied(ctx context.Context, from, lineage string, index, term uint64, to Peer) {
	h := n.hello(to.ID)
	h.From, h.Cluster.Lineage, h.Applied = from, lineage, position{index, term}
	_, _ = ask(ctx, n.cfg.Network, to.RaftAddress, infoRequest{Hello: h})
}

// WithoutHistory is the Builder of a node whose snapshot holds its whole state.
func WithoutHistory(node SingleNode) Builder {
	return func(_ string, write func(SingleNode) error) error { return write(node) }
}
