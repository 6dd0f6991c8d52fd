package transport

import (
	"context"
	"strconv"

	"google.golang.org/genproto/googleapis/rpc/errdetails"

	"github.com/decree-tx/decree/fsm/group"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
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
		return nil, refuse(err, "")
	}
	return callLeader(ctx, s.Server, &leaderCall[*decreev1.SetGroupResponse]{
		budget: callBudget,
		local: func(ctx context.Context) (*decreev1.SetGroupResponse, error) {
			if err := s.cfg.Registrar.SetGroup(ctx, operatorOf(ctx, req.GetReason()), g); err != nil {
				return nil, err
			}
			return &decreev1.SetGroupResponse{Group: groupMessage(g)}, nil
		},
		remote: rpc(decreev1.NewGroupsClient, decreev1.GroupsClient.SetGroup, req),
	})
}

func parseGroup(m *decreev1.Group) (group.Group, error) {
	var bad invalidError
	g := group.Group{Number: int(m.GetNumber()), Of: int(m.GetOf())}
	if err := g.Validate(); err != nil {
		bad.add(reasonInvalidRequest, "group", "%v", err)
	}
	return g, bad.err()
}

// groupMessage returns nil for a cluster that accepts every txid.
func groupMessage(g group.Group) *decreev1.Group {
	if g == (group.Group{}) {
		return nil
	}
	return &decreev1.Group{Number: uint32(g.Number), Of: uint32(g.Of)} // from 1 to 1024
}

// addGroupMetadata adds the cluster's group to an error, so that a client that generates its own txids can
// generate one that belongs to this cluster.
func addGroupMetadata(info *errdetails.ErrorInfo, g group.Group) {
	info.Metadata["group"], info.Metadata["groups"] = strconv.Itoa(g.Number), strconv.Itoa(g.Of)
}
