package daemon

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm/support/async"
)

// stop shuts the node down with as little disruption as possible. It first directs new clients
// elsewhere. It then transfers leadership and forwards the calls in flight to the new leader or, if
// no node takes over, finishes the transactions in progress. Finally it answers the remaining calls
// and closes the connections.
func (d *Daemon) stop(ctx context.Context) {
	d.logger.Info("stopping node", "node", d.cfg.NodeID)
	d.readiness.stops()
	d.server.Retire()
	async.Sleep(ctx, d.cfg.DrainDelay)
	leads, err := d.handOver(ctx)
	if err != nil {
		d.logger.Warn("leadership transfer failed", "node", d.cfg.NodeID, "error", err)
	}
	if leads {
		d.finish(ctx)
	}
	if err := d.server.Stop(ctx); err != nil {
		d.logger.Warn("requests were interrupted by the shutdown", "node", d.cfg.NodeID, "error", err)
	}
	if err := d.node.Close(ctx); err != nil {
		d.logger.Warn("cannot close the node cleanly", "node", d.cfg.NodeID, "error", err)
	}
}

// errCrashed, as the cause that ends Run's context, makes the node call crash instead of stop.
var errCrashed = errors.New("a node crashed")

// crash stops the node as abruptly as a process that keeps running can. Clients lose their connections,
// and the peers have to notice the silence. ctx must have ended, so that leadership is not transferred.
func (d *Daemon) crash(ctx context.Context) error {
	d.readiness.stops()
	d.server.Abort()
	return d.node.Close(ctx)
}

// handOver transfers leadership if this node is the leader and there is another voter. It tries the
// node with the most complete log first, and then each of the others twice, because a busy node may
// miss the deadline.
//
// It reports whether this node is still the leader. Only then must the caller end the transactions
// in progress. The coordinator learns of a new leader slightly later than Raft does, and in between
// it must forward calls instead of rejecting them.
func (d *Daemon) handOver(ctx context.Context) (leads bool, err error) {
	var others []string
	for _, m := range d.node.Cluster.Status().Members {
		if m.Voter && m.ID != d.cfg.NodeID {
			others = append(others, m.ID)
		}
	}
	if len(others) == 0 {
		return d.node.Coordinator.Leads(), nil
	}
	candidates := slices.Concat([]string{""}, others, others) // "" is Raft's choice
	var errs []error
	for _, id := range candidates {
		if !d.node.Coordinator.Leads() || ctx.Err() != nil {
			break
		}
		err := d.node.Cluster.TransferLeadership(ctx, id)
		if err == nil {
			return false, nil
		}
		errs = append(errs, err)
	}
	if !d.node.Coordinator.Leads() {
		return false, nil
	}
	return true, errors.Join(errs...)
}

// leaderPause is the polling interval while waiting for an election.
const leaderPause = 10 * time.Millisecond

// FinishFunc is the coordinator's method Finish or FinishForRestart.
type FinishFunc func(*coordinator.Coordinator, context.Context) error

// Finish ends the transactions in progress before a whole cluster shuts down. It calls
// finish on whichever node is the leader, and gives up when ctx ends. The
// caller must stop every node afterwards.
func Finish(ctx context.Context, cluster []*Daemon, finish FinishFunc) error {
	for _, d := range cluster {
		d.node.Coordinator.Retire()
	}
	for ctx.Err() == nil {
		for _, d := range cluster {
			if err := finish(d.node.Coordinator, ctx); !errors.Is(err, coordinator.ErrNotLeader) {
				return err
			}
		}
		async.Sleep(ctx, leaderPause)
	}
	return context.Cause(ctx)
}

// finish ends the transactions in progress when no other node has taken over, because this node is
// the only or the last one. It leaves half of StopTimeout for answering the calls in flight.
func (d *Daemon) finish(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, d.cfg.StopTimeout/2)
	defer cancel()
	if err := d.node.Coordinator.Finish(ctx); err != nil {
		d.logger.Warn("unfinished transactions will resume at the next start", "node", d.cfg.NodeID, "error", err)
	}
}
