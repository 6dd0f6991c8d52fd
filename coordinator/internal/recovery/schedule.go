package recovery

import "time"

// Kind is a kind of background work.
type Kind uint8

const (
	// Open opens the drivers at the start of a term.
	Open Kind = iota
	// Orphans ends the orphaned branches at all participants.
	Orphans
	// Unreachable repeats that where it has failed, because nothing else frees those locks.
	Unreachable
	// Keys ends the orphans of retried keys at one participant, until the first Orphans has ended.
	Keys
	// Batches ends orphaned batches during the grace period. No retry can take them over, and they usually lock a hot
	// row. It is repeated because a prepare of the previous leader may still be on its way.
	Batches
	// Checks runs each required [Check] that has not passed, or that of one database for which a request is waiting.
	Checks
	// Strays looks for stray marker rows. It begins late enough not to slow down a failover.
	Strays
	// Markers runs a [Pass] if a restore requires one.
	Markers
	// Unlisted asks the participants without marker rows for their branches of recovered transactions.
	Unlisted
	// Review logs the result of the checks, and notices when a halt begins or ends.
	Review
)

// KeysPause limits how often a busy participant is asked for its prepared branches. It is short compared with an
// election, which a retry has already waited for.
const KeysPause = 50 * time.Millisecond

const (
	batchesPause = 250 * time.Millisecond
	checkPause   = 250 * time.Millisecond
	reviewPause  = time.Second
)

// Job is work that never runs twice at once. Different jobs do, so a slow participant delays only its own.
type Job struct {
	Kind        Kind
	Participant string // only for Keys and Checks
}

// Schedule says when each job of a term runs. It is not safe for concurrent use.
type Schedule struct {
	grace, interval time.Duration
	began           time.Time
	scanned         bool // the first Orphans has ended
	jobs            map[Job]*slot
}

type slot struct {
	wanted, running bool
	notBefore       time.Time
}

// NewSchedule returns the schedule of a term that begins now. The first Orphans waits for the grace period, so that
// retries by txid can take over their branches, and the others follow at the interval.
func NewSchedule(now time.Time, grace, interval time.Duration, halted bool) *Schedule {
	s := &Schedule{grace: grace, interval: interval, began: now, jobs: map[Job]*slot{}}
	s.want(Job{Kind: Review}, now)
	if !halted {
		for _, kind := range []Kind{Open, Batches, Checks, Markers, Unlisted} {
			s.want(Job{Kind: kind}, now)
		}
		s.want(Job{Kind: Strays}, now.Add(grace))
	}
	return s
}

func (s *Schedule) want(job Job, at time.Time) {
	if s.jobs[job] == nil {
		s.jobs[job] = new(slot)
	}
	s.jobs[job].wanted, s.jobs[job].notBefore = true, at
}

// WantsKeys reports whether orphans of retried keys are still ended early.
func (s *Schedule) WantsKeys() bool { return !s.scanned }

// Request asks for a run of a job that begins after this call and after the job's pause. It reports whether that
// changes the result of Due.
func (s *Schedule) Request(job Job) (changed bool) {
	if known := s.jobs[job]; known != nil {
		changed, known.wanted = !known.wanted, true
		return changed
	}
	s.want(job, time.Time{})
	return true
}

// Hurry ends the pause before a job's next run. It has no effect while the job runs.
func (s *Schedule) Hurry(job Job) {
	if known := s.jobs[job]; known != nil {
		known.notBefore = time.Time{}
	}
}

// Due returns the jobs to start, and how long it is until the next one. The caller reports each job's end to Done.
func (s *Schedule) Due(now time.Time) (start []Job, wait time.Duration) {
	wait = s.interval
	for job, slot := range s.jobs {
		switch left := slot.notBefore.Sub(now); {
		case slot.running:
		case job.Kind == Keys && s.scanned, job.Kind == Batches && now.Sub(s.began) >= s.grace:
			delete(s.jobs, job)
		case slot.wanted && left > 0:
			wait = min(wait, left)
		case slot.wanted:
			slot.wanted, slot.running = false, true
			start = append(start, job)
		}
	}
	return start, wait
}

// Done records the end of a job. more means that it has work left.
func (s *Schedule) Done(job Job, now time.Time, more bool) {
	pause := s.grace
	switch job.Kind {
	case Open:
		s.want(Job{Kind: Orphans}, now.Add(s.grace))
	case Orphans:
		if more && s.grace < s.interval {
			s.want(Job{Kind: Unreachable}, now.Add(s.grace))
		}
		s.scanned, pause, more = true, s.interval, true
	case Keys:
		pause = KeysPause
	case Batches:
		pause = batchesPause
	case Checks:
		if job.Participant != "" {
			pause = checkPause
		}
	case Markers, Unlisted, Review:
		pause = reviewPause
	}
	slot := s.jobs[job]
	slot.running, slot.wanted, slot.notBefore = false, slot.wanted || more, now.Add(pause)
}
