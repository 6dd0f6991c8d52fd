package httpapi

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"runtime/debug"
	"slices"
	"strconv"
	"time"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/internal/apierr"
	"github.com/decree-tx/decree/transport/internal/apijson"
	"github.com/decree-tx/decree/transport/internal/apireq"
)

// This file runs a gRPC handler for an HTTP request. The handler runs in the request's goroutine,
// behind the same interceptors as a gRPC call.

const (
	// replayedHeader marks the response to a repeated submission, as the field replayed does.
	replayedHeader = "Idempotent-Replayed"
	// followerHeader indicates that another node can answer without forwarding.
	followerHeader = "Decree-Follower"

	eventStream = "text/event-stream"
)

// rpcHandler has either unary or stream.
type rpcHandler struct {
	service any
	unary   grpc.MethodHandler
	stream  grpc.StreamHandler
}

// serveAPI answers a request to any route that has a gRPC method.
func (s *Server) serveAPI(w http.ResponseWriter, r *http.Request) {
	if !s.calls.TryRLock() {
		writeError(w, status.Convert(apierr.Status(apierr.ErrStopping, "")))
		return
	}
	defer s.calls.RUnlock()
	if !s.cfg.Leads() {
		w.Header().Set(followerHeader, "true")
	}
	req := &httpRequest{Request: r, server: s}
	defer req.memory.Release()
	switch err := req.read(w); {
	case errors.Is(err, errNoRoute):
		s.routes.writeNoRoute(w, r)
		return
	case err != nil:
		writeError(w, status.Convert(req.reject(err)))
		return
	}
	ctx := s.cfg.Gate.WithHeader(r.Context(), r.Header)
	if r.Header["Traceparent"] != nil {
		ctx = metadata.NewIncomingContext(ctx, metadata.Pairs(apireq.TracePairs(apireq.TraceFromHeaders(r.Header.Values))...))
	}
	if sent := r.Header[apireq.KeyHeader]; sent != nil && req.rpc == decreev1.Transactions_Commit_FullMethodName {
		md, _ := metadata.FromIncomingContext(ctx)
		ctx = metadata.NewIncomingContext(ctx, metadata.Join(md, metadata.MD{apireq.KeyMetadata: sent}))
	}
	if !req.deadline.IsZero() {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, req.deadline)
		defer cancel()
	}
	defer req.crashOnPanic()
	if h := s.handlers[req.rpc]; h.unary != nil {
		s.callUnary(ctx, w, h, req)
	} else {
		s.callStream(ctx, w, h, req)
	}
}

// crashOnPanic makes a broken invariant stop the node, as it does in a gRPC call. net/http would
// recover, and leave the handler's locks held. That is harmless only until the request is decoded.
func (r *httpRequest) crashOnPanic() {
	if !r.decoded {
		return
	}
	if cause := recover(); cause != nil {
		go panic(fmt.Sprintf("%v\n\n%s", cause, debug.Stack()))
		select {}
	}
}

func (s *Server) callUnary(ctx context.Context, w http.ResponseWriter, h rpcHandler, req *httpRequest) {
	response, err := h.unary(h.service, ctx, req.decode, s.cfg.Unary)
	var body []byte
	if err == nil {
		body, err = apijson.Write(response.(proto.Message))
	}
	if err != nil {
		writeError(w, status.Convert(err))
		return
	}
	if r, ok := response.(interface{ GetResult() *decreev1.Result }); ok && r.GetResult().GetReplayed() {
		w.Header().Set(replayedHeader, "true")
	}
	if req.events {
		body = slices.Concat([]byte("data: "), body)
	}
	w.Header()["Content-Type"] = []string{req.responseType()}
	w.Header()["Content-Length"] = []string{strconv.Itoa(len(body))}
	limitWrites(w)
	w.Write(body) // The client may be gone.
}

// limitWrites keeps a client that stops reading from holding its connection forever. It can fail
// only if the connection is closed, and then the writes fail too.
func limitWrites(w http.ResponseWriter) {
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(writeTimeout))
}

func (s *Server) callStream(ctx context.Context, w http.ResponseWriter, h rpcHandler, req *httpRequest) {
	stream := &httpStream{w: w, request: req}
	stream.ctx = grpc.NewContextWithServerTransportStream(ctx, &headerSender{stream: stream})
	err := s.cfg.Stream(h.service, stream, &grpc.StreamServerInfo{FullMethod: req.rpc, IsServerStream: true}, h.stream)
	switch {
	case err == nil:
	case stream.began:
		text, _ := json.Marshal(bodyOf(status.Convert(err))) // It contains only strings.
		stream.sendEvent("error", text)                      // The client may be gone.
	default:
		writeError(w, status.Convert(err))
	}
	limitWrites(w) // for the end of the response
}

// httpStream is the grpc.ServerStream of a watch. It writes each message as a line, or as a
// server-sent event.
type httpStream struct {
	ctx     context.Context
	w       http.ResponseWriter
	request *httpRequest
	began   bool // whether the headers have been sent
}

func (s *httpStream) Context() context.Context     { return s.ctx }
func (s *httpStream) RecvMsg(m any) error          { return s.request.decode(m) }
func (s *httpStream) SendHeader(metadata.MD) error { return s.send(nil) }
func (*httpStream) SetHeader(metadata.MD) error    { return nil }
func (*httpStream) SetTrailer(metadata.MD)         {}

func (s *httpStream) SendMsg(m any) error {
	text, err := apijson.Write(m.(proto.Message))
	if err != nil {
		return err
	}
	return s.sendEvent("result", bytes.TrimSpace(text))
}

func (s *httpStream) sendEvent(field string, value []byte) error {
	format := "{%q:%s}\n"
	if s.request.events {
		format = "data: {%q:%s}\n\n"
	}
	return s.send(fmt.Appendf(nil, format, field, value))
}

// send writes and flushes. It leaves no deadline set, because in HTTP/2 that would end a quiet stream.
func (s *httpStream) send(p []byte) error {
	if !s.began {
		s.began = true
		s.w.Header().Set("Content-Type", s.request.responseType())
		s.w.Header().Set("X-Accel-Buffering", "no") // nginx would hold back what is smaller than its buffer.
	}
	limitWrites(s.w)
	if _, err := s.w.Write(p); err != nil {
		return err
	}
	control := http.NewResponseController(s.w)
	if err := control.Flush(); err != nil {
		return err
	}
	return control.SetWriteDeadline(time.Time{})
}

// headerSender connects grpc.SendHeader to a stream.
type headerSender struct {
	runtime.ServerTransportStream
	stream *httpStream
}

func (h *headerSender) SendHeader(md metadata.MD) error { return h.stream.SendHeader(md) }
