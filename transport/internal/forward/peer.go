package forward

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/transport/api/decree/submitmany"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/api/decree/window"
	"github.com/decree-tx/decree/transport/internal/apierr"
	"github.com/decree-tx/decree/transport/internal/auth"
	"github.com/decree-tx/decree/transport/internal/grpcerr"
)

const (
	// addressTimeout bounds the lookup of a peer's API address, which is one round trip.
	addressTimeout = time.Second
	// addressRetry is the minimum time between lookups for an unreachable peer, however many calls
	// are waiting.
	addressRetry = 250 * time.Millisecond
	// peerPingAfter and peerPingTimeout find a dead connection to a node that can still be
	// reached on other connections. probeLeader finds a broken link sooner.
	peerPingAfter   = 10 * time.Second
	peerPingTimeout = 3 * time.Second
)

// peerLink is a single connection to another node's API, usually the leader's. It is replaced when
// a call names a different node.
type peerLink struct {
	// set once
	node     Node
	max      int // the message size limit in bytes
	security credentials.TransportCredentials

	lock chan struct{} // guards the fields below; holds a token while locked

	leader    cluster.Peer
	conn      *grpc.ClientConn
	submitter atomic.Pointer[submitClient] // uses conn; read without the lock
	lookedUp  time.Time                    // the time of the last address lookup
	err       error                        // the error of that lookup

	closing sync.Once
	closed  chan struct{}
}

func newPeerLink(cfg Config) *peerLink {
	security := insecure.NewCredentials()
	if cfg.Certificates != nil {
		security = cfg.Certificates.DialPeerGRPC()
	}
	return &peerLink{node: cfg.Node, max: cfg.MaxMessageBytes, security: security, lock: make(chan struct{}, 1), closed: make(chan struct{})}
}

// connect returns a ready connection. Its error is apierr.ErrStopping or wraps apierr.ErrUnreachable, and means
// that nothing was sent.
func (p *peerLink) connect(ctx context.Context, leader cluster.Peer) (*grpc.ClientConn, error) {
	conn, err := p.connection(ctx, leader)
	if err == nil {
		err = ready(ctx, conn)
	}
	if errors.Is(err, apierr.ErrStopping) {
		return nil, err
	}
	if err != nil {
		// The cause is not wrapped, because the call must wait for a leader whatever the cause was.
		return nil, fmt.Errorf("%w: %s at %s: %s", apierr.ErrUnreachable, leader.ID, leader.RaftAddress, err)
	}
	return conn, nil
}

// connection returns the connection to leader. It reconnects if the leader has changed or the
// connection has ended.
func (p *peerLink) connection(ctx context.Context, leader cluster.Peer) (*grpc.ClientConn, error) {
	if err := p.acquire(ctx); err != nil {
		return nil, err
	}
	if p.leader == leader && !p.stale() {
		defer p.release()
		return p.conn, p.err
	}
	// The lookup serves all callers, so it continues if this one stops waiting. It keeps the
	// lock until it ends, which makes close wait for it.
	var conn *grpc.ClientConn
	done := make(chan error, 1)
	go func() {
		defer p.release()
		p.lookUp(context.WithoutCancel(ctx), leader)
		conn = p.conn
		done <- p.err
	}()
	select {
	case err := <-done:
		return conn, err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// acquire takes the lock, unless ctx ends or the link is closed first.
func (p *peerLink) acquire(ctx context.Context) error {
	select {
	case p.lock <- struct{}{}:
	case <-p.closed:
		return apierr.ErrStopping
	case <-ctx.Done():
		return ctx.Err()
	}
	if async.IsClosed(p.closed) {
		p.release()
		return apierr.ErrStopping
	}
	return nil
}

func (p *peerLink) release() { <-p.lock }

// established returns the connection and its peer if the connection is up, and nil otherwise.
// It does not connect.
func (p *peerLink) established(ctx context.Context) (cluster.Peer, *grpc.ClientConn) {
	if p.acquire(ctx) != nil {
		return cluster.Peer{}, nil
	}
	defer p.release()
	if p.conn == nil || p.conn.GetState() != connectivity.Ready {
		return cluster.Peer{}, nil
	}
	return p.leader, p.conn
}

// drop closes conn, unless it has been replaced already. The calls on it fail, and the next
// call connects again.
func (p *peerLink) drop(ctx context.Context, conn *grpc.ClientConn) {
	if p.acquire(ctx) != nil {
		return
	}
	defer p.release()
	if p.conn == conn {
		p.disconnect()
		p.lookedUp = time.Time{}
	}
}

// stale reports whether the address should be looked up again.
func (p *peerLink) stale() bool {
	broken := p.conn == nil || p.conn.GetState() == connectivity.TransientFailure || p.conn.GetState() == connectivity.Idle
	return broken && time.Since(p.lookedUp) > addressRetry
}

// lookUp replaces the connection. The lock is held.
func (p *peerLink) lookUp(ctx context.Context, leader cluster.Peer) {
	if p.conn != nil {
		p.disconnect() // Its calls fail and are retried.
	}
	if p.conn, p.err = p.open(ctx, leader); p.err == nil {
		p.submitter.Store(newSubmitClient(p.conn))
	}
	p.leader, p.lookedUp = leader, time.Now()
}

// open asks a member for its API address, connects to it, and checks who responds.
func (p *peerLink) open(ctx context.Context, member cluster.Peer) (*grpc.ClientConn, error) {
	asking, cancel := context.WithTimeout(ctx, addressTimeout)
	defer cancel()
	address, err := p.node.APIAddress(asking, member.RaftAddress)
	if err != nil {
		return nil, err
	}
	if address == "" {
		return nil, fmt.Errorf("node %s did not report its API address", member.ID)
	}
	conn, err := p.dial(address)
	if err != nil {
		return nil, err
	}
	if err := checkPeer(ctx, p.node, member.ID, conn); err != nil {
		conn.Close()
		return nil, fmt.Errorf("connect to its API at %s: %w", address, err)
	}
	return conn, nil
}

// submitClient forwards submissions over conn.
type submitClient struct {
	*submitmany.Client
	conn *grpc.ClientConn
}

func newSubmitClient(conn *grpc.ClientConn) *submitClient {
	ctx := metadata.AppendToOutgoingContext(context.Background(), metadataHop, "1")
	return &submitClient{conn: conn, Client: submitmany.New(ctx, conn, func(ctx context.Context) error {
		if err := ready(ctx, conn); err != nil {
			return fmt.Errorf("%w: %s", apierr.ErrUnreachable, err)
		}
		return nil
	})}
}

// Submit is the Remote of a submission. It batches submissions on a SubmitMany stream where it can.
func (r *Router) Submit(ctx context.Context, conn *grpc.ClientConn, req *decreev1.SubmitRequest) (*decreev1.Result, error) {
	if l := r.leaderLink.submitter.Load(); l != nil && l.conn == conn {
		result, err := l.SubmitFor(ctx, nil, auth.CallerOf(ctx).String(), req) // ctx ends with the leadership
		var broken *submitmany.BrokenError
		switch {
		case errors.Is(err, submitmany.ErrByCall):
		case errors.As(err, &broken) && !broken.Sent:
			return nil, fmt.Errorf("%w: %s", apierr.ErrUnreachable, err)
		default:
			return result, err
		}
	}
	answer, err := decreev1.NewTransactionsClient(conn).Submit(ctx, req)
	return answer.GetResult(), err
}

// disconnect ends the connection; the lock is held.
func (p *peerLink) disconnect() {
	p.conn.Close()
	if l := p.submitter.Swap(nil); l != nil {
		l.Close()
	}
	p.conn = nil
}

func (p *peerLink) dial(address string) (*grpc.ClientConn, error) {
	return grpc.NewClient("passthrough:///"+address, append(window.Dial(),
		grpc.WithTransportCredentials(p.security),
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: backoff.DefaultConfig, MinConnectTimeout: addressTimeout}),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: peerPingAfter, Timeout: peerPingTimeout}),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(p.max), grpc.MaxCallSendMsgSize(p.max)),
		withoutReconnecting(),
		grpc.WithNoProxy(),      // nodes reach each other directly
		grpc.WithDisableRetry(), // Router.Do does the retrying
		grpc.WithDisableServiceConfig(),
		grpc.WithChainUnaryInterceptor(grpcerr.ConvertTooLarge),
	)...)
}

// close ends the connection; calls over it fail.
func (p *peerLink) close() {
	p.closing.Do(func() { close(p.closed) })
	p.lock <- struct{}{}
	defer p.release()
	if p.conn != nil {
		p.disconnect()
	}
}

// ready waits until the connection is ready. It returns an error as soon as a connection attempt
// fails.
func ready(ctx context.Context, conn *grpc.ClientConn) error {
	for {
		state := conn.GetState()
		switch state {
		case connectivity.Ready:
			return nil
		case connectivity.TransientFailure, connectivity.Shutdown:
			return fmt.Errorf("connection is in state %s", state)
		case connectivity.Idle:
			conn.Connect()
		}
		if !conn.WaitForStateChange(ctx, state) {
			return ctx.Err()
		}
	}
}

// peerLinks holds connections to the other nodes' APIs, opened on first use. It keeps at most one
// for each node ID that the cluster has ever had.
type peerLinks struct {
	cfg Config // set once

	mu    sync.Mutex
	links map[string]*peerLink
}

func (n *peerLinks) to(p cluster.Peer) *peerLink {
	n.mu.Lock()
	defer n.mu.Unlock()
	l, ok := n.links[p.ID]
	if !ok {
		l = newPeerLink(n.cfg)
		if n.links == nil {
			n.links = make(map[string]*peerLink)
		}
		n.links[p.ID] = l
	}
	return l
}

func (n *peerLinks) close() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, l := range n.links {
		l.close()
	}
}
