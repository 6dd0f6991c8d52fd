package banktest

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"time"

	"github.com/decree-tx/decree/cmd/internal/harness/bank"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
)

const (
	// interfereEvery is bank.Traffic.InterfereEvery for tests with faults.
	interfereEvery = 8
	// With faults enabled, calls alternate between longTimeout and shortTimeout. The outcomes of
	// orders that time out are requested at the end. The timeouts are shorter than many faults,
	// because otherwise all workers would block on whatever is hanging.
	longTimeout  = 10 * time.Second
	shortTimeout = 1500 * time.Millisecond
	// maxComplaints bounds how many unexpected responses are printed immediately. The audit counts
	// them all.
	maxComplaints = 10
	// lateAnswer is how long a response from a killed leader may still take to arrive. Any later
	// response comes from a new leader.
	lateAnswer = 50 * time.Millisecond
)

// phase is one period of transfers, after which all work must finish.
type phase struct {
	began, ended time.Time // the traffic
	settling     settling
}

// failoversPerPhase is the length of a phase. The cluster must be able to settle at any point, so
// checking only at the end of a long test is not enough.
const failoversPerPhase = 25

// traffic moves money until the time is over or ctx ends, in phases.
func (r *run) traffic(ctx context.Context) error {
	open, stop := context.WithTimeout(ctx, r.cfg.For)
	defer stop()
	r.stopTraffic = stop
	r.out.Say("%d workers are moving money for %s; some transfers exceed the balance on purpose", r.cfg.Workers, r.cfg.For)
	for over := false; !over; {
		if err := r.phase(open, r.goal()); err != nil {
			return err
		}
		if ctx.Err() != nil {
			r.out.Say("stopped early")
		}
		r.out.Say("waiting until every decision is delivered")
		s := r.settle(context.WithoutCancel(ctx))
		r.phases[len(r.phases)-1].settling = s
		enough := r.cfg.Failovers > 0 && r.epochs.failovers() >= r.cfg.Failovers
		over = localcluster.Ended(open) || enough || s.open != ""
	}
	return nil
}

// resolve asks for the outcomes that clients did not wait for. The answers may be
// new to the log, which then has to reach every node before it is audited.
func (r *run) resolve(ctx context.Context) {
	r.bank.Resolve(ctx)
	if s := r.settle(ctx); s.open != "" {
		r.phases[len(r.phases)-1].settling = s
	}
}

// goal is how many failovers end a phase.
func (r *run) goal() int {
	goal := math.MaxInt
	if len(r.cfg.Faults) > 0 {
		goal = r.epochs.failovers() + failoversPerPhase
	}
	if r.cfg.Failovers > 0 {
		goal = min(goal, r.cfg.Failovers)
	}
	return goal
}

// phase runs transfers until the failover goal is reached or open ends. Meanwhile it reports
// progress, runs live audits and injects faults.
func (r *run) phase(open context.Context, goal int) error {
	phaseOpen, end := context.WithCancel(open)
	defer end()
	// Orders in flight at the end run to completion. open only stops new ones.
	running, stop := context.WithCancel(context.WithoutCancel(open))
	defer stop()
	tasks := []func(context.Context) error{r.auditLive, r.killLeaders, r.injectFaults}
	failures := make(chan error, len(tasks))
	var meanwhile sync.WaitGroup
	meanwhile.Go(func() { r.progress(running) })
	meanwhile.Go(func() { r.status.Watch(running) })
	meanwhile.Go(func() { r.watchEpochs(running, goal, end) })
	for _, task := range tasks {
		meanwhile.Go(func() {
			err := task(running)
			if err != nil {
				stop() // Further results would be meaningless.
			}
			failures <- err
		})
	}
	p := phase{began: time.Now()}
	traffic := bank.Traffic{Seed: r.cfg.Seed, AtLeast: r.cfg.minTransfers, Stop: phaseOpen.Done(), Workers: r.cfg.Workers, Pace: r.cfg.Pace}
	if len(r.cfg.Faults) > 0 {
		traffic.InterfereEvery, traffic.ShortTimeout = interfereEvery, shortTimeout
	}
	err := r.bank.Run(running, traffic, r.answered)
	p.ended = time.Now()
	r.phases = append(r.phases, p)
	stop()
	meanwhile.Wait()
	close(failures)
	for failure := range failures {
		err = errors.Join(failure, err)
	}
	return err
}

// answered counts and checks a response.
func (r *run) answered(e bank.Entry) {
	r.answers.add(e)
	if e.Err != nil && len(r.cfg.Faults) > 0 {
		return // Its outcome is requested at the end.
	}
	if complaint := e.Check(); complaint != "" && r.answers.addWrong() <= maxComplaints {
		r.out.Say("WRONG: %s", complaint)
	}
}

// killLeaders kills the leader again and again, and brings it back once another
// has answered clients.
func (r *run) killLeaders(ctx context.Context) error {
	if r.cfg.KillLeaderEvery == 0 {
		return nil
	}
	tick := time.NewTicker(r.cfg.KillLeaderEvery)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
		if err := r.killLeader(ctx); err != nil {
			if localcluster.Ended(ctx) {
				return nil // The phase is over. settle restarts any node that is down.
			}
			return fmt.Errorf("kill a leader: %w", err)
		}
	}
}

func (r *run) killLeader(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, r.stepTimeout())
	defer cancel()
	leader, _, err := r.cluster.AwaitLeader(ctx, 0, nil)
	if err != nil {
		return err
	}
	if err := leader.Kill(); err != nil {
		return err
	}
	death := time.Now()
	first, err := r.bank.AwaitAnswer(ctx, death.Add(lateAnswer))
	if restarted := leader.Start(); restarted != nil || err != nil {
		return errors.Join(restarted, err)
	}
	r.failovers = append(r.failovers, first.Sub(death))
	r.out.Say("killed the leader, %s; the next response came %s later; restarted %[1]s", leader.Name(), first.Sub(death).Round(time.Millisecond))
	return nil
}

// settling is the result of waiting for a phase's work to finish.
type settling struct {
	took time.Duration
	open string // what was unfinished at the timeout, if anything
}

// findings reports the work that did not finish.
func (s settling) findings() (f bank.Findings) {
	if s.open != "" {
		f.Note("%s after the load stopped, %s", s.took.Round(time.Millisecond), s.open)
	}
	return f
}

// settle waits until all nodes are running, all transactions are finished and no branch is
// prepared. All faults must have been undone. A timeout is a finding, even if the work finishes
// before the audit.
func (r *run) settle(ctx context.Context) settling {
	start := time.Now()
	ctx, cancel := context.WithTimeout(ctx, r.recoveryTimeout())
	defer cancel()
	lastProgress := start
	open := r.bank.AwaitSettled(ctx, func(open string) {
		for _, n := range r.cluster.Nodes {
			n.StartEnded()
		}
		if time.Since(lastProgress) > progressEvery {
			lastProgress = time.Now()
			r.out.Say("waiting: %s", open)
		}
	})
	return settling{time.Since(start), open}
}

// awaitRecovery waits until all nodes follow the same leader. Like a production supervisor, it
// restarts a node that has exited, for example because its disk seemed to hang.
func (r *run) awaitRecovery(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, r.recoveryTimeout())
	defer cancel()
	return localcluster.Await(ctx, "all nodes to follow the same leader", func(ctx context.Context) (bool, error) {
		leader := ""
		for _, n := range r.cluster.Nodes {
			if !n.Alive() {
				r.out.Say("%s exited unexpectedly; restarting it", n.Name())
				if err := n.Start(); err != nil {
					return false, err
				}
			}
			status, err := r.cluster.Status(ctx, n)
			if err != nil || status.GetLeader() == "" || leader != "" && status.GetLeader() != leader {
				return false, nil
			}
			leader = status.GetLeader()
		}
		return true, nil
	})
}
