package transport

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
func (s *Server) probeInterval() time.Duration { return s.cfg.LeaderTimeout / 8 }
func (s *Server) probeTimeout() time.Duration  { return s.cfg.LeaderTimeout * 3 / 8 }

// probeLeader checks the connection to the leader until ctx ends.
//
// A link that drops packets looks like a leader that is working on a slow transaction, and
// gRPC's keepalive needs more than ten seconds to distinguish them. Closing a silent connection
// ends the calls on it with an unknown outcome. Later calls cannot connect, so they are
// certain not to have run.
func (s *Server) probeLeader(ctx context.Context) {
	for {
		if !async.Sleep(ctx, s.probeInterval()) {
			return
		}
		leader, conn := s.leaderLink.established(ctx)
		switch {
		case conn == nil: // Nothing can be sent before a new handshake has succeeded.
		case s.answersProbe(ctx, conn) || s.answersOnSecondConnection(ctx, leader):
			s.observer.heardFrom(leader)
		default:
			s.leaderLink.drop(ctx, conn)
		}
	}
}

// answersProbe reports whether the node at the other end of conn answers a health check in
// time. The content of the answer does not matter.
func (s *Server) answersProbe(ctx context.Context, conn *grpc.ClientConn) bool {
	ctx, cancel := context.WithTimeout(ctx, s.probeTimeout())
	defer cancel()
	_, err := healthv1.NewHealthClient(conn).Check(ctx, &healthv1.HealthCheckRequest{})
	code := status.Code(err)
	return code != codes.DeadlineExceeded && code != codes.Unavailable && code != codes.Canceled
}

// answersOnSecondConnection distinguishes congestion from a broken link. On the forwarding
// connection a probe can be queued behind large requests or a snapshot.
func (s *Server) answersOnSecondConnection(ctx context.Context, leader cluster.Peer) bool {
	ctx, cancel := context.WithTimeout(ctx, s.probeTimeout())
	defer cancel()
	conn, err := s.peers.to(leader).connect(ctx, leader)
	return err == nil && s.answersProbe(ctx, conn)
}
