// Package grpcerr identifies the gRPC errors which prove that the server did not read a
// request.
//
// Few errors prove this. A status without decree's ErrorInfo comes from gRPC at either end
// or from a proxy, and its code does not say whether the call ran. The grpc-go client
// (internal/transport/http2_client.go and http_util.go) maps each case as follows:
//
//	Response                          Code                      Did the call run?
//	no connection                     UNAVAILABLE               no, but a connection that breaks mid-call has the same code
//	RST_STREAM REFUSED_STREAM,        UNAVAILABLE               no; gRPC retries once, then reports it
//	  GOAWAY before the stream                                    like any other broken stream
//	RST_STREAM CANCEL                 CANCELLED,                maybe
//	                                    DEADLINE_EXCEEDED
//	RST_STREAM ENHANCE_YOUR_CALM,     RESOURCE_EXHAUSTED        maybe
//	  FLOW_CONTROL_ERROR
//	RST_STREAM INADEQUATE_SECURITY    PERMISSION_DENIED         maybe
//	any other RST_STREAM              INTERNAL, UNKNOWN         maybe
//	HTTP 401, 403, 404 from a proxy   UNAUTHENTICATED,          maybe; a proxy can send these after losing the response
//	                                    PERMISSION_DENIED,
//	                                    UNIMPLEMENTED
//	HTTP 429, 502, 503, 504           UNAVAILABLE               maybe
//	any other non-gRPC response       INTERNAL, UNKNOWN         maybe
//	a message over the size limit     RESOURCE_EXHAUSTED        no if it was the request, but it can also be the response
//	a gRPC server without the method  UNIMPLEMENTED             no
//
// For a transaction, these errors mean that the outcome is unknown, and the caller retries
// with the same txid. Only the last two can be recognized, by their text, and retrying
// those is pointless.
package grpcerr

import (
	"context"
	"fmt"
	"strings"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// ConvertTooLarge is a client interceptor that converts gRPC's error for an oversized request
// into the corresponding decree error.
func ConvertTooLarge(ctx context.Context, method string, req, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
	err := invoke(ctx, method, req, reply, conn, opts...)
	if err == nil {
		return nil
	}
	limit, refused := refusedForSize(status.Convert(err), req)
	if !refused {
		return err
	}
	st := status.Newf(codes.InvalidArgument, "the request exceeds the limit of %d bytes", limit)
	if detailed, derr := st.WithDetails(&errdetails.ErrorInfo{Domain: "decree", Reason: "PAYLOAD_TOO_LARGE"}); derr == nil {
		st = detailed
	}
	return st.Err()
}

// IsUnknownMethod reports whether st says that the gRPC server lacks the method, as an older node
// may. The code alone is not enough, because a proxy's HTTP 404 has the same code.
func IsUnknownMethod(st *status.Status) bool {
	text := st.Message()
	return st.Code() == codes.Unimplemented && (strings.HasPrefix(text, "unknown service ") ||
		strings.HasPrefix(text, "unknown method ") || strings.HasPrefix(text, "method ") && strings.HasSuffix(text, " not implemented"))
}

// refusedForSize reports whether st says that req exceeds the size limit, and returns that limit.
// An oversized response gives the same error, so the size in the text must match the request's.
func refusedForSize(st *status.Status, req any) (limit int, refused bool) {
	m, ok := req.(proto.Message)
	if !ok || st.Code() != codes.ResourceExhausted {
		return 0, false
	}
	_, sizes, _ := strings.Cut(st.Message(), "message larger than max ")
	var size int
	if n, _ := fmt.Sscanf(sizes, "(%d vs. %d)", &size, &limit); n != 2 {
		return 0, false
	}
	return limit, size == proto.Size(m)
}
