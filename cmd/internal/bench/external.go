package bench

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/decree-tx/decree/fsm/support/async"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

// leaderPoll is short compared with an election.
const leaderPoll = 50 * time.Millisecond

// external is a cluster that the benchmark did not start. Its leader may not be among the endpoints.
type external struct {
	admin     *client.Client
	endpoints []string
	timeout   time.Duration
}

// check fails if the cluster has no leader or says that a target is not registered.
func (e *external) check(ctx context.Context, targets []Target) error {
	if _, err := e.awaitLeader(ctx); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, e.timeout)
	defer cancel()
	for _, t := range targets {
		// Other errors are left to the load, because the client role may submit but not read registrations.
		if _, err := e.admin.Participant(ctx, t.Participant); errors.Is(err, client.ErrUnknownParticipant) {
			return err
		}
	}
	return nil
}

// awaitLeader waits until a node knows a leader, and returns that node's status.
func (e *external) awaitLeader(ctx context.Context) (*decreev1.StatusResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, e.timeout)
	defer cancel()
	var last error
	for {
		view, err := e.status(ctx)
		if err == nil || errors.Is(err, client.ErrUnauthenticated) || errors.Is(err, client.ErrDenied) {
			return view, err
		}
		if last == nil || ctx.Err() == nil { // An interrupted attempt says less than the one before it.
			last = err
		}
		if !async.Sleep(ctx, leaderPoll) {
			return nil, fmt.Errorf("wait %s for a leader at %s: %w (%w)", e.timeout, strings.Join(e.endpoints, ","), last, context.Cause(ctx))
		}
	}
}

// status returns the leader's status, or else that of the first endpoint that knows a leader. A follower
// applies the same entries as the leader, but two readings must come from the same node.
func (e *external) status(ctx context.Context) (*decreev1.StatusResponse, error) {
	view, err := e.admin.Status(ctx)
	if err != nil || view.GetLeader() != "" && view.GetNode() == view.GetLeader() {
		return view, err
	}
	for _, endpoint := range e.endpoints {
		if view, err := e.admin.NodeStatus(ctx, endpoint); err == nil && view.GetLeader() != "" {
			return view, nil
		}
	}
	return nil, &client.Error{Reason: client.ErrNotLeader, Message: "no leader is known"}
}
