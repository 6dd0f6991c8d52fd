package coordinator

import (
	"context"
	"slices"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/readhold"
	"github.com/decree-tx/decree/fsm/txn"
)

// This file has the methods of port with which a dump pauses writers.

// writerPause connects a readhold.Pause to the clients that wait for its end. It is guarded by term.mu.
type writerPause struct {
	*readhold.Pause               // nil unless writers are paused
	done            chan struct{} // closed when they may continue
}

func (p port) PauseWriters(names []string) (*readhold.Pause, error) {
	t := p.t
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.pause.Pause != nil {
		return nil, &BusyError{What: "writers are paused for another dump", RetryAfter: time.Second}
	}
	var undecided []txn.TxID
	for id, d := range t.live {
		if !d.decided && !d.scheduled.Queued() {
			undecided = append(undecided, id)
		}
	}
	t.pause = writerPause{readhold.NewPause(names, undecided, time.Now()), make(chan struct{})}
	t.prepares.SetPause(t.pause.Pause)
	return t.pause.Pause, nil
}

func (p port) PollPause(pause *readhold.Pause) (askServer bool) {
	p.t.mu.Lock()
	defer p.t.mu.Unlock()
	return pause.Poll(p.t.activity, time.Now())
}

func (p port) PauseObstacle(pause *readhold.Pause, found error) error {
	p.t.mu.Lock()
	defer p.t.mu.Unlock()
	if found != nil {
		pause.Busy(found, time.Now())
	}
	return pause.Obstacle()
}

func (p port) ResumeWriters(pause *readhold.Pause) {
	p.t.mu.Lock()
	defer p.t.mu.Unlock()
	pause.End()
	close(p.t.pause.done)
	p.t.pause = writerPause{}
	p.t.prepares.SetPause(nil)
}

// awaitPause waits until the present pause has ended, if it applies to the caller. It fails only if ctx ends
// first. It takes mu, and calls applies with mu held.
func (t *term) awaitPause(ctx context.Context, applies func(*readhold.Pause) bool) error {
	t.mu.Lock()
	p := t.pause
	wait := p.Pause != nil && applies(p.Pause)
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

// activity describes the work in progress at a participant. mu is held.
func (t *term) activity(participant string) readhold.Activity {
	q := t.queue(participant)
	acknowledged := func(d *txDrive) bool {
		i := slices.IndexFunc(d.Branches(), func(b txn.Branch) bool { return b.Participant == participant })
		return i < 0 || !d.Owes(i+1)
	}
	return readhold.Activity{
		Preparing: q.preparing() > 0,
		Transactions: func(yield func(readhold.Transaction) bool) {
			q.unfinished.Ascend(func(id txn.TxID) bool {
				d := t.live[id]
				return d == nil || d.decided && acknowledged(d) || yield(d.scheduled.ForPause())
			})
		},
	}
}
