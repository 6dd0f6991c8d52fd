package delivery

import (
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

// This file decides when a failed delivery is retried. The policy is explained in DESIGN.md
// under "When a delivery fails".

const (
	// DownAfter is how many deliveries must fail in a row before a participant counts as down. It then
	// receives one retry at a time, with a backoff, until one succeeds.
	DownAfter = 8
	// AsideAfter is how often a delivery must fail before it can be set aside. The first retries are
	// quick, because most errors pass within a second.
	AsideAfter = 5
	// MaxThrottle bounds the pause that a participant can ask for, so that one wrong Retry-After header
	// does not stop its deliveries for days.
	MaxThrottle = 15 * time.Minute
	// asidePauseCap bounds the pause of a set-aside delivery, in multiples of Backoff.Cap. That is five
	// minutes by default.
	asidePauseCap = 30
)

// Backoff computes the pauses between attempts.
type Backoff struct {
	Base, Cap time.Duration
	Random    func(n time.Duration) time.Duration // returns a uniform value in [0, n)
}

// Pause returns a random pause of up to Base * 2^attempt, and at most Cap. This "full jitter" spreads
// the retries of many callers better than jitter around the end of the interval (M. Brooker,
// "Exponential Backoff And Jitter", AWS Architecture Blog, 2015).
func (b Backoff) Pause(attempt int) time.Duration {
	const maxDoublings = 20 // past any sensible cap, and far from overflow
	return b.Random(min(b.Base<<min(max(attempt, 0), maxDoublings), b.Cap)) + 1
}

// asidePause returns the pause of a delivery that has been set aside for some time. It grows with that
// time, so a temporary fault delays the delivery by at most half as long as the fault lasted.
func (b Backoff) asidePause(asideFor time.Duration) time.Duration {
	pause := min(max(asideFor/2, b.Cap/5), asidePauseCap*b.Cap)
	return pause - b.Random(pause/2+1)
}

// Outcome is how a call ended.
type Outcome uint8

// The outcomes.
const (
	Failed        Outcome = iota // the cause may be the delivery or the participant
	Acknowledged                 // the branch has ended, possibly with damage
	Undeliverable                // the participant is up, but has rejected this delivery
	Throttled                    // the participant has asked for a pause of Result.Wait
	NotSent                      // the call was never made
	Postponed                    // the driver cannot make this delivery until Result.Wait has passed
)

// Result is the result of a call.
type Result struct {
	Outcome   Outcome
	Error     string
	InDoubt   bool // the attempt has failed, but may have taken effect
	Wait      time.Duration
	Followers int // how many of the call's followers, from the first, were acknowledged too
}

// Blame says what the scheduler has concluded from a failed call.
type Blame uint8

// The conclusions.
const (
	NoBlame          Blame = iota
	BlameParticipant       // Stats.Failures has increased
	BlameDelivery          // the delivery has just been set aside
)

// retryState is what the scheduler knows about a delivery that has failed.
type retryState struct {
	failures  int       // not counting throttled attempts
	throttles int       // the throttled attempts
	successes uint64    // health.successes at the first failure or, if there is none, the first throttled attempt
	asideAt   time.Time // when it was set aside; zero if it is not
}

func (e *entry) isAside() bool { return e.retry != nil && !e.retry.asideAt.IsZero() }

// health is what the calls so far have shown about the participant.
type health struct {
	successes    uint64
	failures     int // in a row, not counting those that were attributed to a delivery
	failingSince time.Time
	lastError    string
	asideError   string

	votedSinceFailure bool
	votedYes          map[txn.TxID]bool // the transactions that it has prepared since failingSince

	pausedUntil    time.Time // no retry is sent before, because it is down
	throttledUntil time.Time // nothing is sent before, because it has asked for a pause

	expeditedAt, asideExpeditedAt time.Time // when a success last made each queue due
}

func (h *health) down() bool { return h.failures >= DownAfter }

func (h *health) unresponsive(now time.Time) bool {
	return h.down() && !h.votedSinceFailure || now.Before(h.throttledUntil)
}

// voted takes a vote as a sign that the participant is up again, and ends its pause.
func (h *health) voted(id txn.TxID, vote txn.Vote) {
	if vote != txn.VoteNone && !h.votedSinceFailure {
		h.votedSinceFailure, h.pausedUntil = true, time.Time{}
	}
	if h.failures > 0 && vote == txn.VoteCommit {
		h.votedYes[id] = true
	} else {
		delete(h.votedYes, id)
	}
}

// worthTrying reports whether a first attempt should be made although the participant counts as down.
// The failures may all be bad deliveries, and only a good one can show that. A deferred branch always
// qualifies, because its participant never votes.
func (h *health) worthTrying(e *entry) bool { return e.Deferred || h.votedYes[e.ID] }

func (h *health) reset() { h.failures, h.pausedUntil, h.votedYes = 0, time.Time{}, nil }

// Finish reports the result of a call. A delivery that was not acknowledged waits for another attempt.
func (s *Scheduler) Finish(c Call, r Result, now time.Time) (blame Blame) {
	if s.calls--; c.aside {
		s.asideCalls--
	} else {
		s.pace.end(c.paced, r.Outcome, s.Timeout, now)
	}
	e := c.entry
	if r.Outcome == Acknowledged {
		s.succeeded(c, r.Followers, now)
	}
	if e.state == ended {
		return NoBlame
	}
	if r.InDoubt {
		e.inDoubt++
	}
	if r.Outcome != NotSent && !e.suspended {
		blame = s.failed(e, r, now)
	}
	s.place(e)
	s.stalled = append(s.stalled, e.ID)
	return blame
}

func (s *Scheduler) succeeded(c Call, followers int, now time.Time) {
	s.health.successes++
	s.markUp(now)
	s.end(c.entry)
	for _, f := range c.Followers[:followers] {
		s.end(f.entry)
	}
	s.advanceLanes(c.entry)
	// The cause may have been fixed for all set-aside deliveries, so they are tried too, but not too often.
	if c.aside && now.Sub(s.health.asideExpeditedAt) >= asidePauseCap*s.Backoff.Cap {
		s.health.asideExpeditedAt = now
		s.aside.expedite(now)
	}
}

// markUp records that the participant is up. If it was down, all retries become due. That happens at most
// once in Backoff.Cap, or a participant that flaps would be retried without a pause.
func (s *Scheduler) markUp(now time.Time) {
	h := &s.health
	if h.down() && now.Sub(h.expeditedAt) >= s.Backoff.Cap {
		h.expeditedAt = now
		s.regular.expedite(now)
	}
	h.reset()
}

// failed sets the time of an entry's next attempt. There is no limit to the number of attempts (R10).
func (s *Scheduler) failed(e *entry, r Result, now time.Time) (blame Blame) {
	h := &s.health
	if e.retry == nil {
		e.retry = &retryState{}
		s.stallLanes(e)
	}
	e.failed, e.lastError = true, r.Error
	wasUnresponsive := h.unresponsive(now)
	switch r.Outcome {
	case Postponed:
		e.due = now.Add(r.Wait)
		return NoBlame
	case Throttled:
		blame = s.throttle(e, r, now)
	default:
		blame = s.attribute(e, r, now)
	}
	if e.isAside() {
		pause := max(s.Backoff.asidePause(now.Sub(e.retry.asideAt)), min(r.Wait, MaxThrottle))
		e.due, h.asideError = now.Add(pause), r.Error
	} else {
		e.due = now.Add(s.Backoff.Pause(e.attempts))
	}
	if h.unresponsive(now) && !wasUnresponsive {
		for _, other := range s.entries {
			if other.state != inFlight || len(other.Keys) > 0 {
				s.stalled = append(s.stalled, other.ID)
			}
		}
	}
	return blame
}

// throttle pauses the participant, unless the limit seems to be on this delivery alone, as with a limit for each
// recipient. The evidence is that it has been throttled AsideAfter times while others have succeeded.
func (s *Scheduler) throttle(e *entry, r Result, now time.Time) Blame {
	h, retry := &s.health, e.retry
	if retry.throttles++; retry.throttles == 1 && retry.failures == 0 {
		retry.successes = h.successes
	}
	switch until := now.Add(min(r.Wait, MaxThrottle)); {
	case e.isAside():
	case retry.throttles >= AsideAfter && h.successes > retry.successes:
		retry.asideAt = now
		return BlameDelivery
	case until.After(h.throttledUntil):
		h.throttledUntil = until
	}
	return NoBlame
}

// attribute counts a failure against the delivery if there is evidence that the participant is up, and
// against the participant otherwise.
func (s *Scheduler) attribute(e *entry, r Result, now time.Time) Blame {
	h, retry := &s.health, e.retry
	if retry.failures++; retry.failures == 1 {
		retry.successes = h.successes
	}
	if r.Outcome == Undeliverable {
		s.markUp(now)
	}
	switch {
	case e.isAside():
		return NoBlame
	case r.Outcome == Undeliverable || h.successes > retry.successes:
		if retry.failures < AsideAfter {
			return NoBlame
		}
		retry.asideAt = now
		return BlameDelivery
	}
	if h.failures++; h.failures == 1 {
		h.failingSince, h.votedYes = now, map[txn.TxID]bool{}
	}
	h.lastError, h.votedSinceFailure = r.Error, false
	if h.down() {
		h.pausedUntil = now.Add(s.Backoff.Pause(h.failures - DownAfter))
	}
	return BlameParticipant
}

// RetryNow makes a transaction's failing delivery due, and ends every pause of the participant.
func (s *Scheduler) RetryNow(id txn.TxID, now time.Time) {
	s.health.pausedUntil, s.health.throttledUntil = time.Time{}, time.Time{}
	if e := s.entries[id]; e != nil {
		if e.retried = true; e.retry != nil && e.state == queued {
			s.queueOf(e).setDue(e, now)
		}
	}
}

// RetryAll makes all queued deliveries due, and no longer counts the participant as down. A pause that
// the participant has asked for still applies.
func (s *Scheduler) RetryAll(now time.Time) {
	s.recheckBlocked() // The participant may have been replaced with one that can be called.
	s.health.reset()
	s.regular.expedite(now)
	s.aside.expedite(now)
}
