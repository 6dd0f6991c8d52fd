package transport

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// Pauser is implemented by a [Registrar] that supports the Maintenance service. Both calls are audited and idempotent,
// and return the names to which they apply.
type Pauser interface {
	// Pause blocks until nothing is in progress at the participant. If ctx ends first, it returns coordinator.ErrNotDrained.
	Pause(ctx context.Context, by fsm.Operator, name string) ([]string, error)
	// Resume returns coordinator.ErrUnverified if the check fails. Its result is nil unless it has checked a database.
	Resume(ctx context.Context, by fsm.Operator, name string, check bool) ([]string, *coordinator.Verification, error)
}

// pauseBudget bounds a Pause whose client has set no deadline.
const pauseBudget = time.Minute

// maintenance serves decree.v1.Maintenance.
type maintenance struct {
	decreev1.UnimplementedMaintenanceServer
	*Server
}

// pauser fails during an upgrade, because an older leader would not know the service.
func (s *maintenance) pauser(ctx context.Context) (Pauser, error) {
	pauser, ok := s.cfg.Registrar.(Pauser)
	if !ok {
		return nil, status.Error(codes.Unimplemented, "this node does not pause participants")
	}
	if _, upgrading := errors.AsType[*coordinator.BusyError](s.checkFeature(ctx, featurePauses)); upgrading {
		return nil, refuse(fmt.Errorf("%w: pausing a participant", fsm.ErrLevel), "")
	}
	return pauser, nil
}

// Pause implements the RPC.
func (s *maintenance) Pause(ctx context.Context, req *decreev1.PauseRequest) (*decreev1.PauseResponse, error) {
	pauser, err := s.pauser(ctx)
	if err != nil {
		return nil, err
	}
	return callLeader(ctx, s.Server, &leaderCall[*decreev1.PauseResponse]{
		budget: pauseBudget,
		local: func(ctx context.Context) (*decreev1.PauseResponse, error) {
			ctx, cancel := beforeDeadline(ctx)
			defer cancel()
			names, err := pauser.Pause(ctx, operatorOf(ctx, req.GetReason()), req.GetName())
			return &decreev1.PauseResponse{Participants: names}, err
		},
		remote: rpc(decreev1.NewMaintenanceClient, decreev1.MaintenanceClient.Pause, req),
	})
}

// Resume implements the RPC.
func (s *maintenance) Resume(ctx context.Context, req *decreev1.ResumeRequest) (*decreev1.ResumeResponse, error) {
	pauser, err := s.pauser(ctx)
	if err != nil {
		return nil, err
	}
	return callLeader(ctx, s.Server, &leaderCall[*decreev1.ResumeResponse]{
		budget: verifyBudget,
		local: func(ctx context.Context) (*decreev1.ResumeResponse, error) {
			ctx, cancel := beforeDeadline(ctx)
			defer cancel()
			names, found, err := pauser.Resume(ctx, operatorOf(ctx, req.GetReason()), req.GetName(), !req.GetSkipCheck())
			response := &decreev1.ResumeResponse{Participants: names}
			if found != nil {
				response.Commits = s.verificationMessage(req.GetName(), *found)
			}
			return response, err
		},
		remote: rpc(decreev1.NewMaintenanceClient, decreev1.MaintenanceClient.Resume, req),
	})
}

// beforeDeadline ends a wait early enough that the client learns what it was for.
func beforeDeadline(ctx context.Context) (context.Context, context.CancelFunc) {
	deadline, ok := ctx.Deadline()
	if !ok {
		return context.WithCancel(ctx)
	}
	return context.WithDeadline(ctx, deadline.Add(-min(time.Until(deadline)/4, time.Second)))
}
