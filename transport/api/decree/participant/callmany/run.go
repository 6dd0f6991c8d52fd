package callmany

import (
	"context"
	"fmt"
	"net"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/reflection"

	participantv1 "github.com/decree-tx/decree/transport/api/decree/participant/v1"
	"github.com/decree-tx/decree/transport/api/decree/window"
)

// minPing is the shortest interval at which a client may send keepalive pings.
const minPing = 5 * time.Second

// A Process runs a participant as a standalone gRPC server, with the health and reflection
// services.
type Process struct {
	MaxMessage int             // the maximum request size in bytes
	Grace      time.Duration   // how long calls in progress may take during shutdown
	Broken     <-chan struct{} // closing it cancels all calls; may be nil
}

// Run serves on l until ctx is done. It then stops accepting calls, waits up to Grace for
// calls in progress, cancels the rest, and returns nil when all have ended. It returns an
// error if the listener fails. Run always closes l.
func (p Process) Run(ctx context.Context, l net.Listener, service participantv1.ParticipantServer, opts ...grpc.ServerOption) error {
	s := grpc.NewServer(append(append(window.Serve(),
		grpc.MaxRecvMsgSize(p.MaxMessage),
		grpc.MaxConcurrentStreams(Window), // A leader uses one connection and queues further calls.
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: minPing, PermitWithoutStream: true}),
		grpc.WaitForHandlers(true), // so that the service's data can be closed when Run returns
	), opts...)...)
	participantv1.RegisterParticipantServer(s, service)
	alive := health.NewServer()
	alive.SetServingStatus(participantv1.Participant_ServiceDesc.ServiceName, healthv1.HealthCheckResponse_SERVING)
	healthv1.RegisterHealthServer(s, alive)
	reflection.Register(s)

	served := make(chan error, 1)
	go func() { served <- s.Serve(l) }()
	select {
	case err := <-served:
		s.Stop()
		return fmt.Errorf("serve participant on %s: %w", l.Addr(), err)
	case <-p.Broken:
		s.Stop()
		return <-served
	case <-ctx.Done():
	}
	alive.Shutdown()
	cut := time.AfterFunc(p.Grace, s.Stop)
	s.GracefulStop()
	cut.Stop()
	return <-served
}
