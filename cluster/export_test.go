package cluster

import (
	"context"
	"net"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// RaceDetector says that everything takes several times as long.
const RaceDetector = raceDetector

// TransportOptions chooses between this package's transport and the library's, for
// the tests that show what the difference is good for.
type TransportOptions struct {
	Direct bool // leave the library what comes in
}

// NewTransport listens at an address and returns a Raft transport over it.
// Close the transport, then call wait.
func NewTransport(network Network, address string, o TransportOptions) (t raft.Transport, wait func(), err error) {
	p, err := listen(Config{Bind: address, Advertise: address, Network: network, Logger: hclog.NewNullLogger()})
	if err != nil {
		return nil, nil, err
	}
	p.serveInfo(func(net.Conn) {})
	bare := newNetworkTransport(p, maxRPCsInFlight, 5*time.Second, hclog.NewNullLogger())
	if o.Direct {
		return withoutHeartbeats{bare}, p.wait, nil
	}
	always := newFollowers(func(raft.ServerID, uint64) bool { return true })
	return wrapTransport(bare, p, 5*time.Second, always), p.wait, nil
}

// Receive has a transport's messages pass through what makes up for the library's
// faults, until ctx ends, and returns once they do no more.
func Receive(ctx context.Context, t raft.Transport, r *raft.Raft, log raft.LogStore, snapshots raft.SnapshotStore) {
	if own, ok := t.(transport); ok {
		newRPCFilter(r, log, snapshots, own).run(ctx)
	}
}

// NewAsyncLeaderLog is what a node's Raft takes for its log.
func NewAsyncLeaderLog(log raft.LogStore, needsFollowers func() bool) raft.LogStore {
	return &asyncLeaderLog{LogStore: log, needsFollowers: needsFollowers, run: func(write func()) { go write() }}
}

// AdoptingSnapshots is what Raft writes its snapshots to.
func AdoptingSnapshots(s raft.SnapshotStore) raft.SnapshotStore { return adoptingSnapshots{s} }

// withoutHeartbeats is the library's transport with nothing but their handler left out.
type withoutHeartbeats struct{ *raft.NetworkTransport }

func (withoutHeartbeats) SetHeartbeatHandler(func(raft.RPC)) {}
