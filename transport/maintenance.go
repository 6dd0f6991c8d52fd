package transport

import (
	"context"
	"fmt"
	"time"

	"github.com/decree-tx/decree/coordinator"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/internal/auth"
	"github.com/decree-tx/decree/transport/internal/forward"
)

// pauseBudget bounds a Pause whose client has set no deadline.
const pauseBudget = time.Minute

// maintenance serves decree.v1.Maintenance.
type maintenance struct {
	decreev1.UnimplementedMaintenanceServer
	*Server
}

// Pause implements the RPC.
func (s *maintenance) Pause(ctx context.Context, req *decreev1.PauseRequest) (*decreev1.PauseResponse, error) {
	return s.router.Do(ctx, &forward.Call[*decreev1.PauseResponse]{
		Budget: pauseBudget,
		Local: func(ctx context.Context) (*decreev1.PauseResponse, error) {
			ctx, cancel := beforeDeadline(ctx)
			defer cancel()
			names, err := s.cfg.Registrar.Pause(ctx, operatorOf(ctx, req.GetReason()), req.GetName())
			return &decreev1.PauseResponse{Participants: names}, err
		},
		Remote: forward.RPC(decreev1.NewMaintenanceClient, decreev1.MaintenanceClient.Pause, req),
	})
}

// Resume implements the RPC.
func (s *maintenance) Resume(ctx context.Context, req *decreev1.ResumeRequest) (*decreev1.ResumeResponse, error) {
	return s.router.Do(ctx, &forward.Call[*decreev1.ResumeResponse]{
		Budget: verifyBudget,
		Local: func(ctx context.Context) (*decreev1.ResumeResponse, error) {
			ctx, cancel := beforeDeadline(ctx)
			defer cancel()
			how, err := resumptionOf(req)
			if err != nil {
				return nil, err
			}
			names, found, err := s.cfg.Registrar.Resume(ctx, operatorOf(ctx, req.GetReason()), req.GetName(), how)
			response := &decreev1.ResumeResponse{Participants: names}
			if found != nil {
				response.Commits = s.verificationMessage(req.GetName(), *found)
			}
			return response, err
		},
		Remote: forward.RPC(decreev1.NewMaintenanceClient, decreev1.MaintenanceClient.Resume, req),
	})
}

// describePause sets who paused each participant and why, from the audit record in the pause's log entry. It keeps
// what the leader has set, unless the caller has a scope, which the leader may not know.
func (s *Server) describePause(sc *auth.Scope, all ...*decreev1.Participant) {
	for _, m := range all {
		if m.GetPausedSince() == nil || sc == nil && m.PausedBy != nil {
			continue
		}
		m.PausedBy, m.PauseReason = nil, nil
		p, _ := s.cfg.Machine.Participant(m.GetName())
		for r := range s.cfg.Machine.TrailUpTo(p.Paused.Index) {
			if r.Index < p.Paused.Index {
				break
			}
			if r.Action == "pause participant" && !r.Refused && sc.SeesAudit(r) {
				m.PausedBy, m.PauseReason = &r.Who, &r.Why
			}
		}
	}
}

func resumptionOf(req *decreev1.ResumeRequest) (coordinator.Resumption, error) {
	switch {
	case req.GetSkipCheck() && req.GetAcceptContents():
		return 0, fmt.Errorf("%w: set either skip_check or accept_contents", coordinator.ErrInvalid)
	case req.GetSkipCheck():
		return coordinator.SkipCheck, nil
	case req.GetAcceptContents():
		return coordinator.AcceptContents, nil
	}
	return coordinator.CheckFirst, nil
}

// beforeDeadline ends a wait early enough that the client learns what it was for.
func beforeDeadline(ctx context.Context) (context.Context, context.CancelFunc) {
	deadline, ok := ctx.Deadline()
	if !ok {
		return context.WithCancel(ctx)
	}
	return context.WithDeadline(ctx, deadline.Add(-min(time.Until(deadline)/4, time.Second)))
}
