package coordinator

import (
	"github.com/decree-tx/decree/coordinator/internal/commitcheck"
	"github.com/decree-tx/decree/coordinator/internal/fitness"
	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/coordinator/internal/maintenance"
	"github.com/decree-tx/decree/coordinator/internal/reads"
	"github.com/decree-tx/decree/coordinator/internal/reconcile"
	"github.com/decree-tx/decree/coordinator/internal/stuck"
	"github.com/decree-tx/decree/coordinator/internal/templates"
	"github.com/decree-tx/decree/coordinator/internal/xarecovery"
	"github.com/decree-tx/decree/fsm/support/async"
)

// This file lists the leader's jobs besides two-phase commit.

// jobs are the jobs of one term. They are set once by newJobs.
type jobs struct {
	templates   *templates.Job
	fitness     *fitness.Job
	commits     *commitcheck.Job
	reads       *reads.Job
	xa          *xarecovery.Job
	reconcile   *reconcile.Job
	stuck       *stuck.Job
	maintenance *maintenance.Job
	all         []leader.Job
}

// newJobs creates the jobs of a term. Each gets only those before it.
func newJobs(t *term) (j jobs) {
	env := t.Env
	j.templates = templates.New(env, t.pool)
	j.fitness = fitness.New(env, t.pool)
	j.commits = commitcheck.New(env, port{t}, t.pool, t.cfg.Databases)
	j.reads = reads.New(env, port{t}, t.pool, j.commits)
	j.xa = xarecovery.New(env, port{t}, j.commits)
	j.reconcile = reconcile.New(env, port{t}, reconcile.Config{
		Pool: t.pool, Commits: j.commits, XA: j.xa, State: t.cfg.Recovery, WarnOnly: t.cfg.WarnOfLostLog,
	})
	j.stuck = stuck.New(env, port{t}, t.pool, j.xa)
	j.maintenance = maintenance.New(env, port{t}, t.pool, j.fitness, j.commits, j.reconcile)
	j.all = []leader.Job{j.templates, j.fitness, j.commits, j.reads, j.xa, j.reconcile, j.stuck, j.maintenance}
	return j
}

// Each job has an API, whose methods find the job of the current term. Coordinator embeds them all.
type (
	templatesAPI   = templates.API
	commitcheckAPI = commitcheck.API
	readsAPI       = reads.API
	xarecoveryAPI  = xarecovery.API
	reconcileAPI   = reconcile.API
	stuckAPI       = stuck.API
	maintenanceAPI = maintenance.API
)

type apis struct {
	templatesAPI
	commitcheckAPI
	readsAPI
	xarecoveryAPI
	reconcileAPI
	stuckAPI
	maintenanceAPI
}

func (c *Coordinator) newAPIs() apis {
	current := func() (j jobs) {
		if t := c.current(); t != nil {
			j = t.jobs
		}
		return j
	}
	return apis{
		func() *templates.Job { return current().templates },
		func() *commitcheck.Job { return current().commits },
		func() *reads.Job { return current().reads },
		func() *xarecovery.Job { return current().xa },
		func() *reconcile.Job { return current().reconcile },
		func() *stuck.Job { return current().stuck },
		func() *maintenance.Job { return current().maintenance },
	}
}

// dropUnregistered regularly frees what the term and its jobs keep for deleted participants, once those are idle. It
// returns when the term ends.
func (t *term) dropUnregistered() {
	for pause := t.OrphanGrace; async.Sleep(t.Ctx, pause); pause = t.ScanInterval {
		t.mu.Lock()
		for _, name := range t.pool.Names() {
			q := t.queue(name)
			if _, ok := t.View.Participant(name); ok || q.unfinished.Len() > 0 || q.preparing() > 0 || q.deliveries.Stats().Calls > 0 {
				continue
			}
			q.stopDeliveryTimer()
			delete(t.queues, name)
			t.pool.Forget(name)
			for _, job := range t.all {
				job.Forget(name)
			}
		}
		t.mu.Unlock()
	}
}
