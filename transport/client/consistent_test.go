package client_test

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

// stalledReads fails its first call as unavailable, and never answers a later one.
type stalledReads struct {
	decreev1.UnimplementedReadsServer
	calls atomic.Int32
}

func (s *stalledReads) fail(ctx context.Context) error {
	if s.calls.Add(1) > 1 {
		<-ctx.Done()
		return ctx.Err()
	}
	st, _ := status.New(codes.Unavailable, "orders is down").WithDetails(&errdetails.ErrorInfo{Domain: "decree", Reason: "READ_UNAVAILABLE"})
	return st.Err()
}

func (s *stalledReads) Read(ctx context.Context, _ *decreev1.ReadRequest) (*decreev1.ReadResponse, error) {
	return nil, s.fail(ctx)
}

func (s *stalledReads) Export(_ *decreev1.ExportRequest, stream grpc.ServerStreamingServer[decreev1.ExportResponse]) error {
	return s.fail(stream.Context())
}

func TestReadAtItsDeadlineReportsWhyItWasRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, g, backend := bufconn.Listen(1<<16), grpc.NewServer(), &stalledReads{}
		decreev1.RegisterReadsServer(g, backend)
		go g.Serve(l)
		defer g.Stop()
		dialer := grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return l.DialContext(ctx) })
		c, err := client.New(client.Config{Endpoints: []string{"n1:1"}, DialOptions: []grpc.DialOption{dialer}})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		for name, call := range map[string]func(context.Context) error{
			"Read":            func(ctx context.Context) error { _, err := c.Read(ctx, client.Read{}); return err },
			"ExportSnapshots": func(ctx context.Context) error { _, err := c.ExportSnapshots(ctx, nil, 0); return err },
		} {
			synctest.Wait()
			backend.calls.Store(0)
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
			err := call(ctx)
			cancel()
			if !errors.Is(err, client.ErrReadUnavailable) || !errors.Is(err, context.DeadlineExceeded) || errors.Is(err, client.ErrOutcomeUnknown) {
				t.Errorf("%s: %v", name, err)
			}
		}
	})
}

func TestSeveralGroupsRejectConsistentReads(t *testing.T) {
	_, g := startThreeGroups(t)
	_, readErr := g.Read(soon(t), client.Read{Branches: []client.Branch{client.Bytes("orders", nil)}})
	_, exportErr := g.ExportSnapshots(soon(t), []string{"orders"}, 0)
	for _, err := range []error{readErr, exportErr} {
		if !errors.Is(err, client.ErrReadRejected) || !strings.Contains(err.Error(), "3 groups") {
			t.Errorf("got %v", err)
		}
	}
}
