package transport

import (
	"context"

	"github.com/decree-tx/decree/fsm/group"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/internal/apierr"
	"github.com/decree-tx/decree/transport/internal/forward"
)

// groups serves decree.v1.Groups. SetGroup is idempotent, so it is retried after an unknown
// outcome.
type groups struct {
	decreev1.UnimplementedGroupsServer
	*Server
}

// SetGroup implements the RPC.
func (s *groups) SetGroup(ctx context.Context, req *decreev1.SetGroupRequest) (*decreev1.SetGroupResponse, error) {
	g, err := parseGroup(req.GetGroup())
	if err != nil {
		return nil, apierr.Status(err, "")
	}
	return s.router.Do(ctx, &forward.Call[*decreev1.SetGroupResponse]{
		Budget: forward.CallBudget,
		Local: func(ctx context.Context) (*decreev1.SetGroupResponse, error) {
			if err := s.cfg.Registrar.SetGroup(ctx, operatorOf(ctx, req.GetReason()), g); err != nil {
				return nil, err
			}
			return &decreev1.SetGroupResponse{Group: groupMessage(g)}, nil
		},
		Remote: forward.RPC(decreev1.NewGroupsClient, decreev1.GroupsClient.SetGroup, req),
	})
}

func parseGroup(m *decreev1.Group) (group.Group, error) {
	var bad apierr.Invalid
	g := group.Group{Number: int(m.GetNumber()), Of: int(m.GetOf())}
	if err := g.Validate(); err != nil {
		bad.Add(apierr.ReasonInvalidRequest, "group", "%v", err)
	}
	return g, bad.Err()
}

// groupMessage returns nil for a cluster that accepts every txid.
func groupMessage(g group.Group) *decreev1.Group {
	if g == (group.Group{}) {
		return nil
	}
	return &decreev1.Group{Number: uint32(g.Number), Of: uint32(g.Of)} // from 1 to 1024
}
