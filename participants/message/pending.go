package message

import (
	"maps"
	"sync"
	"time"

	"github.com/decree-tx/decree/fsm/support/async"
)

// keepAcknowledged is how long an acknowledgement is kept if no retry collects it, which happens
// when an operator resolves the branch or the leader changes. It is much longer than the pause
// between retries.
const keepAcknowledged = 10 * time.Minute

// flight is one attempt to publish a message. It can outlast the call that started it.
type flight struct {
	done chan struct{}
	err  error     // set before done is closed
	used time.Time // guarded by pending.mu
}

func (f *flight) ended() bool { return async.IsClosed(f.done) }

// flightKey includes the destination, so that a redirected message does not wait for its old one.
type flightKey struct{ id, destination string }

func (m *outgoing) flightKey() flightKey { return flightKey{m.id, m.Destination} }

// pending holds the messages that are being published, and those that were acknowledged while their
// branch is not. A retry finds them here and does not send a copy. The zero value is ready to use.
type pending struct {
	mu sync.Mutex
	// Guarded by mu.
	flights map[flightKey]*flight
	swept   time.Time
}

// find returns the message's flight, or nil if it has none or the last one failed.
func (p *pending) find(m *outgoing) *flight {
	p.mu.Lock()
	defer p.mu.Unlock()
	f := p.flights[m.flightKey()]
	if f != nil {
		f.used = time.Now()
	}
	return f
}

// acknowledged reports whether the broker is known to have the message.
func (p *pending) acknowledged(m *outgoing) bool {
	f := p.find(m)
	return f != nil && f.ended() && f.err == nil
}

// add returns a new flight for the message, and the function that ends it.
func (p *pending) add(m *outgoing) (*flight, func(error)) {
	key, now := m.flightKey(), time.Now()
	f := &flight{done: make(chan struct{}), used: now}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.flights == nil {
		p.flights = map[flightKey]*flight{}
	}
	if now.Sub(p.swept) > keepAcknowledged {
		p.swept = now
		maps.DeleteFunc(p.flights, func(_ flightKey, f *flight) bool { return f.ended() && now.Sub(f.used) > keepAcknowledged })
	}
	p.flights[key] = f
	return f, func(err error) {
		p.mu.Lock()
		defer p.mu.Unlock()
		if err != nil && p.flights[key] == f {
			delete(p.flights, key)
		}
		f.err, f.used = err, time.Now()
		close(f.done)
	}
}

// forget drops messages whose acknowledgement has been passed on.
func (p *pending) forget(messages []*outgoing) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, m := range messages {
		delete(p.flights, m.flightKey())
	}
}
