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
	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/fsm/async"
)

// queued is how many faults may wait at a target for the one before to be over: a
// few, so that a crowded one does not hold up the others, and the plan is not far
// behind.
const queued = 3

// faultLog is which faults happened. The zero log is ready; it is safe for concurrent use.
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

// counts is how many there were, by kind.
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

// errNotRecovered says that the cluster did not recover. It is for the audit to tell.
var errNotRecovered = errors.New("the cluster has not recovered")

// injectFaults carries the plan out until ctx ends, and returns when every fault is taken
// back; the next phase goes on in the plan. The traffic ends early when the cluster does
// not recover from one.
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

// runQueue has the faults of one target happen, one after the other.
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

// runFault has a fault happen, last, and be over. Whatever ends the test, a fault that
// happened is taken back.
func (r *run) runFault(ctx context.Context, f fault) error {
	undo, hit, err := r.inject(ctx, f)
	switch {
	case err != nil && testcluster.Ended(ctx):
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
	if err := r.awaitRecovery(ctx); err != nil && !testcluster.Ended(ctx) {
		return fmt.Errorf("%w from fault %d, %s: %w", errNotRecovered, f.number, f, err)
	}
	return nil
}

// inject carries a fault out. It tells which node is hit where the fault only says
// in which part.
func (r *run) inject(ctx context.Context, f fault) (undo faults.Undo, hit string, err error) {
	server := r.servers[f.victim]
	switch f.kind {
	case KillDatabase:
		return func() error { return server.Restart(context.Background()) }, "", server.Kill() // which bounds itself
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

func (r *run) partition(w way, leader *testcluster.Node, followers []*testcluster.Node) faults.Undo {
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
