// Package unread identifies the gRPC errors which prove that the server did not read a request.
//
// Deprecated: Use github.com/decree-tx/decree/transport/client, which classifies these errors itself.
package unread

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"github.com/decree-tx/decree/transport/internal/grpcerr"
)

// TellTooLarge is a client interceptor that converts gRPC's error for an oversized request into the
// corresponding decree error.
func TellTooLarge(ctx context.Context, method string, req, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
	return grpcerr.ConvertTooLarge(ctx, method, req, reply, conn, invoke, opts...)
}

// NoMethod reports whether st says that the gRPC server lacks the method.
func NoMethod(st *status.Status) bool { return grpcerr.IsUnknownMethod(st) }
