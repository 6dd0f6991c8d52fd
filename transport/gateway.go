package transport

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net"
	"net/http"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"github.com/hashicorp/go-hclog"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	spb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/decree-tx/decree/participants/loopback"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// This file serves the API as JSON over HTTP. A generated gateway turns each HTTP
// request into a call over a connection in memory to the same gRPC server, so that
// there is one implementation and one set of checks, and streams work.
//
// Package apijson reads what people write, and writes what they read. Unknown fields and
// parameters are refused. Errors look the same from every path:
//
//	{"code": "NOT_FOUND", "reason": "UNKNOWN_PARTICIPANT", "message": "...", "txid": "..."}

const (
	// gatewayBuffer is the size of the connection in memory, each way.
	gatewayBuffer = 256 << 10

	// Times of the HTTP server. Answers may take as long as a transaction and
	// watches have no end, so each single write is bounded instead of the whole.
	httpHeaderTimeout = 5 * time.Second
	httpBodyTimeout   = 30 * time.Second
	httpWriteTimeout  = 30 * time.Second
	httpIdleTimeout   = 2 * time.Minute
	httpMaxHeader     = 32 << 10
)

// openGateway makes the HTTP server and its connection to the gRPC server.
func (s *Server) openGateway() error {
	conn, err := grpc.NewClient("passthrough:///gateway",
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return s.fromGateway.DialContext(ctx) }),
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxAnswerBytes), grpc.MaxCallSendMsgSize(math.MaxInt32)),
		grpc.WithDisableServiceConfig(),
		grpc.WithIdleTimeout(0),
	)
	if err != nil {
		return fmt.Errorf("open the gateway: %w", err)
	}
	s.gateway = conn
	mux := runtime.NewServeMux(
		runtime.WithMarshalerOption(runtime.MIMEWildcard, &jsonMessages{}),
		runtime.WithMarshalerOption(eventStream, eventMessages{&jsonMessages{}}),
		runtime.WithErrorHandler(func(_ context.Context, _ *runtime.ServeMux, _ runtime.Marshaler, w http.ResponseWriter, r *http.Request, err error) {
			if body, ok := r.Body.(*requestBody); ok && body.mistake != nil {
				err = refuse(body.mistake, "")
				s.requests.rejectedHTTP(r, err)
			}
			writeError(w, status.Convert(err))
		}),
		runtime.WithStreamErrorHandler(streamError),
		runtime.WithRoutingErrorHandler(routingError),
		runtime.WithIncomingHeaderMatcher(func(string) (string, bool) { return "", false }),
		runtime.WithOutgoingHeaderMatcher(func(string) (string, bool) { return "", false }),
		runtime.WithForwardResponseOption(markReplay),
		runtime.WithForwardResponseOption(flushSubscription),
		runtime.WithMetadata(gatewayMetadata),
		runtime.WithDisablePathLengthFallback(),
		runtime.WithDisableHTTPMethodOverride(),
	)
	ctx := context.Background() // unused: the connection is ours to close
	if err := errors.Join(
		decreev1.RegisterTransactionsHandlerClient(ctx, mux, decreev1.NewTransactionsClient(conn)),
		decreev1.RegisterReadsHandlerClient(ctx, mux, decreev1.NewReadsClient(conn)),
		decreev1.RegisterTimelinesHandlerClient(ctx, mux, decreev1.NewTimelinesClient(conn)),
		decreev1.RegisterLiveHandlerClient(ctx, mux, decreev1.NewLiveClient(conn)),
		decreev1.RegisterParticipantsHandlerClient(ctx, mux, decreev1.NewParticipantsClient(conn)),
		decreev1.RegisterFailoversHandlerClient(ctx, mux, decreev1.NewFailoversClient(conn)),
		decreev1.RegisterClusterHandlerClient(ctx, mux, decreev1.NewClusterClient(conn)),
		decreev1.RegisterDeliveriesHandlerClient(ctx, mux, decreev1.NewDeliveriesClient(conn)),
		decreev1.RegisterOperationsHandlerClient(ctx, mux, decreev1.NewOperationsClient(conn)),
	); err != nil {
		return fmt.Errorf("open the gateway: %w", err)
	}
	root := http.NewServeMux()
	root.HandleFunc("GET /healthz", s.healthz)
	root.HandleFunc("GET /readyz", s.readyz)
	root.HandleFunc("GET /v1/openapi.json", serveOpenAPI)
	if s.cfg.Page != nil {
		root.Handle("GET /{$}", s.cfg.Page)
		root.Handle("GET /ui/", s.cfg.Page)
	}
	root.Handle("/", s.authenticated(s.checked(mux)))
	s.http = &http.Server{
		// A page of another origin must not move money through a browser.
		Handler:           http.NewCrossOriginProtection().Handler(root),
		ReadHeaderTimeout: httpHeaderTimeout,
		ReadTimeout:       httpBodyTimeout,
		IdleTimeout:       httpIdleTimeout,
		MaxHeaderBytes:    httpMaxHeader,
		// It reports broken connections, which anybody can cause.
		ErrorLog: s.logger.StandardLogger(&hclog.StandardLoggerOptions{ForceLevel: hclog.Debug}),
	}
	if c := s.cfg.Security.Certificates; c != nil {
		s.http.TLSConfig = c.Server("h2", "http/1.1")
	} else {
		s.http.Handler = loopback.Guard(s.http.Handler)
	}
	return nil
}

// replayedHeader marks the response to a repeated submission, as the field replayed does.
const replayedHeader = "Idempotent-Replayed"

func markReplay(_ context.Context, w http.ResponseWriter, response proto.Message) error {
	if r, ok := response.(interface{ GetResult() *decreev1.Result }); ok && r.GetResult().GetReplayed() {
		w.Header().Set(replayedHeader, "true")
	}
	return nil
}

// flushSubscription passes on a watch's headers as soon as it is subscribed. The gateway calls it
// with a nil message before it waits for the first event.
func flushSubscription(ctx context.Context, w http.ResponseWriter, event proto.Message) error {
	if event != nil {
		return nil
	}
	if md, _ := runtime.ServerMetadataFromContext(ctx); len(md.HeaderMD.Get(metadataSubscribed)) == 0 {
		return nil
	}
	w.WriteHeader(http.StatusOK)
	if err := http.NewResponseController(w).Flush(); err != nil {
		return fmt.Errorf("send the headers: %w", err)
	}
	return nil
}

// healthz says that the process serves, and 503 once it is going away.
func (s *Server) healthz(w http.ResponseWriter, _ *http.Request) {
	if s.stopping.Err() != nil || s.retired.Load() {
		writeError(w, status.Convert(refuse(errStopping, "")))
		return
	}
	writeJSON(w, http.StatusOK, map[string]any{"status": "serving"})
}

// readyz says whether a call sent here can be carried out, and another node may stop: this one
// knows of a leader, and has caught up with it.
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

// checked bounds and checks a request before the gateway reads it, which ignores
// parameters that it does not know.
func (s *Server) checked(next *runtime.ServeMux) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// To the gateway, GET of {txid}:commit is a GET of a transaction.
		if _, verb, ok := strings.Cut(path.Base(r.URL.Path), ":"); ok && verb != "" {
			if methods := methodsOf(r.URL.Path); methods != nil && !slices.Contains(methods, r.Method) {
				writeNoRoute(w, r)
				return
			}
		}
		body, err := s.readBody(w, r)
		if err == nil {
			err = checkTarget(r)
		}
		if err != nil {
			s.requests.rejectedHTTP(r, err)
			writeError(w, status.Convert(refuse(err, "")))
			return
		}
		r.Body = &requestBody{text: body, keys: r.Header.Values(keyHeader)}
		if strings.HasSuffix(r.URL.Path, ":watch") {
			w.Header().Set("X-Accel-Buffering", "no") // nginx would hold back what is smaller than its buffer
			// The gateway would set the type at the first event, after the headers have been sent.
			_, format := runtime.MarshalerForRequest(next, r)
			w.Header().Set("Content-Type", format.ContentType(nil))
		}
		bounded := &boundedWriter{ResponseWriter: w, control: http.NewResponseController(w)}
		next.ServeHTTP(bounded, r.WithContext(context.WithValue(r.Context(), writerKey{}, bounded)))
		bounded.setDeadline() // for what the server still has to send; the client may be gone
	})
}

// boundedWriter bounds each write, for a client that stops reading must not hold a handler for
// ever. Between writes there is no deadline: in HTTP/2 it is a timer that ends a quiet stream.
type boundedWriter struct {
	http.ResponseWriter
	control *http.ResponseController
	began   bool // something was written
	ended   bool // the answer is whole: an error that came in the place of a stream
}

type writerKey struct{} // of the request's context

// WriteHeader implements http.ResponseWriter.
func (w *boundedWriter) WriteHeader(code int) {
	if w.began {
		return
	}
	w.began = true
	w.ResponseWriter.WriteHeader(code)
}

func (w *boundedWriter) Write(p []byte) (n int, err error) {
	if w.ended {
		return len(p), nil
	}
	w.began = true
	err = w.within(func() error {
		n, err = w.ResponseWriter.Write(p)
		return err
	})
	return n, err
}

// FlushError implements what http.ResponseController asks for.
func (w *boundedWriter) FlushError() error { return w.within(w.control.Flush) }

// within has something sent in time.
func (w *boundedWriter) within(send func() error) error {
	if err := w.setDeadline(); err != nil {
		return err
	}
	if err := send(); err != nil {
		return err
	}
	if err := w.control.SetWriteDeadline(time.Time{}); err != nil {
		return fmt.Errorf("clear the write deadline: %w", err)
	}
	return nil
}

func (w *boundedWriter) setDeadline() error {
	if err := w.control.SetWriteDeadline(time.Now().Add(httpWriteTimeout)); err != nil {
		return fmt.Errorf("set the write deadline: %w", err)
	}
	return nil
}

// streamError answers a stream that fails before its headers are sent as any other call: what the
// gateway writes of it then is dropped.
func streamError(ctx context.Context, err error) *status.Status {
	st := status.Convert(err)
	if w, ok := ctx.Value(writerKey{}).(*boundedWriter); ok && !w.began {
		writeError(w, st)
		w.ended = true
	}
	return st
}

// Unwrap lets http.ResponseController flush.
func (w *boundedWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// jsonMessages is the gateway's JSON.
type jsonMessages struct{ runtime.JSONPb }

// Marshal implements runtime.Marshaler. The gateway gives it an answer, or an object of a stream,
// whose only field is a result or an error.
func (*jsonMessages) Marshal(v any) ([]byte, error) {
	switch v := v.(type) {
	case proto.Message:
		return WriteJSON(v)
	case map[string]any:
		if m, ok := v["result"].(proto.Message); ok {
			text, err := WriteJSON(m)
			return slices.Concat([]byte(`{"result":`), bytes.TrimSpace(text), []byte("}")), err
		}
	case map[string]proto.Message:
		if st, ok := v["error"].(*spb.Status); ok {
			return json.Marshal(map[string]errorBody{"error": bodyOf(status.FromProto(st))})
		}
	}
	return nil, fmt.Errorf("cannot encode %T as JSON", v)
}

// eventMessages writes each message of a stream as a server-sent event, for requests that
// accept text/event-stream.
type eventMessages struct{ *jsonMessages }

const eventStream = "text/event-stream"

// ContentType implements runtime.Marshaler.
func (eventMessages) ContentType(any) string { return eventStream }

// Delimiter implements runtime.Delimited.
func (eventMessages) Delimiter() []byte { return []byte("\n\n") }

// Marshal implements runtime.Marshaler. JSON has no line ends of its own.
func (e eventMessages) Marshal(v any) ([]byte, error) {
	body, err := e.jsonMessages.Marshal(v)
	return append([]byte("data: "), body...), err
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
	RetryAfter   string          `json:"retry_after,omitempty"`
	Violations   []violationBody `json:"violations,omitempty"`
}

type violationBody struct {
	Field       string `json:"field"`
	Description string `json:"description"`
}

func bodyOf(st *status.Status) errorBody {
	b := errorBody{Code: codeName(st.Code()), Message: st.Message(), Reason: reasonInternal}
	if st.Code() == codes.InvalidArgument {
		b.Reason = reasonInvalidRequest // from the gateway itself, about JSON that does not fit
	}
	for _, d := range st.Details() {
		switch d := d.(type) {
		case *errdetails.ErrorInfo:
			b.Reason, b.TxID = d.GetReason(), d.GetMetadata()[metadataTxID]
			b.Participant = d.GetMetadata()[metadataParticipant]
			b.FirstTxID, b.FirstOutcome = d.GetMetadata()[metadataFirstTxID], d.GetMetadata()[metadataFirstOutcome]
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

// hints say which other request helps after an error.
var hints = map[string]string{
	reasonUnknownParticipant: "; GET /v1/participants lists the registered participants",
	reasonMalformedTxID:      "; GET /v1/transactions?key=... finds a transaction by its key",
}

// codeName is a code as the gRPC documentation writes it: NOT_FOUND.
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

// httpStatus is the gateway's usual mapping with two exceptions: FAILED_PRECONDITION is 409,
// and what is too large 413.
func httpStatus(c codes.Code, reason string) int {
	switch {
	case reason == reasonTooLarge:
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
	w.WriteHeader(code)
	out := json.NewEncoder(w)
	out.SetEscapeHTML(false) // people read it
	out.Encode(v)            // the client may be gone
}

// routingError answers a path or a method that there is not.
func routingError(_ context.Context, _ *runtime.ServeMux, _ runtime.Marshaler, w http.ResponseWriter, r *http.Request, code int) {
	if code == http.StatusBadRequest {
		writeJSON(w, code, errorBody{Code: "INVALID_ARGUMENT", Reason: reasonInvalidRequest, Message: "malformed path"})
		return
	}
	writeNoRoute(w, r)
}

func writeNoRoute(w http.ResponseWriter, r *http.Request) {
	code, body := http.StatusNotFound, errorBody{Code: "NOT_FOUND", Reason: "NO_SUCH_METHOD", Message: noRoute(r.Method, r.URL.Path)}
	if methods := methodsOf(r.URL.Path); methods != nil {
		code, body.Code = http.StatusMethodNotAllowed, "UNIMPLEMENTED"
		w.Header().Set("Allow", strings.Join(methods, ", "))
	}
	writeJSON(w, code, body)
}
