package chaos

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/decree-tx/decree/cmd/internal/harness/bank"
	"github.com/decree-tx/decree/cmd/internal/harness/faults"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/coordinator/linearizability"
)

// identityFaults are those in which a Raft connection does not lead to the process that a node expects.
func identityFaults() []fault {
	return []fault{
		{name: "member", only: Follower, needs: links, script: (*cellRun).reachAnotherMember},
		{name: "self", only: Leader, deposes: true, needs: links, script: (*cellRun).reachSender},
		{name: "stale", only: Follower, needs: links, script: (*cellRun).restartAloneAndReachSelf},
		{name: "foreign", only: Follower, needs: links, twoClusters: true, script: (*cellRun).reachAnotherCluster},
		{name: "copy", only: Follower, needs: links, script: (*cellRun).runCopy},
	}
}

// exposure is how long a fault lasts after its first wrong connection, which is enough for an election. A
// correct cluster does nothing in that time, so there is no event to wait for.
const exposure = 1500 * time.Millisecond

func (c *cluster) node(name string) *localcluster.Node {
	return c.Nodes[slices.IndexFunc(c.Nodes, func(n *localcluster.Node) bool { return n.Name() == name })]
}

// third returns the node that is neither a nor b.
func (c *cluster) third(a, b *localcluster.Node) *localcluster.Node {
	return slices.DeleteFunc(c.Others(a), func(n *localcluster.Node) bool { return n == b })[0]
}

// routesOf returns routes for all Raft connections from and to a node. reached says where each one ends.
func (c *cluster) routesOf(name string, reached func(from, to *localcluster.Node) *localcluster.Node) (routes []faults.Route) {
	n := c.node(name)
	for _, other := range c.Others(n) {
		routes = append(routes,
			faults.Route{From: name, For: other.Raft, To: reached(n, other).Raft},
			faults.Route{From: other.Name(), For: n.Raft, To: reached(other, n).Raft})
	}
	return routes
}

// expose waits until a connection has taken one of the routes during this cell, and has had time to do harm.
func (c *cluster) expose(ctx context.Context, routes []faults.Route) error {
	err := localcluster.Await(ctx, "a connection between the wrong processes", func(context.Context) (bool, error) {
		return c.links.Arrived(routes...) > 0, nil
	})
	if err == nil {
		time.Sleep(exposure)
	}
	return err
}

// surviveRoutes misroutes connections until the cluster has served its clients in spite of that.
func (r *cellRun) surviveRoutes(ctx context.Context, routes []faults.Route) error {
	undo := r.links.Misroute(routes...)
	return errors.Join(r.release(), r.expose(ctx, routes), r.awaitSurvival(ctx), undo())
}

func (r *cellRun) reachAnotherMember(ctx context.Context) error {
	return r.surviveRoutes(ctx, r.routesOf(r.victim.Name(), r.third))
}

func (r *cellRun) reachSender(ctx context.Context) error {
	return r.surviveRoutes(ctx, r.routesOf(r.victim.Name(), func(from, _ *localcluster.Node) *localcluster.Node { return from }))
}

// restartAloneAndReachSelf lets a follower miss some commits, and restarts it while the others are down and the
// leader's address leads to the follower itself. If it counted its own vote twice, it would append an entry of
// a new term to its old log, win the next election with it, and erase those commits.
func (r *cellRun) restartAloneAndReachSelf(ctx context.Context) error {
	lagging := r.node(r.victim.Name())
	third := r.third(lagging, r.leader)
	if err := errors.Join(lagging.Kill(), r.release(), r.awaitSurvival(ctx), third.Kill(), r.leader.Kill()); err != nil {
		return err
	}
	routes := []faults.Route{{From: lagging.Name(), For: r.leader.Raft, To: lagging.Raft}}
	undo := r.links.Misroute(routes...)
	return errors.Join(lagging.Start(), r.expose(ctx, routes), third.Start(), undo(), r.awaitLeader(ctx, r.epoch, nil), r.leader.Start())
}

// reachAnotherCluster swaps the victim with the node of the same ID in a cluster that has the same certificates.
// That cluster has its own clients and audit.
func (r *cellRun) reachAnotherCluster(ctx context.Context) error {
	into := func(c *cluster) func(_, to *localcluster.Node) *localcluster.Node {
		return func(_, to *localcluster.Node) *localcluster.Node { return c.node(to.Name()) }
	}
	other := r.other
	other.bank.History = linearizability.NewRecorder()
	err := other.bank.RunDuring(ctx, r.traffic, func(bank.Entry) {}, func(ctx context.Context) error {
		undo := other.links.Misroute(other.routesOf(r.victim.Name(), into(r.cluster))...)
		return errors.Join(r.surviveRoutes(ctx, r.routesOf(r.victim.Name(), into(other))), undo())
	})
	if wrong := other.checkUnharmed(ctx); wrong != nil {
		other.Keep()
		err = errors.Join(err, fmt.Errorf("the other cluster, in %s: %w", other.Dir(), wrong))
	}
	return err
}

func (c *cluster) checkUnharmed(ctx context.Context) error {
	if err := c.checkRunning(); err != nil {
		return err
	}
	if err := c.awaitSettled(ctx); err != nil {
		return err
	}
	var result CellResult
	err := c.audit(ctx, &result, &bank.StatusCheck{Ledger: c.bank.Ledger, AllIsWell: c.allIsWell})
	for _, text := range result.found.Texts {
		err = errors.Join(err, errors.New(text))
	}
	return err
}

// checkRunning fails if a node has exited, as one does when a leader tries to replace a committed entry.
func (c *cluster) checkRunning() error {
	for _, n := range c.Nodes {
		if !n.Alive() {
			return fmt.Errorf("%s exited: %v", n.Name(), n.Err())
		}
	}
	return nil
}

// runCopy runs a second process on a copy of the victim's directory. The copy dials the other nodes, and gets
// the leader's new connections. The original keeps its existing ones, because a copy that takes the place of an
// unreachable node is a rolled-back disk, which decree cannot detect.
func (r *cellRun) runCopy(ctx context.Context) error {
	original := r.node(r.victim.Name())
	if err := r.release(); err != nil {
		return err
	}
	second, discard, err := r.StartCopy(original)
	if err != nil {
		return err
	}
	routes := []faults.Route{{From: r.leader.Name(), For: original.Raft, To: second.Raft}}
	undo := r.links.Redirect(routes...)
	for _, n := range r.Others(original) {
		routes = append(routes, faults.Route{From: second.Name(), For: n.Raft, To: n.Raft})
	}
	return errors.Join(r.expose(ctx, routes), r.awaitSurvival(ctx), undo(), discard())
}
