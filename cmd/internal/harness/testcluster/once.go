package testcluster

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

// SubmitFunc submits a transaction. It is safe for concurrent use.
type SubmitFunc func(context.Context, client.Transaction) (client.Result, error)

// DialWithoutRetries returns a function that gives up after the first failed call, so that its caller
// sees each BUSY and controls the arrival rate. It has its own connections, which c.Close closes.
func DialWithoutRetries(c *localcluster.Cluster) (SubmitFunc, error) {
	cfg := c.ClientConfig(c.Application())
	cfg.DialOptions = []grpc.DialOption{grpc.WithChainStreamInterceptor(refuseSubmitMany), grpc.WithChainUnaryInterceptor(cancelOnError)}
	sdk, err := client.New(cfg)
	if err != nil {
		return nil, err
	}
	c.OnClose(sdk.Close)
	return func(ctx context.Context, t client.Transaction) (client.Result, error) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		return sdk.Submit(context.WithValue(ctx, cancelKey{}, cancel), t)
	}, nil
}

// cancelKey is the context key of the function that ends a submission's retries.
type cancelKey struct{}

func cancelOnError(ctx context.Context, method string, req, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
	err := invoke(ctx, method, req, reply, conn, opts...)
	if cancel, ok := ctx.Value(cancelKey{}).(context.CancelFunc); ok && err != nil {
		cancel()
	}
	return err
}

// refuseSubmitMany makes the SDK fall back to unary calls, which cancelOnError can see.
func refuseSubmitMany(ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	if method == decreev1.Transactions_SubmitMany_FullMethodName {
		return nil, status.Error(codes.Unimplemented, "unknown method "+method)
	}
	return open(ctx, desc, conn, method, opts...)
}
