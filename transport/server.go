package transport

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"math"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/reflection"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm/support/async"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/api/decree/window"
	"github.com/decree-tx/decree/transport/internal/apierr"
	"github.com/decree-tx/decree/transport/internal/auth"
	"github.com/decree-tx/decree/transport/internal/forward"
	"github.com/decree-tx/decree/transport/internal/httpapi"
	"github.com/decree-tx/decree/transport/internal/limits"
	"github.com/decree-tx/decree/transport/internal/portmux"
)

const (
	// leaderService is the health service that serves only while this node leads.
	leaderService = "decree.leader"

	// handshakeTimeout bounds the start of a connection.
	handshakeTimeout = 10 * time.Second
	// idleConnection is how long a connection without calls stays open. Clients reconnect as
	// needed.
	idleConnection = 15 * time.Minute
	// pingAfter and pingTimeout detect dead clients, so that their calls and watches end.
	pingAfter   = 30 * time.Second
	pingTimeout = 10 * time.Second
	// minPingInterval is the shortest ping interval allowed to clients. The minimum in grpc-go is 10s.
	minPingInterval = 5 * time.Second
	// maxHeaderBytes bounds the metadata of a call.
	maxHeaderBytes = 64 << 10
	// maxAnswerBytes limits the size of a response. It allows for a page of 1,000 transactions.
	maxAnswerBytes = 64 << 20
)

// Server serves one node's API.
type Server struct {
	// set once by New
	cfg      Config
	logger   hclog.Logger
	grpc     *grpc.Server
	http     *httpapi.Server
	health   *health.Server
	router   *forward.Router
	history  history
	checks   checkResults
	requests requestCounters
	lookup   lookup
	guard    *auth.Guard        // nil if the API is not secured
	gate     *auth.OperatorGate // nil if no operator token is needed
	limiter  *limits.Limiter
	watches  chan struct{}   // a token for each watch
	workers  *async.Pool     // runs streamed submissions
	stopping context.Context // ends when Stop begins; streams end with it
	stop     context.CancelFunc
	drained  context.Context // ends after the last call; the leader is tracked until then
	release  context.CancelFunc

	starting sync.Mutex     // held while Serve or Stop begins
	work     sync.WaitGroup // the goroutines that Serve starts
	stopOnce sync.Once
	stopped  chan struct{} // closed when Stop has finished
}

// New creates a server without starting it.
func New(cfg Config) (*Server, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	cfg = cfg.withDefaults()
	s := &Server{
		cfg:      cfg,
		logger:   cfg.Logger.Named("transport"),
		health:   health.NewServer(),
		requests: newRequestCounters(),
		watches:  make(chan struct{}, cfg.MaxWatches),
		workers:  &async.Pool{MaxIdle: maxIdleWorkers},
		stopped:  make(chan struct{}),
	}
	s.router = forward.New(forward.Config{
		Node: cfg.Node, Leads: cfg.Coordinator.Leads, OnChange: s.setLeaderHealth,
		Certificates: cfg.Security.Certificates, LeaderTimeout: cfg.LeaderTimeout, MaxMessageBytes: maxAnswerBytes,
	})
	s.lookup = lookup{cfg.Machine, s.router}
	if cfg.Security.Certificates != nil {
		s.guard = newGuard(cfg, s.lookup)
	} else {
		s.gate = auth.NewOperatorGate(cfg.Security.OperatorToken)
	}
	s.stopping, s.stop = context.WithCancel(context.Background())
	s.drained, s.release = context.WithCancel(context.Background())
	s.limiter = limits.New(limits.Config{
		MaxCalls: cfg.MaxCalls, MaxRequestBytes: cfg.MaxRequestBytes, Stopping: s.stopping,
		Caller: s.guard.CallerOfRequest, Connection: auth.ConnectionOf, Transaction: cfg.Machine.Transaction,
		OnReject: s.requests.rejected,
	})
	s.setLeaderHealth(false)
	s.grpc, s.http = s.newGRPC(), s.newHTTP()
	s.registerServices()
	return s, nil
}

func newGuard(cfg Config, found lookup) *auth.Guard {
	return auth.NewGuard(auth.Config{
		Access: cfg.Security.Access, Limits: cfg.Security.Limits,
		Machine: cfg.Machine, Drivers: cfg.Drivers, Transactions: found,
		SubmitTimeout: cfg.DefaultTimeout,
		BeginTimeout:  defaultInteractiveTimeout,
		ExportTimeout: min(coordinator.DefaultExportTimeout, cfg.MaxInteractiveTimeout),
		CheckDeliveries: func(req *decreev1.UpdateDeliveriesRequest) error {
			_, _, err := parseUpdateDeliveries(req, seenVersions{})
			return err
		},
	})
}

func (s *Server) newGRPC() *grpc.Server {
	options := append(window.Serve(),
		grpc.StaticStreamWindowSize(limits.StreamWindow), // gRPC widens it for a message that is being read.
		grpc.Creds(auth.ServerCredentials(s.guard != nil)),
		grpc.ConnectionTimeout(handshakeTimeout),
		grpc.MaxRecvMsgSize(s.cfg.MaxRequestBytes),
		grpc.MaxSendMsgSize(maxAnswerBytes),
		grpc.MaxHeaderListSize(maxHeaderBytes),
		grpc.MaxConcurrentStreams(uint32(min(s.cfg.MaxStreams, math.MaxUint32))),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: minPingInterval, PermitWithoutStream: true}),
		grpc.KeepaliveParams(keepalive.ServerParameters{
			MaxConnectionIdle: idleConnection, Time: pingAfter, Timeout: pingTimeout,
		}),
		grpc.UnaryInterceptor(s.interceptUnary),
		grpc.StreamInterceptor(s.limiter.WrapStreams(s.interceptStream)),
		grpc.WaitForHandlers(true), // Stop must wait for the last handler.
	)
	if s.guard != nil {
		options = append(options, grpc.InTapHandle(s.requests.tap(s.guard.AdmitHeaders)))
	}
	return grpc.NewServer(options...)
}

// openAPI describes the HTTP API. scripts/openapi makes it.
//
//go:embed api/openapi.json
var openAPI []byte

func (s *Server) newHTTP() *httpapi.Server {
	server := httpapi.New(s.drained, httpapi.Config{
		OpenAPI: openAPI, Page: s.cfg.Page,
		Unary: s.interceptUnary, Stream: s.interceptStream, OnReject: s.requests.rejectedHTTP,
		Guard: s.guard, Gate: s.gate, Limiter: s.limiter, MaxStreams: s.cfg.MaxStreams,
		Node: s.cfg.Node, Leads: s.cfg.Coordinator.Leads, Logger: s.logger,
	})
	if s.guard == nil {
		server.Handler = CheckHost(server.Handler, s.cfg.Security.Hosts)
	}
	return server
}

// bothProtocols is a gRPC server that also registers each service with the HTTP server.
type bothProtocols struct {
	*grpc.Server
	http    *httpapi.Server
	limiter *limits.Limiter
}

// RegisterService implements grpc.ServiceRegistrar.
func (b bothProtocols) RegisterService(desc *grpc.ServiceDesc, service any) {
	b.Server.RegisterService(b.limiter.WrapService(*desc), service)
	b.http.RegisterService(desc, service)
}

func (s *Server) registerServices() {
	g := bothProtocols{s.grpc, s.http, s.limiter}
	decreev1.RegisterTransactionsServer(g, &transactions{Server: s})
	decreev1.RegisterXAServer(g, &xaBranches{Server: s})
	decreev1.RegisterDumpsServer(g, &dumps{Server: s})
	decreev1.RegisterRecoveryServer(g, &recovery{Server: s})
	decreev1.RegisterReadsServer(g, &reads{Server: s})
	decreev1.RegisterTimelinesServer(g, &timelines{Server: s})
	decreev1.RegisterVerdictsServer(g, &verdicts{timelines: timelines{Server: s}})
	decreev1.RegisterLiveServer(g, &live{Server: s})
	decreev1.RegisterParticipantsServer(g, &registry{Server: s})
	decreev1.RegisterClusterServer(g, &nodes{Server: s})
	decreev1.RegisterOperationsServer(g, &operations{Server: s})
	decreev1.RegisterSnapshotsServer(g, newSnapshots(s))
	decreev1.RegisterUnresolvedServer(g, &unresolved{Server: s})
	decreev1.RegisterGroupsServer(g, &groups{Server: s})
	decreev1.RegisterDeliveriesServer(g, &deliveries{Server: s})
	decreev1.RegisterKeysServer(g, &keys{Server: s})
	decreev1.RegisterCommitsServer(g, &commits{Server: s})
	decreev1.RegisterMaintenanceServer(g, &maintenance{Server: s})
	decreev1.RegisterFailoversServer(g, &failovers{Server: s})
	healthv1.RegisterHealthServer(g, forward.IdentifyingHealth(s.health, s.cfg.Node, auth.MarkMember))
	reflection.Register(g)
}

// interceptUnary runs around every unary call, over gRPC or HTTP. The counters come before the
// guard, so that they include the calls that it rejects. They omit the gate's refusals, because those
// are how a client gets its challenge.
func (s *Server) interceptUnary(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	if err := s.gate.Check(ctx, info.FullMethod); err != nil {
		return nil, err
	}
	admitted := func(ctx context.Context, req any) (any, error) {
		slot, err := s.enterCall(ctx, info.FullMethod, req)
		if err != nil {
			return nil, err
		}
		defer s.limiter.Leave(slot)
		return handler(ctx, req)
	}
	if s.guard == nil {
		return s.requests.unary(ctx, req, info, admitted)
	}
	return s.requests.unary(ctx, req, info, func(ctx context.Context, req any) (any, error) {
		return s.guard.Unary(ctx, req, info, admitted)
	})
}

// interceptStream does the same for every stream.
func (s *Server) interceptStream(srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	if err := s.gate.Check(stream.Context(), info.FullMethod); err != nil {
		return err
	}
	admitted := func(srv any, stream grpc.ServerStream) error {
		slot, err := s.enterCall(stream.Context(), info.FullMethod, nil)
		if err != nil {
			return err
		}
		defer s.limiter.Leave(slot)
		return handler(srv, stream)
	}
	guarded := admitted
	if s.guard != nil {
		guarded = func(srv any, stream grpc.ServerStream) error { return s.guard.Stream(srv, stream, info, admitted) }
	}
	return s.endStream(srv, stream, info, func(srv any, stream grpc.ServerStream) error {
		return s.requests.stream(srv, stream, info, guarded)
	})
}

// enterCall admits an authorized RPC, and returns a status. Health checks are exempt, and so is
// a SubmitMany stream, because each of its submissions counts.
func (s *Server) enterCall(ctx context.Context, method string, req any) (limits.Slot, error) {
	if auth.IsPublic(method) || method == decreev1.Transactions_SubmitMany_FullMethodName {
		auth.ConnectionOf(ctx).Receiving()
		return limits.Slot{}, nil
	}
	slot, err := s.limiter.Enter(auth.ConnectionOf(ctx), auth.CallerOf(ctx), method, req)
	if named, ok := req.(interface{ GetTxid() string }); ok && named.GetTxid() != noTxID {
		return slot, apierr.Status(err, named.GetTxid())
	}
	return slot, apierr.Status(err, "")
}

// endStream cancels a stream's context when Stop begins. Otherwise Stop would wait for watches,
// which never end. SubmitMany is exempt, because it ends once its submissions have been answered.
func (s *Server) endStream(srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	if info.FullMethod == decreev1.Transactions_SubmitMany_FullMethodName {
		return handler(srv, stream)
	}
	ctx, cancel := context.WithCancel(stream.Context())
	defer cancel()
	defer context.AfterFunc(s.stopping, cancel)()
	return handler(srv, endingStream{stream, ctx})
}

// endingStream is a stream with a context that may end before its client's.
type endingStream struct {
	grpc.ServerStream
	ctx context.Context
}

func (s endingStream) Context() context.Context { return s.ctx }

// setLeaderHealth updates the health status of leaderService.
func (s *Server) setLeaderHealth(leads bool) {
	state := healthv1.HealthCheckResponse_NOT_SERVING
	if leads {
		state = healthv1.HealthCheckResponse_SERVING
	}
	s.health.SetServingStatus(leaderService, state)
}

// Serve serves gRPC and HTTP on both listeners, and closes them when it is done. It blocks until a
// listener fails, or until Stop is called, in which case it returns nil. Call it only once.
func (s *Server) Serve(grpcListener, httpListener net.Listener) error {
	cfg := portmux.Config{
		OnlyGRPC: s.cfg.DisableHTTP, MaxConnections: s.cfg.MaxConnections,
		HandshakeTimeout: handshakeTimeout, IdleTimeout: httpapi.IdleTimeout, Logger: s.logger,
	}
	if c := s.cfg.Security.Certificates; c != nil {
		cfg.TLS = c.Server("h2", "http/1.1")
	} else {
		// Without authentication, an API's address is all that protects it.
		cfg.Separate = listenHost(grpcListener) != listenHost(httpListener)
	}
	mux := portmux.New(cfg)

	failed := make(chan error, 4)
	if !s.begin(func() { s.router.Watch(s.drained) },
		func() { (&live{Server: s}).recordHistory(s.stopping) },
		func() { failed <- s.grpc.Serve(mux.Listener(portmux.GRPC)) },
		func() { failed <- s.http.Serve(mux.Listener(portmux.HTTP)) },
		func() { failed <- s.servePort(mux, grpcListener, portmux.GRPC) },
		func() { failed <- s.servePort(mux, httpListener, portmux.HTTP) }) {
		return errors.Join(grpcListener.Close(), httpListener.Close())
	}
	select {
	case err := <-failed:
		if s.stopping.Err() == nil {
			s.Abort()
			return err
		}
	case <-s.stopping.Done():
	}
	<-s.stopped
	s.work.Wait()
	return nil
}

// begin starts the server's goroutines. It returns false if Stop has already been called.
func (s *Server) begin(work ...func()) bool {
	s.starting.Lock()
	defer s.starting.Unlock()
	if s.stopping.Err() != nil {
		return false
	}
	for _, f := range work {
		s.work.Go(f)
	}
	return true
}

func (s *Server) servePort(mux *portmux.Mux, l net.Listener, usual portmux.Protocol) error {
	if err := mux.Serve(s.stopping, l, usual); err != nil {
		return fmt.Errorf("serve %s on %s: %w", usual, l.Addr(), err)
	}
	return nil
}

func listenHost(l net.Listener) string {
	if addr, ok := l.Addr().(*net.TCPAddr); ok {
		return addr.IP.String()
	}
	return ""
}

// SessionToken returns a substitute for the operator token that only this server accepts, so that
// it can be printed in a link. It is empty if the server needs no operator token.
func (s *Server) SessionToken() (string, error) { return s.gate.SessionToken() }

// Retire permanently fails the node's health checks, so that clients move to other nodes. The node
// still serves calls. Call it shortly before transferring leadership and calling Stop.
func (s *Server) Retire() {
	s.http.Retire()
	s.health.Shutdown()
}

// Stop shuts the server down gracefully. It fails health checks, ends watches, rejects new calls,
// asks clients to close their SubmitMany streams, and waits for the calls in flight. If ctx ends
// first, it cancels the remaining calls and returns an error that wraps ctx's.
//
// Stop returns after the last goroutine has ended. It may be called more than once, and before
// Serve.
func (s *Server) Stop(ctx context.Context) error {
	var err error
	s.stopOnce.Do(func() {
		defer close(s.stopped)
		s.Retire()
		s.starting.Lock()
		s.stop()
		s.starting.Unlock()
		err = s.drain(ctx)
		s.release()
		s.http.Wait() // Wait for the handlers of cancelled calls.
		s.router.Close()
		s.workers.Close()
		s.work.Wait()
	})
	<-s.stopped
	return err
}

// Abort is like Stop, but cancels all calls immediately.
func (s *Server) Abort() {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	s.Stop(ctx)
}

// drain waits for the calls in flight, and cancels them when ctx ends.
func (s *Server) drain(ctx context.Context) (err error) {
	var shutdown sync.WaitGroup
	shutdown.Go(func() {
		if err = s.http.Shutdown(ctx); err != nil {
			s.http.Close() // Only the error from Shutdown is reported.
		}
	})
	cut := context.AfterFunc(ctx, s.grpc.Stop)
	s.grpc.GracefulStop()
	shutdown.Wait()
	if !cut() && err == nil {
		err = ctx.Err()
	}
	if err != nil {
		return fmt.Errorf("shutdown interrupted calls in progress: %w", err)
	}
	return nil
}
