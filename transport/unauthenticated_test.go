// These tests check that unauthenticated callers cannot consume much memory. They are rejected
// before their request is read, and stalled calls do not block health checks.
package transport

import (
	"context"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/decree-tx/decree/participants/participanttest/poll"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/internal/apierr"
)

// stall starts a call and never sends its request.
func stall(t *testing.T, ctx context.Context, conn *grpc.ClientConn, method string) grpc.ClientStream {
	t.Helper()
	s, err := conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, method)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func TestCallersAreRejectedBeforeTheirRequestIsRead(t *testing.T) {
	c := newSecuredCluster(t)
	n := c.leaderNode("n1")
	ctx, cancel := context.WithTimeout(t.Context(), poll.Timeout)
	defer cancel()
	for who, want := range map[string]codes.Code{"": codes.Unauthenticated, "reader/eve": codes.PermissionDenied} {
		s := stall(t, ctx, c.dial(n, who), decreev1.Transactions_Submit_FullMethodName)
		if err := s.RecvMsg(&decreev1.SubmitResponse{}); status.Code(err) != want || apierr.ReasonOf(err) == "" {
			t.Errorf("%q: %v, want %s", who, err, want)
		}
	}
}

func TestStalledCallsDoNotBlockHealthChecks(t *testing.T) {
	c := newSecuredCluster(t)
	n := c.leaderNode("n1")
	ctx, cancel := context.WithTimeout(t.Context(), poll.Timeout)
	defer cancel()
	conn := c.dial(n, "")
	probe := healthv1.NewHealthClient(c.dial(n, ""))
	watch, err := probe.Watch(ctx, &healthv1.HealthCheckRequest{})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := watch.Recv(); err != nil {
		t.Fatal(err)
	}
	const maxUnauthenticated = 64 // as in package auth
	first := stall(t, ctx, conn, healthv1.Health_Check_FullMethodName)
	for range maxUnauthenticated + 1 { // The calls may arrive out of order.
		stall(t, ctx, conn, healthv1.Health_Check_FullMethodName)
	}
	if err := first.RecvMsg(&healthv1.HealthCheckResponse{}); status.Code(err) == codes.DeadlineExceeded {
		t.Errorf("the oldest stalled call is still open: %v", err)
	}
	if _, err := probe.Check(ctx, &healthv1.HealthCheckRequest{}); err != nil {
		t.Errorf("a probe: %v", err)
	}
	n.Retire()
	if answer, err := watch.Recv(); err != nil || answer.GetStatus() != healthv1.HealthCheckResponse_NOT_SERVING {
		t.Errorf("a watch that was answered: %v, %v", answer, err)
	}
}
