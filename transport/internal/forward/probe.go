package forward

import (
	"context"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/fsm/support/async"
)

// The probe's timing is a share of Config.LeaderTimeout. One interval and two timeouts fit into
// it, so that a silent connection is closed before the calls on it are due to fail.
func (r *Router) probeInterval() time.Duration { return r.cfg.LeaderTimeout / 8 }
func (r *Router) probeTimeout() time.Duration  { return r.cfg.LeaderTimeout * 3 / 8 }

// probeLeader checks the connection to the leader until ctx ends.
//
// A link that drops packets looks like a leader that is working on a slow transaction, and
// gRPC's keepalive needs more than ten seconds to distinguish them. Closing a silent connection
// ends the calls on it with an unknown outcome. Later calls cannot connect, so they are
// certain not to have run.
func (r *Router) probeLeader(ctx context.Context) {
	for {
		if !async.Sleep(ctx, r.probeInterval()) {
			return
		}
		leader, conn := r.leaderLink.established(ctx)
		switch {
		case conn == nil: // Nothing can be sent before a new handshake has succeeded.
		case r.answersProbe(ctx, conn) || r.answersOnSecondConnection(ctx, leader):
			r.observer.heardFrom(leader)
		default:
			r.leaderLink.drop(ctx, conn)
		}
	}
}

// answersProbe reports whether the node at the other end of conn answers a health check in
// time. The content of the answer does not matter.
func (r *Router) answersProbe(ctx context.Context, conn *grpc.ClientConn) bool {
	ctx, cancel := context.WithTimeout(ctx, r.probeTimeout())
	defer cancel()
	_, err := healthv1.NewHealthClient(conn).Check(ctx, &healthv1.HealthCheckRequest{})
	code := status.Code(err)
	return code != codes.DeadlineExceeded && code != codes.Unavailable && code != codes.Canceled
}

// answersOnSecondConnection distinguishes congestion from a broken link. On the forwarding
// connection a probe can be queued behind large requests or a snapshot.
func (r *Router) answersOnSecondConnection(ctx context.Context, leader cluster.Peer) bool {
	ctx, cancel := context.WithTimeout(ctx, r.probeTimeout())
	defer cancel()
	conn, err := r.ConnectMember(ctx, leader)
	return err == nil && r.answersProbe(ctx, conn)
}
