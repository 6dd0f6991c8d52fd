package reads

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/coordinator/internal/readhold"
	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/participants"
)

// pause is one dump's pause of writers.
type pause struct {
	// Set once by beginPause.
	term         Term
	writers      *readhold.Pause // only the term uses it
	id           string
	requestEnd   func() // closes endRequested once
	endRequested chan struct{}
	done         chan struct{} // closed when writers may continue

	finished atomic.Bool
	err      error // set before done is closed; nil if the server has confirmed the pause
}

// beginPause starts a pause. After limit, the pause ends automatically and calls expired.
func (j *Job) beginPause(names []string, limit time.Duration, expired func(error)) (*pause, error) {
	writers, err := j.term.PauseWriters(names)
	if err != nil {
		return nil, err
	}
	p := &pause{term: j.term, writers: writers, id: rand.Text(), endRequested: make(chan struct{}), done: make(chan struct{})}
	p.requestEnd = sync.OnceFunc(func() { close(p.endRequested) })
	j.latest.Store(p)
	time.AfterFunc(limit, func() {
		if err := fmt.Errorf("the pause reached its limit of %s", limit); p.finish(err) {
			expired(err)
		}
	})
	return p, nil
}

// awaitNonePrepared waits until the transactions in progress have ended and the watch has started. If ctx
// ends first, it returns the last obstacle.
func (p *pause) awaitNonePrepared(ctx context.Context, watcher participants.PrepareWatcher) error {
	for async.Sleep(ctx, leader.PollInterval) {
		if !p.term.PollPause(p.writers) {
			continue
		}
		switch err := watcher.StartWatch(ctx); {
		case errors.Is(err, participants.ErrBranchPrepared):
			_ = p.term.PauseObstacle(p.writers, err) // It returns the same error.
		case ctx.Err() == nil:
			return err
		}
	}
	return p.term.PauseObstacle(p.writers, nil)
}

// finish lets the writers continue. Only the first call has an effect, and returns true.
func (p *pause) finish(err error) bool {
	if p.finished.Swap(true) {
		return false
	}
	p.term.ResumeWriters(p.writers)
	p.err = err
	close(p.done)
	return true
}
