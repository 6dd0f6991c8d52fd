package banktest

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"

	"github.com/decree-tx/decree/cmd/internal/harness/bank"
	"github.com/decree-tx/decree/cmd/internal/harness/faults"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/fsm/support/async"
)

// queued is the number of faults that may wait for one target. A short queue keeps a busy target
// from delaying the others without falling far behind the plan.
const queued = 3

// faultLog records the injected faults. The zero value is ready to use, and is safe for concurrent
// use.
type faultLog struct {
	mu    sync.Mutex
	count map[Kind]int  // guarded by mu
	found bank.Findings // what the cluster did not recover from; guarded by mu
}

func (l *faultLog) add(k Kind) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.count == nil {
		l.count = map[Kind]int{}
	}
	l.count[k]++
}

// counts returns the number of faults of each kind.
func (l *faultLog) counts() map[Kind]int {
	l.mu.Lock()
	defer l.mu.Unlock()
	all := map[Kind]int{}
	maps.Copy(all, l.count)
	return all
}

func (l *faultLog) addFinding(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.found.Note("%v", err)
}

// errNotRecovered means that the cluster did not recover from a fault. The audit reports it.
var errNotRecovered = errors.New("the cluster has not recovered")

// injectFaults follows the plan until ctx ends, and returns once every fault is undone. The next
// phase continues the same plan. The transfers end early if the cluster does not recover from a
// fault.
func (r *run) injectFaults(ctx context.Context) error {
	if len(r.cfg.Faults) == 0 {
		return nil
	}
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	queues := map[string]chan fault{}
	var work sync.WaitGroup
	for _, target := range targets {
		queue := make(chan fault, queued)
		queues[target] = queue
		work.Go(func() {
			if err := r.runQueue(ctx, queue); err != nil {
				fail(err)
			}
		})
	}
	began := time.Now().Add(-r.plan.reached())
	for f := r.plan.next(); async.Sleep(ctx, f.at-time.Since(began)); f = r.plan.next() {
		select {
		case queues[f.target()] <- f:
		case <-ctx.Done():
		}
	}
	work.Wait()
	if err := context.Cause(ctx); !errors.Is(err, context.Canceled) {
		return err
	}
	return nil
}

// runQueue runs the faults for one target sequentially.
func (r *run) runQueue(ctx context.Context, queue <-chan fault) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case f := <-queue:
			switch err := r.runFault(ctx, f); {
			case err == nil:
			case errors.Is(err, errNotRecovered):
				r.out.Say("WRONG: %v", err)
				r.faults.addFinding(err)
				r.stopTraffic()
			default:
				return fmt.Errorf("fault %d, %s: %w", f.number, f, err)
			}
		}
	}
}

// runFault injects a fault, waits for its duration and undoes it. It undoes the fault even if the
// test ends early.
func (r *run) runFault(ctx context.Context, f fault) error {
	undo, hit, err := r.inject(ctx, f)
	switch {
	case err != nil && localcluster.Ended(ctx):
		return nil // the phase is over
	case err != nil:
		return err
	}
	r.faults.add(f.kind)
	r.out.Say("fault %d: %s%s, for %s", f.number, f, hit, f.lasts.Round(time.Millisecond))
	async.Sleep(ctx, f.lasts)
	if err := undo(); err != nil {
		return err
	}
	r.out.Say("fault %d is over", f.number)
	if f.target() != clusterTarget || ctx.Err() != nil {
		return nil
	}
	if err := r.awaitRecovery(ctx); err != nil && !localcluster.Ended(ctx) {
		return fmt.Errorf("%w from fault %d, %s: %w", errNotRecovered, f.number, f, err)
	}
	return nil
}

// inject starts a fault. If the fault targets a role, hit names the node that had the role.
func (r *run) inject(ctx context.Context, f fault) (undo faults.Undo, hit string, err error) {
	server := r.servers[f.victim]
	switch f.kind {
	case KillDatabase:
		return func() error { return server.Restart(context.Background()) }, "", server.Kill() // Restart has its own timeout.
	case HangDatabase:
		return server.Resume, "", server.Suspend()
	case KillService:
		undo, err = faults.Kill(r.supervisor.Process(f.victim))
		return undo, "", err
	}
	waiting, cancel := context.WithTimeout(ctx, r.recoveryTimeout())
	defer cancel()
	leader, _, err := r.cluster.AwaitLeader(waiting, 0, nil)
	if err != nil {
		return nil, "", fmt.Errorf("%w before fault %d: %w", errNotRecovered, f.number, err)
	}
	followers := r.cluster.Others(leader)
	node := leader
	switch f.kind {
	case KillLeader:
		undo, err = faults.Kill(leader.Process)
	case KillFollower:
		node = followers[0]
		if f.second {
			node = followers[1]
		}
		undo, err = faults.Kill(node.Process)
	case PauseLeader:
		undo, err = faults.Pause(leader.Process)
	case Partition:
		undo = r.partition(f.way, leader, followers)
	case CutLink:
		undo = r.cut(f.way, leader.Name(), f.victim)
	default:
		err = fmt.Errorf("banktest: unknown action %q", f.kind)
	}
	if f.kind == CutLink && f.way == everyone {
		return undo, "", err
	}
	return undo, ": " + node.Name(), err
}

func (r *run) partition(w way, leader *localcluster.Node, followers []*localcluster.Node) faults.Undo {
	var others []string
	for _, n := range followers {
		others = append(others, n.Name())
	}
	switch w {
	case outOnly:
		return r.links.Mute(leader.Name(), others...)
	case inOnly:
		return r.links.Deafen(leader.Name(), others...)
	default:
		return r.links.Isolate(leader.Name(), others...)
	}
}

func (r *run) cut(w way, leader, victim string) faults.Undo {
	switch w {
	case outOnly:
		return r.links.Cut(leader, victim)
	case inOnly:
		return r.links.Cut(victim, leader)
	case everyone:
		return r.links.Isolate(victim)
	default:
		return r.links.CutPair(leader, victim)
	}
}
