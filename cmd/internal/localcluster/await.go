package localcluster

import (
	"context"
	"fmt"
	"time"

	"github.com/decree-tx/decree/participants/participanttest/poll"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

const (
	// pollTimeout bounds one poll, whose target may hang.
	pollTimeout = 5 * time.Second
	// statusTimeout bounds a status request to one node.
	statusTimeout = 500 * time.Millisecond
)

// Ended reports whether ctx is done or its deadline has passed. A socket with the same deadline can
// fail before ctx.Err is set.
func Ended(ctx context.Context) bool {
	deadline, has := ctx.Deadline()
	return ctx.Err() != nil || has && !time.Now().Before(deadline)
}

// Await polls holds until it returns true or an error, or ctx ends. A call that exceeds pollTimeout
// is retried.
func Await(ctx context.Context, what string, holds func(context.Context) (bool, error)) error {
	return poll.Wait(ctx, what, func() (bool, error) {
		call, cancel := context.WithTimeout(ctx, pollTimeout)
		defer cancel()
		ok, err := holds(call)
		if !ok && Ended(call) {
			return false, nil
		}
		return ok, err
	})
}

// Status requests a node's status with a short timeout.
func (c *Cluster) Status(ctx context.Context, n *Node) (*decreev1.StatusResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	return c.Admin.NodeStatus(ctx, n.Endpoint)
}

// AwaitLeader waits until a node other than except says that it leads, in an epoch past
// after.
func (c *Cluster) AwaitLeader(ctx context.Context, after uint64, except *Node) (leader *Node, epoch uint64, err error) {
	err = Await(ctx, "a leader", func(ctx context.Context) (bool, error) {
		for _, n := range c.Nodes {
			if n == except || !n.Alive() {
				continue
			}
			status, err := c.Status(ctx, n)
			if err == nil && status.GetLeader() == n.Name() && status.GetEpoch() > after {
				leader, epoch = n, status.GetEpoch()
				return true, nil
			}
		}
		return false, nil
	})
	return leader, epoch, err
}

// MakeLeader transfers the leadership to a node and waits until it leads. It repeats a transfer
// that fails, as one does while the node is catching up.
func (c *Cluster) MakeLeader(ctx context.Context, n *Node) error {
	return Await(ctx, n.Name()+" to lead", func(ctx context.Context) (bool, error) {
		leader, _, err := c.AwaitLeader(ctx, 0, nil)
		if err == nil && leader != n {
			_ = c.Admin.TransferLeadership(ctx, n.Name()) // the next poll shows whether it worked
		}
		return leader == n, err
	})
}

// Unsettled describes one piece of unfinished work. It returns "" if all nodes are running, know a
// leader, have finished every transaction and have the same applied index.
func (c *Cluster) Unsettled(ctx context.Context) string {
	var index uint64
	for _, n := range c.Nodes {
		status, err := c.Status(ctx, n)
		switch applied := status.GetAppliedIndex(); {
		case err != nil:
			return fmt.Sprintf("%s does not answer: %v", n.Name(), err)
		case status.GetLeader() == "":
			return n.Name() + " knows of no leader"
		case status.GetDiskLow():
			return n.Name() + " is low on disk space"
		case status.GetUnfinished() > 0:
			return fmt.Sprintf("%s has %d unfinished transactions", n.Name(), status.GetUnfinished())
		case applied == 0 || index != 0 && applied != index:
			return n.Name() + " has not caught up with the other nodes"
		default:
			index = applied
		}
	}
	return ""
}
