package access

import (
	"cmp"
	"fmt"
	"math"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/decree-tx/decree/transport/certs"
)

// inFlightDelay is the retry delay for a caller with too many concurrent calls. One of them has
// normally finished by then.
const inFlightDelay = 100 * time.Millisecond

// Limiter enforces each identity's limits on this node.
type Limiter struct {
	file     *File  // set once; may be nil
	defaults Limits // set once; for identities without their own limits

	mu     sync.RWMutex
	meters map[certs.Identity]*meter // guarded by mu; one for each limited identity that has called
}

// NewLimiter returns a Limiter that applies defaults to identities without limits in file.
func NewLimiter(file *File, defaults Limits) *Limiter {
	return &Limiter{file: file, defaults: defaults, meters: make(map[certs.Identity]*meter)}
}

// Pass represents an admitted call. Call Leave when the call ends. A call that is not counted has
// the zero Pass.
type Pass struct{ m *meter }

// LimitError reports that a call exceeds a limit.
type LimitError struct {
	What       string
	RetryAfter time.Duration
}

func (e *LimitError) Error() string { return fmt.Sprintf("%s: try again in %s", e.What, e.RetryAfter) }

// Enter admits a call, or refuses it with a [LimitError].
func (l *Limiter) Enter(who certs.Identity) (Pass, error) {
	limits, own := l.file.Limits(who)
	if !own {
		limits = l.defaults
	}
	if limits == (Limits{}) {
		return Pass{}, nil
	}
	m := l.meter(who)
	if err := m.enter(who, limits); err != nil {
		return Pass{}, err
	}
	return Pass{m}, nil
}

// Leave ends the call.
func (p *Pass) Leave() {
	if p.m != nil {
		p.m.mu.Lock()
		p.m.inFlight--
		p.m.mu.Unlock()
		p.m = nil
	}
}

func (l *Limiter) meter(who certs.Identity) *meter {
	l.mu.RLock()
	m := l.meters[who]
	l.mu.RUnlock()
	if m != nil {
		return m
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if m = l.meters[who]; m == nil {
		m = &meter{}
		l.meters[who] = m
	}
	return m
}

// meter counts one identity's calls, with a token bucket that fills at the identity's rate.
type meter struct {
	mu       sync.Mutex
	inFlight int           // guarded by mu
	bucket   *rate.Limiter // guarded by mu; nil until a rate applies
}

func (m *meter) enter(who certs.Identity, l Limits) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if l.InFlight > 0 && m.inFlight >= l.InFlight {
		return &LimitError{fmt.Sprintf("%s reached its limit of %d concurrent calls on this node", who, m.inFlight), inFlightDelay}
	}
	if l.Rate > 0 {
		burst := cmp.Or(l.Burst, int(min(math.Ceil(l.Rate), math.MaxInt32)))
		if m.bucket == nil || m.bucket.Limit() != rate.Limit(l.Rate) || m.bucket.Burst() != burst { // A reload can change the limits.
			m.bucket = rate.NewLimiter(rate.Limit(l.Rate), burst)
		}
		if now := time.Now(); !m.bucket.AllowN(now, 1) {
			wait := time.Duration((1 - m.bucket.TokensAt(now)) / l.Rate * float64(time.Second))
			return &LimitError{fmt.Sprintf("%s exceeded its rate limit of %g calls per second on this node", who, l.Rate), max(wait, time.Millisecond)}
		}
	}
	m.inFlight++
	return nil
}
