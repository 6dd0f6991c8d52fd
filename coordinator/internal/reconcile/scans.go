package reconcile

import (
	"time"

	"github.com/decree-tx/decree/coordinator/internal/recovery"
	"github.com/decree-tx/decree/fsm/support/async"
)

// Run returns when the term ends.
func (j *Job) Run() {
	for j.Ctx.Err() == nil {
		j.mu.Lock()
		jobs, wait := j.schedule.Due(time.Now())
		j.mu.Unlock()
		for _, job := range jobs {
			j.Go(func() {
				more := j.perform(job)
				j.mu.Lock()
				defer j.mu.Unlock()
				j.schedule.Done(job, time.Now(), more)
				async.Signal(j.wake)
			})
		}
		async.SleepOrWake(j.Ctx, wait, j.wake)
	}
}

// request asks for another run of a job. mu is held.
func (j *Job) request(job recovery.Job) {
	if j.schedule.Request(job) {
		async.Signal(j.wake)
	}
}

// hurry ends a job's pause. mu is held.
func (j *Job) hurry(job recovery.Job) {
	j.schedule.Hurry(job)
	async.Signal(j.wake)
}

// perform runs a job, and reports whether it has work left.
func (j *Job) perform(job recovery.Job) (more bool) {
	switch job.Kind {
	case recovery.Open:
		j.openDrivers()
	case recovery.Orphans:
		return j.scanAll()
	case recovery.Unreachable:
		return j.scanUnreachable()
	case recovery.Keys:
		return j.scanKeyed(j.participant(job.Participant))
	case recovery.Batches:
		return j.ScanBatches()
	case recovery.Checks:
		return j.runRequired(job.Participant)
	case recovery.Strays:
		return j.findStrays()
	case recovery.Markers:
		return j.scanMarkers()
	case recovery.Unlisted:
		return j.scanServices()
	case recovery.Review:
		return j.review()
	}
	return false
}
