package admission

import "time"

const (
	// A call is slow if it takes this part of its timeout, twice the participant's base latency, and minSlow.
	// Shorter queues endanger no deadline, so they are left alone.
	slowPart = 10
	minSlow  = 250 * time.Millisecond
	// slowRun is how many calls in a row must be slow to show a queue. One quick call proves that there is none,
	// which is how CoDel distinguishes a standing queue from varying latency.
	slowRun = 8
	// forgetAfter is how long a lowered limit lasts once the load no longer reaches it.
	forgetAfter = 30 * time.Second
)

// Limit adapts the number of concurrent calls to what a participant completes.
//
// If calls take the time t while n are in flight, the participant completes n/t a second (Little's law). After a
// run of slow calls, the limit is cut to the number at which that rate gives half the latency that counts as
// slow. Each cut is also an experiment: if the latency does not fall, the participant is slow for another reason
// than a queue, so the cut is undone and that latency becomes its base. After each round of calls that are not
// slow, the limit grows by as much as their latency allows.
//
// Set the exported fields before the first call. They may change between calls.
type Limit struct {
	Max   int // the upper bound
	Start int // the limit while nothing is known; 0 means Max

	limit      float64 // 0 means Start
	inFlight   int
	reachedAt  time.Time
	generation int // counts the cuts; a call from before the last one says nothing about the current limit

	base     time.Duration // the latency without a queue; 0 until a call has been answered
	baseLoad float64       // the calls in flight when base was measured

	quick Call // the latest call that was answered and not slow; those that it has overtaken were in no queue

	slow  samples // the current run of slow calls
	round samples // the answered calls since the limit was last reviewed

	cutFrom time.Duration // the latency before a cut, during the first round after it; otherwise 0
	queues  bool          // the last cut has lowered the latency
	undo    float64       // the limit to return to if the cut does not help; 0 once a call has timed out
	proven  float64       // the limit that the last round justified, to return to after an outage
}

// Call is a call in flight.
type Call struct {
	generation int
	load       int // the calls in flight when it began, including itself
	began      time.Time
}

type samples struct {
	count, answered int
	load, peak      int // the sum and the maximum of Call.load
	quickLoad       int // the highest load at which a call was far from slow
	took            time.Duration
}

func (s *samples) add(c Call, took time.Duration, answered bool) {
	if s.count++; answered {
		s.answered++
	}
	s.load, s.peak, s.took = s.load+c.load, max(s.peak, c.load), s.took+took
}

func (s *samples) means() (load float64, took time.Duration) {
	return float64(s.load) / float64(s.count), s.took / time.Duration(s.count)
}

// Current returns the number of calls that may be in flight, which is at least 1.
func (l *Limit) Current() int {
	if l.limit == 0 {
		return l.initial()
	}
	return min(int(l.limit+0.5), l.Max)
}

func (l *Limit) initial() int {
	if l.Start == 0 {
		return l.Max
	}
	return min(l.Start, l.Max)
}

// InFlight returns the number of calls that have begun and not ended.
func (l *Limit) InFlight() int { return l.inFlight }

// Begin counts a call, even above the limit. The call must be passed to End exactly once.
func (l *Limit) Begin(now time.Time) Call {
	if l.inFlight < l.Current() && l.Current() < l.initial() && now.Sub(l.reachedAt) >= forgetAfter+2*l.base {
		l.limit, l.cutFrom, l.queues = 0, 0, false
	}
	if l.inFlight++; l.inFlight >= l.Current() {
		l.reachedAt = now
	}
	return Call{generation: l.generation, load: l.inFlight, began: now}
}

// End reports that a call with the given timeout was answered, or has failed or been abandoned.
func (l *Limit) End(c Call, answered bool, timeout time.Duration, now time.Time) {
	if l.inFlight >= l.Current() {
		l.reachedAt = now
	}
	l.inFlight--
	took := max(now.Sub(c.began), time.Microsecond)
	answered = answered && took <= timeout // a driver may keep waiting after its transaction has timed out
	if answered && l.base == 0 {
		l.base, l.baseLoad = took, float64(c.load)
	}
	threshold := l.slowAfter(timeout)
	slow := took > threshold
	if slow && !answered {
		l.undo = 0 // the participant may still be working on this call, which would spoil the experiment
	}
	if answered && !slow && c.began.After(l.quick.began) {
		l.quick = c
	}
	if c.generation != l.generation || !slow && !answered {
		return
	}
	if overtaken := l.quick.began.After(c.began); slow && !overtaken {
		if l.slow.add(c, took, answered); l.workChanged() {
			l.baseLoad, l.base = l.slow.means()
			l.slow, l.round = samples{}, samples{}
			return
		}
	} else {
		l.slow = samples{}
	}
	if answered {
		if took <= threshold/2 {
			l.round.quickLoad = max(l.round.quickLoad, c.load)
		}
		if l.round.add(c, took, true); l.roundIsOver() {
			l.review(threshold, now)
		}
	}
	if l.queued() {
		l.cut(l.slow, threshold, now)
	}
}

// roundIsOver reports whether as many calls were answered as were in flight. At the start of a run of slow calls,
// the round continues until workChanged has had a chance to recognize the run.
func (l *Limit) roundIsOver() bool {
	return l.round.count >= min(l.round.peak, l.Current()) && (l.limit != 0 || l.slow.count == 0 || l.slow.count >= slowRun/2)
}

// slowAfter returns the latency above which a call is slow. It leaves time before the timeout, even if the base
// latency is close to that.
func (l *Limit) slowAfter(timeout time.Duration) time.Duration {
	return max(minSlow, timeout/slowPart, l.base, min(2*l.base, (l.base+timeout)/2))
}

// workChanged reports whether the slow calls are far slower than a queue could make them, which raises the latency
// only in proportion to the load.
func (l *Limit) workChanged() bool {
	load, took := l.slow.means()
	unlimited := l.limit == 0 && l.slow.peak < l.Current()*3/4
	return unlimited && l.slow.answered >= slowRun/2 && l.slow.answered == l.slow.count && ratio(took, l.base) > 3*max(load/l.baseLoad, 1)
}

// queued reports whether the run of slow calls shows a queue at the participant.
func (l *Limit) queued() bool {
	if l.slow.count < min(slowRun, l.Current()) {
		return false
	}
	load, _ := l.slow.means()
	if float64(l.slow.count) < min(load, float64(l.Current()))/4 {
		return false
	}
	if l.slow.answered <= l.slow.count/2 {
		return true
	}
	// The last calls of any burst are its slowest, so they count only while the load continues.
	return l.cutFrom == 0 && l.inFlight+1 >= l.slow.peak*3/4 && load > 1
}

func (l *Limit) cut(run samples, threshold time.Duration, now time.Time) {
	before := float64(l.Current())
	load, took := run.means()
	if run.answered == 0 {
		took *= 2 // they would have taken longer than they were given
	}
	l.set(min(before, load*ratio(max(threshold/2, l.base), took)), now)
	if l.cutFrom = took; run.answered == run.count {
		l.undo = min(before, float64(l.inFlight+1))
	}
	if run.answered > 0 {
		l.proven = l.limit
	}
}

// Restart sets the limit to n after an outage. If the participant is then as quick as before, the limit returns to
// what it had proven.
func (l *Limit) Restart(n int, now time.Time) { l.set(float64(n), now) }

func (l *Limit) set(limit float64, now time.Time) {
	l.generation++
	l.limit, l.reachedAt = max(limit, 1), now
	l.slow, l.round, l.cutFrom, l.undo = samples{}, samples{}, 0, 0
}

// review ends a round. It updates the base latency, and raises the limit unless the round was slow.
func (l *Limit) review(threshold time.Duration, now time.Time) {
	load, took := l.round.means()
	limit, peak := float64(l.Current()), float64(l.round.peak)
	if took <= l.base+l.base/2 {
		limit = max(limit, l.proven)
	}
	if l.cutFrom > 0 {
		l.queues = took <= (max(threshold/2, l.base)+l.cutFrom)/2
	}
	switch {
	case l.cutFrom > 0 && !l.queues:
		l.base, l.baseLoad, l.slow = took, load, samples{}
		limit = max(limit, l.undo)
	case took < l.base:
		l.base, l.baseLoad = min((l.base+took)/2, 2*took), load
	case took <= l.base+l.base/16:
		l.baseLoad = load
	case l.queues && took > threshold && load > 1.25*l.baseLoad:
		// Some queues, such as PostgreSQL's for a row, let lucky calls through, so that slow ones form no run.
		l.cut(l.round, threshold, now)
		return
	case load <= 1.25*l.baseLoad, took > threshold && float64(l.round.quickLoad) >= load:
		// It is slower at the same load, or only for some calls, so the cause is not a queue.
		l.base = (l.base + took) / 2
	}
	if took <= threshold {
		justified := max(load*ratio(threshold, took), peak+1)
		if took <= l.base+l.base/8 {
			justified = max(justified, peak*min(ratio(threshold, took), 2))
		}
		limit, l.proven = max(limit, justified), justified
	}
	if followsMax := l.limit == 0 && l.Start == 0; !followsMax && limit > float64(l.Current()) {
		l.limit = max(l.limit, limit) // it may be above a Max that was lowered for a while
	}
	l.round, l.cutFrom = samples{}, 0
}

func ratio(a, b time.Duration) float64 { return float64(a) / float64(b) }
