package transport

import (
	"context"
	"errors"
	"time"

	"google.golang.org/grpc"

	"github.com/decree-tx/decree/coordinator"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// dumpCoordinator is separate from [Coordinator] so that existing implementations of that still compile.
type dumpCoordinator interface {
	ExportForDump(ctx context.Context, names []string, timeout, maxPause time.Duration, ready func(r coordinator.ReadResult, pauseID string) error) error
	EndPause(ctx context.Context, id string) error
}

var _ dumpCoordinator = (*coordinator.Coordinator)(nil)

// dumps serves decree.v1.Dumps.
type dumps struct {
	decreev1.UnimplementedDumpsServer
	*Server
}

// EndPause implements the RPC.
func (s *dumps) EndPause(ctx context.Context, req *decreev1.EndPauseRequest) (*decreev1.EndPauseResponse, error) {
	return callLeader(ctx, s.Server, &leaderCall[*decreev1.EndPauseResponse]{
		budget:   callBudget,
		readOnly: true,
		local: func(ctx context.Context) (*decreev1.EndPauseResponse, error) {
			c, ok := s.cfg.Coordinator.(dumpCoordinator)
			if !ok {
				return nil, &coordinator.ReadError{Err: errors.New("this coordinator cannot pause writers")}
			}
			return &decreev1.EndPauseResponse{}, c.EndPause(ctx, req.GetPauseId())
		},
		remote: func(ctx context.Context, conn *grpc.ClientConn) (*decreev1.EndPauseResponse, error) {
			answer, err := decreev1.NewDumpsClient(conn).EndPause(ctx, req)
			return answer, explainOldLeader(err)
		},
	})
}
