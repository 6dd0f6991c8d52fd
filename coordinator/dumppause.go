package coordinator

import (
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

// dumpPause keeps new branches from being prepared at some participants for a bounded time.
//
// A new transaction waits with all of its prepares. If it took locks in its other databases, it could block
// an older transaction that the pause is waiting for. Older transactions continue until the participants
// are idle. The pause is then closed, and their prepares at these participants wait too.
//
// A nil or ended pause delays nothing.
type dumpPause struct {
	// Set once by beginPause.
	t            *term
	id           string
	names        []string
	expiry       *time.Timer
	requestEnd   func() // closes endRequested once
	endRequested chan struct{}
	done         chan struct{} // closed when writers may continue

	// Guarded by term.mu.
	older   map[txn.TxID]bool // the transactions that were undecided when the pause began
	waiting []*call
	closed  bool
	ended   bool
	err     error // set before done is closed; nil if the server has confirmed the pause
}

// beginPause starts a pause. After limit, the pause ends automatically and calls expired.
func (t *term) beginPause(names []string, limit time.Duration, expired func(error)) (*dumpPause, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.reads.pause.active() {
		return nil, &BusyError{What: "writers are paused for another dump", RetryAfter: time.Second}
	}
	p := &dumpPause{t: t, id: rand.Text(), names: names, older: map[txn.TxID]bool{}, endRequested: make(chan struct{}), done: make(chan struct{})}
	p.requestEnd = sync.OnceFunc(func() { close(p.endRequested) })
	for id, d := range t.live {
		if !d.decided {
			p.older[id] = true
		}
	}
	p.expiry = time.AfterFunc(limit, func() {
		if err := fmt.Errorf("the pause reached its limit of %s", limit); p.end(err) {
			expired(err)
		}
	})
	t.reads.pause = p
	return p, nil
}

// end lets the writers continue. Only the first call has an effect, and returns true. It takes mu.
func (p *dumpPause) end(err error) bool {
	p.t.mu.Lock()
	defer p.t.mu.Unlock()
	if p.ended {
		return false
	}
	p.ended, p.err = true, err
	p.expiry.Stop()
	close(p.done)
	for _, c := range p.waiting {
		if c.d.Wants(c.work) {
			c.queue.add(c.d, c.work)
		}
	}
	p.older, p.waiting = nil, nil
	return true
}

// active reports whether writers are paused. mu is held.
func (p *dumpPause) active() bool { return p != nil && !p.ended }

func (p *dumpPause) covers(participant string) bool { return slices.Contains(p.names, participant) }

// hasExternal reports whether an application runs one of the branches at a paused participant.
func (p *dumpPause) hasExternal(branches []txn.Branch) bool {
	return slices.ContainsFunc(branches, func(b txn.Branch) bool { return b.External && p.covers(b.Participant) })
}

// delays reports whether a transaction must wait before it starts a branch at a participant. mu is held.
func (p *dumpPause) delays(d *drive, participant string) bool {
	switch {
	case !p.active(), d.decided, p.hasExternal(d.Branches()): // An application's branch is running, and should end soon.
		return false
	case p.older[d.id]:
		return p.closed && p.covers(participant)
	}
	return p.covers(participant) || slices.ContainsFunc(d.Branches(), func(b txn.Branch) bool { return p.covers(b.Participant) })
}

// closeIfIdle closes the pause, or names a transaction that may have a branch in progress at a paused
// participant. It takes mu.
func (p *dumpPause) closeIfIdle() (err error) {
	p.t.mu.Lock()
	defer p.t.mu.Unlock()
	for _, name := range p.names {
		q := p.t.queue(name)
		q.unfinished.Ascend(func(id txn.TxID) bool {
			if d := p.t.live[id]; d != nil && !p.delays(d, name) && d.inProgressAt(name) {
				err = fmt.Errorf("transaction %s was still in progress at %q", id, name)
			}
			return err == nil
		})
		if err != nil {
			return err
		}
		if q.preparing > 0 {
			return fmt.Errorf("a prepare was still in progress at %q", name)
		}
	}
	p.closed = true
	return nil
}

// inProgressAt reports whether a branch at the participant is prepared, or may be without another request
// from a client. mu is held.
func (d *drive) inProgressAt(participant string) bool {
	for i, b := range d.Branches() {
		switch {
		case b.Participant != participant:
		case d.decided:
			return d.Owes(i + 1)
		default:
			return d.Unsealed() == nil || b.External || b.Vote == txn.VoteCommit
		}
	}
	return false
}

// awaitPause waits until the active pause has ended, if it applies to the caller. It fails only if ctx ends
// first. It takes mu, and calls applies with mu held.
func (t *term) awaitPause(ctx context.Context, applies func(*dumpPause) bool) error {
	t.mu.Lock()
	p := t.reads.pause
	wait := p.active() && applies(p)
	t.mu.Unlock()
	if !wait {
		return nil
	}
	select {
	case <-p.done:
		return nil
	case <-ctx.Done():
		return &BusyError{What: "writers are paused for a dump", RetryAfter: time.Second}
	}
}
