// Package forward runs a call on the leader, which may be this node.
//
// A [Router] follows the leadership (leadership.go), and keeps one connection to the leader (peer.go),
// whose other end it verifies (peeridentity.go) and probes (probe.go). [Router.Do] tries a [Call] on the
// node that it believes to be the leader, and repeats it until the result is definite (call.go).
//
// These invariants hold:
//   - A call is forwarded at most once. Only the node that the client called retries, so calls cannot loop.
//   - Once an attempt may have run, no later failure is reported as definite (R5). A call that is not
//     idempotent is not repeated after such an attempt, and a leader change does not interrupt it.
//   - A call is sent only to the process that Raft knows as the member, and it names its original caller.
//   - A call stops waiting for a leader shortly before its client's deadline, or when this node has seen
//     neither a leader nor progress in an election for Config.LeaderTimeout.
package forward

import (
	"context"
	"sync"
	"time"

	"google.golang.org/grpc"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/transport/certs"
)

// Node is the part of *cluster.Node that a Router uses.
type Node interface {
	Leader() (cluster.Peer, bool)
	LeaderChanges() (<-chan struct{}, func())
	APIAddress(ctx context.Context, raftAddress string) (string, error)
	ProcessID(member string) string
	Status() cluster.Status
}

// Config configures a Router. Every field but Certificates is required.
type Config struct {
	Node Node
	// Leads reports whether this node's coordinator drives transactions. It must not block.
	Leads func() bool
	// OnChange is called by Watch whenever the leader or the result of Leads has changed.
	OnChange func(leads bool)
	// Certificates secures the connections to other nodes. If it is nil, they use plain text.
	Certificates *certs.Source
	// LeaderTimeout is how long a call waits while this node cannot reach a leader and sees no election advance.
	LeaderTimeout time.Duration
	// MaxMessageBytes limits the messages to and from other nodes.
	MaxMessageBytes int
}

// Router sends calls to the leader and to other members. It is safe for concurrent use.
type Router struct {
	// set once by New
	cfg        Config
	observer   *observer
	leaderLink *peerLink
	peers      peerLinks
}

// New returns a Router that knows no leader until Watch runs.
func New(cfg Config) *Router {
	r := &Router{cfg: cfg, observer: newObserver(cfg.Node, cfg.Leads, cfg.OnChange), leaderLink: newPeerLink(cfg)}
	r.peers.cfg = cfg
	return r
}

// Watch follows the leadership and probes the connection to the leader. It blocks until ctx ends, which
// cancels the calls that are being forwarded and could be retried. Call it only once.
func (r *Router) Watch(ctx context.Context) {
	var probe sync.WaitGroup
	defer probe.Wait()
	probe.Go(func() { r.probeLeader(ctx) })
	r.observer.run(ctx)
}

// Close ends all connections. The calls on them fail.
func (r *Router) Close() {
	r.leaderLink.close()
	r.peers.close()
}

// Self returns this node's ID.
func (r *Router) Self() string { return r.observer.self }

// Leader returns the node to which calls are sent. It is zero while none is known.
func (r *Router) Leader() cluster.Peer { return r.observer.view().leader }

// ConnectLeader blocks until the connection that carries forwarded calls is ready. An error means that
// nothing was sent. Make calls on the connection with [Outgoing], and do not close it.
func (r *Router) ConnectLeader(ctx context.Context, leader cluster.Peer) (*grpc.ClientConn, error) {
	return r.leaderLink.connect(ctx, leader)
}

// ConnectMember is like ConnectLeader for any member, but it uses a separate connection.
func (r *Router) ConnectMember(ctx context.Context, member cluster.Peer) (*grpc.ClientConn, error) {
	return r.peers.to(member).connect(ctx, member)
}
