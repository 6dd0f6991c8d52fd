package coordinator

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/readhold"
	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// pausePollInterval is how often a pause checks whether the last branch has ended.
const pausePollInterval = 5 * time.Millisecond

// dumpPauses lets one dump at a time pause writers.
type dumpPauses struct {
	t      *term      // set once by newTerm
	latest *dumpPause // nil before the first; guarded by term.mu
}

// dumpPause connects a readhold.Pause to the clock, the drives and the waiting clients.
type dumpPause struct {
	// Set once by dumpPauses.begin.
	t            *term
	id           string
	expiry       *time.Timer
	requestEnd   func() // closes endRequested once
	endRequested chan struct{}
	done         chan struct{} // closed when writers may continue

	// Guarded by term.mu.
	*readhold.Pause
	err error // set before done is closed; nil if the server has confirmed the pause
}

// begin starts a pause. After limit, the pause ends automatically and calls expired. It takes mu.
func (s *dumpPauses) begin(names []string, limit time.Duration, expired func(error)) (*dumpPause, error) {
	s.t.mu.Lock()
	defer s.t.mu.Unlock()
	if s.active() {
		return nil, &BusyError{What: "writers are paused for another dump", RetryAfter: time.Second}
	}
	var undecided []txn.TxID
	for id, d := range s.t.live {
		if !d.decided && !d.scheduled.Queued() {
			undecided = append(undecided, id)
		}
	}
	p := &dumpPause{t: s.t, id: rand.Text(), endRequested: make(chan struct{}), done: make(chan struct{})}
	p.Pause = readhold.NewPause(names, undecided, time.Now())
	p.requestEnd = sync.OnceFunc(func() { close(p.endRequested) })
	p.expiry = time.AfterFunc(limit, func() {
		if err := fmt.Errorf("the pause reached its limit of %s", limit); p.finish(err) {
			expired(err)
		}
	})
	s.latest = p
	s.t.prepares.SetPause(p.Pause)
	return p, nil
}

// find returns the latest pause if it has the ID, and otherwise nil. It takes mu.
func (s *dumpPauses) find(id string) *dumpPause {
	s.t.mu.Lock()
	defer s.t.mu.Unlock()
	if s.latest == nil || s.latest.id != id {
		return nil
	}
	return s.latest
}

// active reports whether writers are paused. mu is held.
func (s *dumpPauses) active() bool { return s.latest != nil && !s.latest.Ended() }

// await waits until the active pause has ended, if it applies to the caller. It fails only if ctx ends
// first. It takes mu, and calls applies with mu held.
func (s *dumpPauses) await(ctx context.Context, applies func(*dumpPause) bool) error {
	s.t.mu.Lock()
	p := s.latest
	wait := s.active() && applies(p)
	s.t.mu.Unlock()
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

// awaitNonePrepared waits until the transactions in progress have ended and the watch has started. If ctx
// ends first, it returns the last obstacle. It takes mu.
func (p *dumpPause) awaitNonePrepared(ctx context.Context, watcher participants.PrepareWatcher) error {
	for async.Sleep(ctx, pausePollInterval) {
		p.t.mu.Lock()
		askServer := p.Poll(p.activity, time.Now())
		p.t.mu.Unlock()
		if !askServer {
			continue
		}
		switch err := watcher.StartWatch(ctx); {
		case errors.Is(err, participants.ErrBranchPrepared):
			p.t.mu.Lock()
			p.Busy(err, time.Now())
			p.t.mu.Unlock()
		case ctx.Err() == nil:
			return err
		}
	}
	p.t.mu.Lock()
	defer p.t.mu.Unlock()
	return p.Obstacle()
}

// finish lets the writers continue. Only the first call has an effect, and returns true. It takes mu.
func (p *dumpPause) finish(err error) bool {
	p.t.mu.Lock()
	defer p.t.mu.Unlock()
	if p.Ended() {
		return false
	}
	p.err = err
	p.expiry.Stop()
	close(p.done)
	p.End()
	p.t.prepares.SetPause(nil)
	return true
}

// activity describes the work in progress at a participant. mu is held.
func (p *dumpPause) activity(participant string) readhold.Activity {
	q := p.t.queue(participant)
	acknowledged := func(d *txDrive) bool {
		i := slices.IndexFunc(d.Branches(), func(b txn.Branch) bool { return b.Participant == participant })
		return i < 0 || !d.Owes(i+1)
	}
	return readhold.Activity{
		Preparing: q.preparing() > 0,
		Transactions: func(yield func(readhold.Transaction) bool) {
			q.unfinished.Ascend(func(id txn.TxID) bool {
				d := p.t.live[id]
				return d == nil || d.decided && acknowledged(d) || yield(d.scheduled.ForPause())
			})
		},
	}
}
