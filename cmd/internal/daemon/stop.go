package daemon

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm/async"
)

// stop ends the node so that clients notice little: new ones look elsewhere, then
// another node leads, to which calls under way are forwarded, or, where there is none,
// what is under way is finished; and what is left is answered before the connections close.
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

// handOver has another node lead, where this one does and there is another: the one
// whose log is furthest, and where that one is down, any that is not. A busy one may
// miss its time, and is asked a second time. Only where this node leads on has it to end
// what is under way: the coordinator hears of a new leader a moment after Raft does, and
// must forward calls meanwhile instead of refusing them.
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

// leaderPause is how long to wait for nodes to choose a leader before they are asked
// again.
const leaderPause = 10 * time.Millisecond

// Finish has the nodes of a cluster that ends as a whole end what is under way, whichever
// of them leads: see coordinator.Coordinator.Finish. Each is to be stopped after that. ctx
// bounds it.
func Finish(ctx context.Context, cluster []*Daemon) error {
	for _, d := range cluster {
		d.node.Coordinator.Retire()
	}
	for ctx.Err() == nil {
		for _, d := range cluster {
			if err := d.node.Coordinator.Finish(ctx); !errors.Is(err, coordinator.ErrNotLeader) {
				return err
			}
		}
		async.Sleep(ctx, leaderPause)
	}
	return context.Cause(ctx)
}

// finish ends what is under way where nobody took the leadership over: this node is
// alone, or the last. Calls under way have half of the time left to be answered.
func (d *Daemon) finish(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, d.cfg.StopTimeout/2)
	defer cancel()
	if err := d.node.Coordinator.Finish(ctx); err != nil {
		d.logger.Warn("unfinished transactions will resume at the next start", "node", d.cfg.NodeID, "error", err)
	}
}
