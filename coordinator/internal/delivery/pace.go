package delivery

import (
	"time"

	"github.com/decree-tx/decree/coordinator/internal/prepare/admission"
)

const (
	// firstLimit is the limit for deliveries that did not pass this leader's admission, until their participant
	// has shown what it can do. restartLimit is the limit after a run of failures.
	firstLimit   = 32
	restartLimit = 2
	// ceilingFor is how long the calls stay below a number at which the participant has rejected them.
	ceilingFor = 10 * time.Second
)

// pace adapts the number of calls in flight to the participant, so that a backlog does not flood it. Set-aside
// deliveries have their own slots, and say nothing about its capacity.
type pace struct {
	limit         admission.Limit
	firstAttempts int // in flight
	sent          uint64

	// Some participants reject the calls above their capacity instead of queueing them. So after a run of
	// failures, the calls that are still in flight become a ceiling. It is lifted if the next success is that of a
	// later call, because the cause was then an outage.
	failures     int    // in a row
	lastFailed   uint64 // the latest call that has failed
	ceiling      int
	ceilingUntil time.Time
}

type pacedCall struct {
	admission.Call
	number uint64
	first  bool
}

func (p *pace) added(d Delivery) {
	if d.Deferred || d.Inherited {
		p.limit.Start = firstLimit
	}
}

func (p *pace) setMax(slots int, now time.Time) {
	if p.limit.Max = slots; now.Before(p.ceilingUntil) {
		p.limit.Max = min(slots, p.ceiling)
	}
}

// allows reports whether another call may be sent. Retries that hang do not delay a first attempt.
func (p *pace) allows(first bool) bool {
	if first {
		return p.firstAttempts < p.limit.Current()
	}
	return p.limit.InFlight() < p.limit.Current()
}

func (p *pace) begin(first bool, now time.Time) pacedCall {
	if p.sent++; first {
		p.firstAttempts++
	}
	return pacedCall{p.limit.Begin(now), p.sent, first}
}

func (p *pace) end(c pacedCall, outcome Outcome, timeout time.Duration, now time.Time) {
	if c.first {
		p.firstAttempts--
	}
	p.limit.End(c.Call, outcome == Acknowledged, timeout, now)
	switch outcome {
	case Acknowledged:
		if p.failures >= DownAfter && c.number > p.lastFailed {
			p.ceilingUntil = time.Time{}
		}
		p.failures = 0
	case Failed, Throttled:
		p.lastFailed = max(p.lastFailed, c.number)
		if p.failures++; p.failures >= DownAfter {
			p.ceiling, p.ceilingUntil = max(p.limit.InFlight(), 1), now.Add(ceilingFor)
			p.limit.Restart(restartLimit, now)
		}
	}
}
