// Package httpapi serves the API as JSON over HTTP.
//
// It has no handlers of its own. The OpenAPI document maps each route to a gRPC method (routes.go). The
// request becomes that method's message (request.go), and the method's handler runs in this process, behind
// the same interceptors as a gRPC call (call.go). There is thus one implementation and one set of checks.
//
// These invariants hold:
//   - A caller is authenticated before its body is read, and the body is read within the memory budget.
//   - Unknown fields and parameters are rejected, and the handler does not run.
//   - Only the trace context and the idempotency key can become gRPC metadata, so a header cannot make a
//     request look as if a node had forwarded it.
//   - Every route returns errors in the same format (errors.go).
//
// An error looks like this:
//
//	{"code": "NOT_FOUND", "reason": "UNKNOWN_PARTICIPANT", "message": "...", "txid": "..."}
package httpapi

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/transport/internal/apierr"
	"github.com/decree-tx/decree/transport/internal/auth"
	"github.com/decree-tx/decree/transport/internal/limits"
)

const (
	// HTTP server limits. A response can take as long as its transaction, and a watch never ends,
	// so the write timeout applies to each write and not to the whole response.
	headerTimeout = 5 * time.Second
	bodyTimeout   = 30 * time.Second
	writeTimeout  = 30 * time.Second

	// IdleTimeout is how long a connection without requests stays open.
	IdleTimeout = 2 * time.Minute
	// MaxHeaderBytes limits the headers of a request.
	MaxHeaderBytes = 32 << 10
)

// Node is the part of *cluster.Node that /readyz reports.
type Node interface {
	Leader() (cluster.Peer, bool)
	Ready(ctx context.Context) error
}

// Config configures a Server. A field is required unless it says otherwise.
type Config struct {
	// OpenAPI is the document that defines the routes. New panics if it is not JSON.
	OpenAPI []byte
	// Page, if set, serves the web UI.
	Page http.Handler

	// Unary and Stream run around every call, as they do in the gRPC server.
	Unary  grpc.UnaryServerInterceptor
	Stream grpc.StreamServerInterceptor
	// OnReject is called for a request that is refused before it reaches them. method is empty if there is no route.
	OnReject func(method string, r *http.Request, err error)

	Guard   *auth.Guard        // nil without TLS
	Gate    *auth.OperatorGate // nil if no operator token is needed
	Limiter *limits.Limiter
	// MaxStreams limits the concurrent requests on one HTTP/2 connection.
	MaxStreams int

	Node Node
	// Leads reports whether this node can answer without forwarding. It must not block.
	Leads  func() bool
	Logger hclog.Logger
}

// Server is the HTTP server of one node. Its listener must return a *portmux.Conn.
type Server struct {
	*http.Server

	cfg      Config                // set once by New
	routes   routeTable            // set once by New
	handlers map[string]rpcHandler // by full method name; written only by RegisterService

	calls   sync.RWMutex // read-locked by each call; Wait locks it permanently
	retired atomic.Bool  // health checks report that the node is not serving
}

// New returns a server without services. The end of ctx cancels all of its requests.
func New(ctx context.Context, cfg Config) *Server {
	s := &Server{cfg: cfg, routes: parseRoutes(cfg.OpenAPI), handlers: map[string]rpcHandler{}}
	s.Server = s.newHTTP(ctx)
	return s
}

// RegisterService implements grpc.ServiceRegistrar. It must be called before Serve.
func (s *Server) RegisterService(desc *grpc.ServiceDesc, service any) {
	for _, m := range desc.Methods {
		s.handlers["/"+desc.ServiceName+"/"+m.MethodName] = rpcHandler{service: service, unary: m.Handler}
	}
	for _, m := range desc.Streams {
		s.handlers["/"+desc.ServiceName+"/"+m.StreamName] = rpcHandler{service: service, stream: m.Handler}
	}
}

// Retire permanently fails /healthz and /readyz. The server still serves calls.
func (s *Server) Retire() { s.retired.Store(true) }

// Wait refuses new calls, and blocks until the handlers in progress have returned, which Close does not
// do. Call it only once.
func (s *Server) Wait() { s.calls.Lock() }

// publicRoutes returns the routes that need no identity, by their patterns.
func (s *Server) publicRoutes() map[string]http.HandlerFunc {
	public := map[string]http.HandlerFunc{"GET /healthz": s.healthz, "GET /readyz": s.readyz, "GET /v1/openapi.json": s.serveOpenAPI}
	if s.cfg.Page != nil {
		public["GET /{$}"], public["GET /ui/"] = s.cfg.Page.ServeHTTP, s.cfg.Page.ServeHTTP
	}
	return public
}

func (s *Server) newHTTP(ctx context.Context) *http.Server {
	root := http.NewServeMux()
	for pattern, handler := range s.publicRoutes() {
		root.Handle(pattern, handler)
	}
	root.Handle("/", s.authenticated(http.HandlerFunc(s.serveAPI)))
	server := &http.Server{
		// Without this, a page from another origin could submit transactions through a browser.
		Handler:           trackConnection(http.NewCrossOriginProtection().Handler(root)),
		ReadHeaderTimeout: headerTimeout,
		ReadTimeout:       bodyTimeout,
		IdleTimeout:       IdleTimeout,
		MaxHeaderBytes:    MaxHeaderBytes,
		Protocols:         new(http.Protocols),
		BaseContext:       func(net.Listener) context.Context { return ctx },
		ConnContext:       auth.WithConnection,
		HTTP2: &http.HTTP2Config{
			MaxConcurrentStreams:      s.cfg.MaxStreams,
			MaxReceiveBufferPerStream: limits.StreamWindow,
			// Unread bodies use up the connection's window. Those that wait for memory must not stall the others.
			MaxReceiveBufferPerConnection: 2 * limits.WaitingMemory,
		},
		// net/http logs broken connections, which any client can cause.
		ErrorLog: s.cfg.Logger.StandardLogger(&hclog.StandardLoggerOptions{ForceLevel: hclog.Debug}),
	}
	server.Protocols.SetHTTP1(true)
	if s.cfg.Guard != nil {
		server.Protocols.SetUnencryptedHTTP2(true) // portmux has already decrypted it.
	}
	return server
}

// NewRemoved returns the server of a node that has been removed from its cluster. Only /healthz succeeds.
func NewRemoved(logger hclog.Logger) *http.Server {
	root := http.NewServeMux()
	root.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) {
		writeJSON(w, http.StatusOK, map[string]any{"status": "removed"})
	})
	root.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) {
		writeError(w, status.Convert(apierr.Status(apierr.ErrStopping, "")))
	})
	server := &http.Server{
		Handler:        root,
		ReadTimeout:    headerTimeout,
		MaxHeaderBytes: MaxHeaderBytes,
		ErrorLog:       logger.StandardLogger(&hclog.StandardLoggerOptions{ForceLevel: hclog.Debug}),
	}
	server.SetKeepAlivesEnabled(false) // The client's next connection may reach another node.
	return server
}

// authenticated wraps next to reject unauthenticated requests and to store the caller in the
// request's context. Without a guard it returns next unchanged.
func (s *Server) authenticated(next http.Handler) http.Handler {
	if s.cfg.Guard == nil {
		return next
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctx, err := s.cfg.Guard.AuthenticateHTTP(r)
		if err != nil {
			if errors.Is(err, apierr.ErrUnauthenticated) {
				w.Header().Set("WWW-Authenticate", `Bearer realm="decree"`)
			}
			writeError(w, status.Convert(apierr.Status(err, "")))
			return
		}
		next.ServeHTTP(w, r.WithContext(ctx))
	})
}

// trackConnection reports each request to the port. On a crowded port it ends an HTTP/1 connection with
// the response, because closing it later could interrupt the client's next request.
func trackConnection(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		conn := auth.ConnectionOf(r.Context())
		conn.Receiving()
		if r.ProtoMajor == 1 && conn.Crowded() {
			w.Header().Set("Connection", "close")
		}
		next.ServeHTTP(w, r)
	})
}

func (s *Server) serveOpenAPI(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.Write(s.cfg.OpenAPI) // the client may be gone
}

// healthz returns 200 while the node is serving, and 503 once it is shutting down.
func (s *Server) healthz(w http.ResponseWriter, _ *http.Request) {
	if s.retired.Load() {
		writeError(w, status.Convert(apierr.Status(apierr.ErrStopping, "")))
		return
	}
	writeJSON(w, http.StatusOK, map[string]any{"status": "serving"})
}

// readyz returns 200 if this node knows the leader and has caught up with it. It can then serve
// calls, and another node can safely be stopped.
func (s *Server) readyz(w http.ResponseWriter, r *http.Request) {
	leader, known := s.cfg.Node.Leader()
	if !known {
		writeJSON(w, http.StatusServiceUnavailable, map[string]any{"status": "no leader"})
		return
	}
	if s.retired.Load() {
		s.healthz(w, r)
		return
	}
	if err := s.cfg.Node.Ready(r.Context()); err != nil {
		writeJSON(w, http.StatusServiceUnavailable, map[string]any{"status": "catching up", "leader": leader.ID, "reason": err.Error()})
		return
	}
	writeJSON(w, http.StatusOK, map[string]any{"status": "ready", "leader": leader.ID})
}

func writeJSON(w http.ResponseWriter, code int, v any) {
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	limitWrites(w)
	w.WriteHeader(code)
	out := json.NewEncoder(w)
	out.SetEscapeHTML(false) // Keep the output readable.
	out.Encode(v)            // the client may be gone
}
