package transport

import (
	"context"
	"encoding/json"
	"errors"
	"math"
	"net"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"github.com/hashicorp/go-hclog"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/decree-tx/decree/transport/internal/apierr"
	"github.com/decree-tx/decree/transport/internal/auth"
	"github.com/decree-tx/decree/transport/internal/limits"
)

// This file serves the API as JSON over HTTP. Each route calls a gRPC handler in this process
// (httpcall.go), so that there is one implementation and one set of checks.
//
// Package apijson decodes requests and encodes responses. Unknown fields and parameters are
// rejected. All routes return errors in the same format:
//
//	{"code": "NOT_FOUND", "reason": "UNKNOWN_PARTICIPANT", "message": "...", "txid": "..."}

const (
	// HTTP server limits. A response can take as long as its transaction, and a watch never ends,
	// so the write timeout applies to each write and not to the whole response.
	httpHeaderTimeout = 5 * time.Second
	httpBodyTimeout   = 30 * time.Second
	httpWriteTimeout  = 30 * time.Second
	httpIdleTimeout   = 2 * time.Minute
	httpMaxHeader     = 32 << 10
)

// publicRoutes returns the routes that need no identity, by their patterns.
func (s *Server) publicRoutes() map[string]http.HandlerFunc {
	public := map[string]http.HandlerFunc{"GET /healthz": s.healthz, "GET /readyz": s.readyz, "GET /v1/openapi.json": serveOpenAPI}
	if s.cfg.Page != nil {
		public["GET /{$}"], public["GET /ui/"] = s.cfg.Page.ServeHTTP, s.cfg.Page.ServeHTTP
	}
	return public
}

func (s *Server) newHTTP() *http.Server {
	root := http.NewServeMux()
	for pattern, handler := range s.publicRoutes() {
		root.Handle(pattern, handler)
	}
	root.Handle("/", s.authenticated(http.HandlerFunc(s.serveAPI)))
	server := &http.Server{
		// Without this, a page from another origin could submit transactions through a browser.
		Handler:           trackConnection(http.NewCrossOriginProtection().Handler(root)),
		ReadHeaderTimeout: httpHeaderTimeout,
		ReadTimeout:       httpBodyTimeout,
		IdleTimeout:       httpIdleTimeout,
		MaxHeaderBytes:    httpMaxHeader,
		Protocols:         new(http.Protocols),
		BaseContext:       func(net.Listener) context.Context { return s.drained },
		ConnContext:       auth.WithConnection,
		HTTP2: &http.HTTP2Config{
			MaxConcurrentStreams:      s.cfg.MaxStreams,
			MaxReceiveBufferPerStream: limits.StreamWindow,
			// Unread bodies use up the connection's window. Those that wait for memory must not stall the others.
			MaxReceiveBufferPerConnection: 2 * limits.WaitingMemory,
		},
		// net/http logs broken connections, which any client can cause.
		ErrorLog: s.logger.StandardLogger(&hclog.StandardLoggerOptions{ForceLevel: hclog.Debug}),
	}
	server.Protocols.SetHTTP1(true)
	if s.guard == nil {
		server.Handler = CheckHost(server.Handler, s.cfg.Security.Hosts)
	} else {
		server.Protocols.SetUnencryptedHTTP2(true) // portmux has already decrypted it.
	}
	return server
}

// authenticated wraps next to reject unauthenticated requests and to store the caller in the
// request's context. Without a guard it returns next unchanged.
func (s *Server) authenticated(next http.Handler) http.Handler {
	if s.guard == nil {
		return next
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctx, err := s.guard.AuthenticateHTTP(r)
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

// healthz returns 200 while the node is serving, and 503 once it is shutting down.
func (s *Server) healthz(w http.ResponseWriter, _ *http.Request) {
	if s.stopping.Err() != nil || s.retired.Load() {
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

// errorBody is an error as JSON.
type errorBody struct {
	Code         string          `json:"code"`
	Reason       string          `json:"reason"`
	Message      string          `json:"message"`
	TxID         string          `json:"txid,omitempty"`
	Participant  string          `json:"participant,omitempty"`
	FirstTxID    string          `json:"first_txid,omitempty"`
	FirstOutcome string          `json:"first_outcome,omitempty"`
	Values       json.RawMessage `json:"values,omitempty"`
	RetryAfter   string          `json:"retry_after,omitempty"`
	Violations   []violationBody `json:"violations,omitempty"`
}

type violationBody struct {
	Field       string `json:"field"`
	Description string `json:"description"`
}

func bodyOf(st *status.Status) errorBody {
	b := errorBody{Code: codeName(st.Code()), Message: st.Message(), Reason: apierr.ReasonInternal}
	for _, d := range st.Details() {
		switch d := d.(type) {
		case *errdetails.ErrorInfo:
			b.Reason, b.TxID = d.GetReason(), d.GetMetadata()[apierr.MetadataTxID]
			b.Participant = d.GetMetadata()[apierr.MetadataParticipant]
			b.FirstTxID, b.FirstOutcome = d.GetMetadata()[apierr.MetadataFirstTxID], d.GetMetadata()[apierr.MetadataFirstOutcome]
			if values := []byte(d.GetMetadata()[apierr.MetadataValues]); json.Valid(values) {
				b.Values = values
			}
		case *errdetails.RetryInfo:
			b.RetryAfter = d.GetRetryDelay().AsDuration().String()
		case *errdetails.BadRequest:
			for _, v := range d.GetFieldViolations() {
				b.Violations = append(b.Violations, violationBody{v.GetField(), v.GetDescription()})
			}
		}
	}
	b.Message += hints[b.Reason]
	return b
}

// hints suggest a follow-up request for some error reasons.
var hints = map[string]string{
	apierr.ReasonUnknownParticipant: "; GET /v1/participants lists the registered participants",
	apierr.ReasonMalformedTxID:      "; GET /v1/transactions?key=... finds a transaction by its key",
}

// codeName formats a code in the style of the gRPC documentation, such as NOT_FOUND.
func codeName(c codes.Code) string {
	var out strings.Builder
	for i, r := range c.String() {
		if i > 0 && r >= 'A' && r <= 'Z' {
			out.WriteByte('_')
		}
		out.WriteRune(r)
	}
	return strings.ToUpper(out.String())
}

// httpStatus follows grpc-gateway's mapping, except that FAILED_PRECONDITION is 409 and an
// oversized request is 413.
func httpStatus(c codes.Code, reason string) int {
	switch {
	case reason == apierr.ReasonTooLarge:
		return http.StatusRequestEntityTooLarge
	case c == codes.FailedPrecondition:
		return http.StatusConflict
	default:
		return runtime.HTTPStatusFromCode(c)
	}
}

func writeError(w http.ResponseWriter, st *status.Status) {
	body := bodyOf(st)
	if wait, err := time.ParseDuration(body.RetryAfter); err == nil {
		w.Header().Set("Retry-After", strconv.Itoa(int(math.Ceil(wait.Seconds()))))
	}
	writeJSON(w, httpStatus(st.Code(), body.Reason), body)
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

func writeNoRoute(w http.ResponseWriter, r *http.Request) {
	code, body := http.StatusNotFound, errorBody{Code: "NOT_FOUND", Reason: "NO_SUCH_METHOD", Message: noRoute(r.Method, r.URL.Path)}
	if methods := methodsOf(r.URL.Path); methods != nil {
		code, body.Code = http.StatusMethodNotAllowed, "UNIMPLEMENTED"
		w.Header().Set("Allow", strings.Join(methods, ", "))
	}
	writeJSON(w, code, body)
}
