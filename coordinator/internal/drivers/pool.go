// Package drivers owns the leader's open drivers. Two-phase commit and all other jobs reach a participant through the
// same [Handle], so they share its connections.
//
// A driver is open at most once at a time, and is closed only when no call is in flight. None is opened while the
// cluster is halted. A paused participant is opened only while the term or an operator's command needs it, so that
// decree's sessions do not block its maintenance.
package drivers

import (
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/participants"
)

// Term is what the pool needs from the term. It is called with no lock held.
type Term interface {
	// Needs reports whether the leader's own work needs a participant although it is paused.
	Needs(participant string) bool
	// Lineage returns the record of a database's servers for a driver that is being opened, or nil.
	Lineage(participants.Registration) participants.Lineage
}

// Pool has the handles of one term. It is safe for concurrent use.
type Pool struct {
	// set once by NewPool
	env  *leader.Env
	term Term

	mu      sync.Mutex
	handles map[string]*Handle // guarded by mu
}

// NewPool returns an empty pool.
func NewPool(env *leader.Env, term Term) *Pool {
	return &Pool{env: env, term: term, handles: map[string]*Handle{}}
}

// Get returns a participant's handle without opening its driver. The term may call it with its lock held.
func (p *Pool) Get(name string) *Handle {
	p.mu.Lock()
	defer p.mu.Unlock()
	h := p.handles[name]
	if h == nil {
		h = &Handle{Name: name, env: p.env, term: p.term, openLock: make(chan struct{}, 1)}
		if p.handles[name] = h; name != "" {
			h.Meter = p.env.Meter.Participant(name)
		}
	}
	return h
}

// Names returns the participants that the term has used, sorted. The term may call it with its lock held.
func (p *Pool) Names() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Sorted(maps.Keys(p.handles))
}

// Forget closes the driver of a deleted participant in the background. The term calls it with its lock held.
func (p *Pool) Forget(name string) {
	if h := p.Get(name); p.env.Go(h.close) {
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.handles, name)
		p.env.Meter.Unregistered(name)
	}
}

// Close closes all drivers permanently, once their calls have ended.
func (p *Pool) Close() {
	for _, name := range p.Names() {
		p.Get(name).close()
	}
}

// IfOpen passes a participant's driver to a function, but only if it is open already.
func (p *Pool) IfOpen(name string, call func(participants.Participant)) {
	r, ok := p.env.View.Participant(name)
	if !ok {
		return
	}
	h := p.Get(name)
	if opened := h.beginCall(r.Revision); opened != nil {
		defer h.EndCall()
		call(opened)
	}
}

// Connect lets the drivers of some paused participants be opened for an operator's command, until release is called.
func (p *Pool) Connect(names ...string) (release func()) {
	handles := make([]*Handle, len(names))
	for i, name := range names {
		handles[i] = p.Get(name)
		handles[i].operators.Add(1)
	}
	return func() {
		for _, h := range handles {
			h.operators.Add(-1)
		}
	}
}

// DisconnectIfIdle closes the driver of a paused participant, unless it is needed. It blocks until the calls in flight
// have ended.
func (p *Pool) DisconnectIfIdle(name string) {
	if r, _ := p.env.View.Participant(name); p.Get(name).staysDisconnected(r) {
		p.Get(name).Disconnect()
	}
}

// Pacing is what a [participants.ServerSharer] reports. It is zero for other participants.
type Pacing struct {
	Server string
	Visits uint64
	Paced  bool // it is one of many idle databases, so background work should wait for its next visit
}

// Pacing does not open a driver, and does not block.
func (p *Pool) Pacing(name string) (found Pacing) {
	p.IfOpen(name, func(opened participants.Participant) {
		if sharer, ok := opened.(participants.ServerSharer); ok {
			found.Visits, found.Paced = sharer.Visits()
			found.Server = sharer.Capacity().Server.Name
		}
	})
	return found
}

// AskDatabase makes a call that changes nothing. If that fails, it tries the other names that use the same marker
// table, so that one with a broken DSN does not stop the checks and reads of the whole database.
func (p *Pool) AskDatabase(ctx context.Context, name string, ask func(context.Context, participants.Participant) error) error {
	err := p.Get(name).Ask(ctx, ask)
	if err == nil {
		return nil
	}
	view, scope := p.env.View, p.env.Drivers.Scope
	own, _ := view.Participant(name)
	for _, other := range view.Participants() {
		if other.Name == own.Name || own.Database == "" || other.Database != own.Database || scope(other) != scope(own) {
			continue
		}
		failed := p.Get(other.Name).Ask(ctx, ask)
		if now, _ := view.Participant(other.Name); failed == nil && now.Revision == other.Revision {
			return nil
		}
	}
	return err
}
