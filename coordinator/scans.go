package coordinator

import (
	"time"

	"github.com/decree-tx/decree/coordinator/internal/recovery"
	"github.com/decree-tx/decree/fsm/support/async"
)

// scanRunner runs a term's scans of the participants when their schedule says so.
type scanRunner struct {
	t        *term              // set once by newScanRunner
	wake     chan struct{}      // set once by newScanRunner
	schedule *recovery.Schedule // guarded by term.mu
}

func newScanRunner(t *term) *scanRunner {
	return &scanRunner{t: t, wake: make(chan struct{}, 1), schedule: recovery.NewSchedule(time.Now(), t.OrphanGrace, t.ScanInterval, t.Halted)}
}

// run returns when the term ends.
func (s *scanRunner) run() {
	for t := s.t; t.Ctx.Err() == nil; {
		t.mu.Lock()
		jobs, wait := s.schedule.Due(time.Now())
		t.mu.Unlock()
		for _, job := range jobs {
			t.Go(func() {
				more := s.perform(job)
				t.mu.Lock()
				defer t.mu.Unlock()
				s.schedule.Done(job, time.Now(), more)
				async.Signal(s.wake)
			})
		}
		async.SleepOrWake(t.Ctx, wait, s.wake)
	}
}

// request asks for another run of a job. mu is held.
func (s *scanRunner) request(job recovery.Job) {
	if s.schedule.Request(job) {
		async.Signal(s.wake)
	}
}

// hurry ends a job's pause. mu is held.
func (s *scanRunner) hurry(job recovery.Job) {
	s.schedule.Hurry(job)
	async.Signal(s.wake)
}

// perform runs a job, and reports whether it has work left.
func (s *scanRunner) perform(job recovery.Job) (more bool) {
	switch t := s.t; job.Kind {
	case recovery.Open:
		t.orphans.openDrivers()
	case recovery.Orphans:
		return t.orphans.scanAll()
	case recovery.Unreachable:
		return t.orphans.scanUnreachable()
	case recovery.Keys:
		return t.orphans.scanKeyed(t.queueFor(job.Participant))
	case recovery.Batches:
		return t.orphans.scanBatches()
	case recovery.Checks:
		return t.logChecks.runRequired(job.Participant)
	case recovery.Strays:
		return t.logChecks.findStrays()
	case recovery.Markers:
		return t.markers.run()
	case recovery.Unlisted:
		return t.services.run()
	case recovery.Review:
		return t.logChecks.review()
	}
	return false
}
