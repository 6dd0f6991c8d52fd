package cluster

import (
	"context"
	"net"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// RaceDetector reports whether the race detector is on.
const RaceDetector = raceDetector

// TransportOptions selects this package's transport or the library's, so that tests can compare them.
type TransportOptions struct {
	Direct bool // use the library's transport, without rpcFilter
}

// NewTransport listens at an address and returns a Raft transport over it.
// Close the transport, then call wait.
func NewTransport(network Network, address string, o TransportOptions) (t raft.Transport, wait func(), err error) {
	p, err := listen(Config{Bind: address, Advertise: address, Network: network, Logger: hclog.NewNullLogger()})
	if err != nil {
		return nil, nil, err
	}
	p.serveInfo(func(net.Conn) {})
	bare := newNetworkTransport(p, 5*time.Second, hclog.NewNullLogger())
	if o.Direct {
		return withoutHeartbeats{bare}, p.wait, nil
	}
	always := newFollowers(func(raft.ServerID, uint64) bool { return true })
	return wrapTransport(bare, p, 5*time.Second, always), p.wait, nil
}

// Receive runs the transport's rpcFilter, if it has one, until ctx is done.
func Receive(ctx context.Context, t raft.Transport, r *raft.Raft, log raft.LogStore, snapshots raft.SnapshotStore) {
	if own, ok := t.(transport); ok {
		newRPCFilter(r, log, snapshots, own).run(ctx)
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
