package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials/insecure"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/status"

	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/transport/api/decree/submitmany"
	"github.com/decree-tx/decree/transport/api/decree/window"
	"github.com/decree-tx/decree/transport/internal/grpcerr"
)

const (
	// leaderService is the health service that only the leader serves.
	leaderService = "decree.leader"

	// reconnectCap is short, because a restarted node is worth finding quickly and
	// there are few of them.
	reconnectCap = time.Second
	// connectTimeout bounds one connection attempt. A node that takes longer is skipped.
	connectTimeout = 2 * time.Second
	// pingAfter and pingTimeout find a connection that died silently. Servers
	// refuse pings more frequent than every five seconds.
	pingAfter   = 10 * time.Second
	pingTimeout = 3 * time.Second
	// rewatchDelay is the average delay before a health stream is reopened. The stream opens only
	// on a working connection.
	rewatchDelay = 200 * time.Millisecond
	// connectErrorTimeout bounds the call that finds out why a connection failed.
	connectErrorTimeout = 250 * time.Millisecond
	// firstLeaderTimeout is how long a new client's reads wait for it to find the leader.
	firstLeaderTimeout = 250 * time.Millisecond
	// maxAnswerBytes limits the size of a response. It allows for a page of 1,000 transactions.
	maxAnswerBytes = 64 << 20
)

// endpoint is one node's API.
type endpoint struct {
	address   string // as in Config.Endpoints
	hostPort  string
	conn      *grpc.ClientConn
	submitter *submitmany.Client
	port      portCheck

	up bool // its health stream is open; guarded by endpoints.mu
}

// endpoints tracks which nodes are up and which is the leader, using a health stream to each node.
type endpoints struct {
	// set once by newEndpoints
	all     []*endpoint
	alive   context.Context // ends with the client
	cancel  context.CancelFunc
	watches sync.WaitGroup // the health streams

	searching context.Context    // ends with the first leader, or after firstLeaderTimeout
	found     context.CancelFunc // ends searching

	mu            sync.Mutex
	next          int                // round robin; guarded by mu
	last          *endpoint          // guarded by mu; the last leader that was known
	leader        *endpoint          // guarded by mu; nil while none is known
	untilDeposed  context.Context    // guarded by mu; ends when a new leader is found
	depose        context.CancelFunc // guarded by mu; ends untilDeposed
	leaderChanged chan struct{}      // guarded by mu; closed when another endpoint leads
}

// errDeposed cancels an attempt whose endpoint no longer leads.
var errDeposed = errors.New("another node is now the leader")

func newEndpoints(cfg Config) (*endpoints, error) {
	withTLS, err := cfg.Security.dialOptions()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	p := &endpoints{alive: ctx, cancel: cancel, leaderChanged: make(chan struct{})}
	p.untilDeposed, p.depose = context.WithCancel(context.Background())
	p.searching, p.found = context.WithTimeout(ctx, firstLeaderTimeout)
	for _, address := range cfg.Endpoints {
		hostPort, useTLS, _ := parseEndpoint(address, cfg.Security) // Validate has checked it.
		security := withTLS
		if !useTLS {
			security = []grpc.DialOption{grpc.WithTransportCredentials(insecure.NewCredentials())}
		}
		conn, err := grpc.NewClient(targetOf(hostPort), slices.Concat(dialOptions(), security, cfg.DialOptions)...)
		if err != nil {
			p.close()
			return nil, fmt.Errorf("decree: endpoint %q: %w", address, err)
		}
		e := &endpoint{address: address, hostPort: hostPort, conn: conn}
		if len(cfg.DialOptions) == 0 {
			e.port.address = hostPort
		}
		e.submitter = submitmany.New(ctx, conn, e.ready)
		p.all = append(p.all, e)
	}
	p.next = rand.IntN(len(p.all)) // so that clients started together spread out
	for _, e := range p.all {
		p.watches.Go(func() { p.follow(ctx, e) })
	}
	return p, nil
}

// parseEndpoint returns the address to dial for one of Config.Endpoints, and whether to use TLS.
func parseEndpoint(endpoint string, s Security) (hostPort string, useTLS bool, err error) {
	malformed := fmt.Errorf("decree: endpoint %q must have the form host:port, http://host:port or https://host:port", endpoint)
	secured := s != Security{}
	scheme, _, isURL := strings.Cut(strings.ToLower(endpoint), "://")
	defaultPort := map[string]string{"http": "80", "https": "443"}[scheme]
	if !isURL || defaultPort == "" { // This includes gRPC's own targets, such as unix:///path.
		if _, _, err := net.SplitHostPort(endpoint); err != nil {
			return "", false, malformed
		}
		return endpoint, secured, nil
	}
	u, err := url.Parse(strings.TrimRight(endpoint, "/"))
	switch {
	case err != nil || u.Hostname() == "" || u.User != nil || u.Path+u.RawQuery+u.Fragment != "":
		return "", false, malformed
	case scheme == "http" && secured:
		return "", false, fmt.Errorf("decree: endpoint %q does not use TLS, which tokens and certificates require; use https://", endpoint)
	}
	return net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), defaultPort)), scheme == "https", nil
}

// targetOf returns a gRPC target that resolves the host name for every connection. Other forms of
// address use gRPC's resolver, which resolves at most every 30 seconds.
func targetOf(address string) string {
	if _, port, err := net.SplitHostPort(address); err == nil {
		if _, err := strconv.ParseUint(port, 10, 16); err == nil {
			return "passthrough:///" + address
		}
	}
	return address
}

func dialOptions() []grpc.DialOption {
	reconnect := backoff.DefaultConfig
	reconnect.BaseDelay = 50 * time.Millisecond
	reconnect.MaxDelay = reconnectCap
	return append(window.Dial(),
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: reconnect, MinConnectTimeout: connectTimeout}),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: pingAfter, Timeout: pingTimeout}),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxAnswerBytes)),
		grpc.WithDisableServiceConfig(),
		grpc.WithChainUnaryInterceptor(grpcerr.ConvertTooLarge),
	)
}

// close ends the streams, waits for them, and closes the connections.
func (p *endpoints) close() error {
	p.cancel()
	var errs []error
	for _, e := range p.all {
		errs = append(errs, e.conn.Close())
		e.submitter.Close()
	}
	p.watches.Wait()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.depose()
	return errors.Join(errs...)
}

// follow watches the endpoint's health until ctx ends.
func (p *endpoints) follow(ctx context.Context, e *endpoint) {
	for ctx.Err() == nil {
		p.watch(ctx, e)
		p.noteHealth(e, false, false)
		async.Sleep(ctx, rewatchDelay/2+rand.N(rewatchDelay))
	}
}

func (p *endpoints) watch(ctx context.Context, e *endpoint) {
	stream, err := healthv1.NewHealthClient(e.conn).Watch(ctx,
		&healthv1.HealthCheckRequest{Service: leaderService}, grpc.WaitForReady(true))
	for err == nil {
		var answer *healthv1.HealthCheckResponse
		if answer, err = stream.Recv(); err == nil {
			p.noteHealth(e, true, answer.GetStatus() == healthv1.HealthCheckResponse_SERVING)
		}
	}
}

// noteHealth records an endpoint's health status. The most recent claim to leadership wins, because
// a hung former leader never withdraws its claim.
func (p *endpoints) noteHealth(e *endpoint, up, leads bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	e.up = up
	switch {
	case leads && p.leader != e:
		p.depose()
		if p.last != nil {
			p.last.submitter.Cut(errDeposed)
		}
		p.untilDeposed, p.depose = context.WithCancel(context.Background())
		p.leader, p.last = e, e
		p.found()
		close(p.leaderChanged)
		p.leaderChanged = make(chan struct{})
	case !leads && p.leader == e:
		p.leader = nil // Do not cancel its calls, because it may still answer them.
	}
}

// awaitFirstLeader gives a new client time to find the leader. A follower serves reads from its own
// state, which may not yet include the caller's previous write. A read with a short deadline does
// not wait, because there may be no leader.
func (p *endpoints) awaitFirstLeader(ctx context.Context) {
	deadline, bounded := ctx.Deadline()
	if len(p.all) == 1 || bounded && time.Until(deadline) < 2*firstLeaderTimeout {
		return
	}
	select {
	case <-p.searching.Done():
	case <-ctx.Done():
	}
}

// pick chooses the endpoint for an attempt. It prefers the leader, then any endpoint that is up.
// avoid has just failed, and is chosen only if there is no better one.
func (p *endpoints) pick(avoid *endpoint) target {
	p.mu.Lock()
	defer p.mu.Unlock()
	e := p.leader
	if e == nil || e == avoid {
		e = p.roundRobin(avoid)
	}
	t := target{endpoint: e, leaderChanged: p.leaderChanged}
	if e == p.leader {
		t.untilDeposed = p.untilDeposed
	}
	return t
}

// target is where an attempt goes.
type target struct {
	*endpoint
	// untilDeposed ends when another endpoint becomes the leader. It is nil for a follower, which
	// forwards calls to the current leader.
	untilDeposed context.Context
	// leaderChanged is closed when the leader changes after this target was chosen.
	leaderChanged <-chan struct{}
}

// roundRobin chooses the next endpoint that is up, else one that is down; mu is held.
func (p *endpoints) roundRobin(avoid *endpoint) *endpoint {
	var down *endpoint
	for range p.all {
		e := p.all[p.next]
		p.next = (p.next + 1) % len(p.all)
		switch {
		case e == avoid:
		case e.up:
			return e
		case down == nil:
			down = e
		}
	}
	if down == nil || (avoid != nil && avoid.up) {
		return avoid
	}
	return down
}

func (p *endpoints) byAddress(address string) (*endpoint, bool) {
	for _, e := range p.all {
		if e.address == address {
			return e, true
		}
	}
	return nil, false
}

// ready waits until the endpoint is connected, and fails as soon as a connection attempt fails. An
// error from ready proves that nothing was sent, whereas a call that fails later may have run.
func (e *endpoint) ready(ctx context.Context) error {
	for {
		state := e.conn.GetState()
		switch state {
		case connectivity.Ready:
			return nil
		case connectivity.TransientFailure, connectivity.Shutdown:
			return &unreachableError{address: e.address, state: state, reason: e.connectError(ctx)}
		case connectivity.Idle:
			e.conn.Connect()
		}
		if !e.conn.WaitForStateChange(ctx, state) {
			return &unreachableError{address: e.address, state: state, err: ctx.Err()}
		}
	}
}

// connectError returns why the last connection attempt failed. gRPC reports that only through a
// call, so it sends a health check, which is harmless if the endpoint has recovered.
func (e *endpoint) connectError(ctx context.Context) string {
	ctx, cancel := context.WithTimeout(ctx, connectErrorTimeout)
	defer cancel()
	_, err := healthv1.NewHealthClient(e.conn).Check(ctx, &healthv1.HealthCheckRequest{})
	if status.Code(err) != codes.Unavailable {
		return ""
	}
	why := status.Convert(err).Message()
	for _, wrapping := range []string{"connection error: desc = ", `"`, "transport: ", "Error while dialing: ", "dial tcp " + e.hostPort + ": ", "connect: "} {
		why = strings.TrimPrefix(why, wrapping) // Remove the prefixes that gRPC and package net add.
	}
	return e.port.explain(ctx, strings.ReplaceAll(strings.TrimSuffix(why, `"`), `\"`, `"`))
}

// unreachableError is definite: nothing was sent.
type unreachableError struct {
	address string
	state   connectivity.State
	reason  string // gRPC's description, if available
	err     error  // the context's error, if it ended first
}

func (e *unreachableError) Error() string {
	if e.reason != "" {
		return fmt.Sprintf("cannot connect to %s: %s", e.address, e.reason)
	}
	return fmt.Sprintf("cannot connect to %s (%s)", e.address, e.state)
}

func (e *unreachableError) Unwrap() error { return e.err }
