package branch

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"go.etcd.io/bbolt"
)

// maxGroup limits the units in one commit, and therefore how long a unit waits for the others to
// run. Beyond a few dozen, sharing the fsync more widely gains nothing.
const maxGroup = 64

// work modifies the file through tx and reports whether it changed anything. If it fails after a
// change, its writes are rolled back. It may run several times.
type work func(tx *bbolt.Tx) (changed bool, err error)

// undoAndRun is an error that rolls back a unit's writes and runs other work instead, in the same
// commit.
type undoAndRun struct{ work work }

func (*undoAndRun) Error() string { return "undone" }

// groupCommit batches concurrent writes into one commit, so that they share an fsync. It has no
// goroutine of its own. Each caller queues a unit of work, and waits until it becomes the writer or
// another writer has committed the unit.
type groupCommit struct {
	db      *bbolt.DB
	writing chan struct{} // holds a token while there is no writer

	mu    sync.Mutex
	queue []*unit

	// failed is the error of the first failed commit. It is never cleared, because the file's
	// contents are unknown until it is reopened. The current writer owns it until broken is closed,
	// and after that any goroutine may read it.
	failed error
	broken chan struct{}
}

type unit struct {
	ctx  context.Context // the caller's context; work does not start once it is done
	work work
	err  error         // valid once done is closed
	done chan struct{} // closed by the writer
}

func (u *unit) run(tx *bbolt.Tx) (changed bool, err error) {
	if err := u.ctx.Err(); err != nil {
		return false, err
	}
	return u.work(tx)
}

func newGroupCommit(db *bbolt.DB) *groupCommit {
	g := &groupCommit{db: db, writing: make(chan struct{}, 1), broken: make(chan struct{})}
	g.writing <- struct{}{}
	return g
}

// do runs w, waits until its changes are durable, and returns its error. If ctx is done first, do
// returns early, and w may have taken effect or may still do so.
func (g *groupCommit) do(ctx context.Context, w work) error {
	u := &unit{ctx: ctx, work: w, done: make(chan struct{})}
	g.mu.Lock()
	g.queue = append(g.queue, u)
	g.mu.Unlock()
	for {
		select {
		case <-u.done:
			return u.err
		case <-ctx.Done():
			return ctx.Err()
		case <-g.writing:
			g.write()
		}
	}
}

// write commits the units at the head of the queue, and lets the next caller write.
func (g *groupCommit) write() {
	defer func() { g.writing <- struct{}{} }()
	g.mu.Lock()
	n := min(len(g.queue), maxGroup)
	batch := append([]*unit(nil), g.queue[:n]...)
	g.queue = append([]*unit(nil), g.queue[n:]...)
	g.mu.Unlock()
	if n == 0 {
		return
	}
	if g.failed == nil {
		if g.failed = g.commit(batch); g.failed != nil {
			close(g.broken)
		}
	}
	for _, u := range batch {
		if g.failed != nil {
			u.err = g.failed
		}
		close(u.done)
	}
}

var (
	errUnitFailed = errors.New("an operation in the batch failed after writing")
	errUnchanged  = errors.New("nothing was changed")
)

// commit runs the batch in one transaction. If a unit fails after writing, the whole transaction is
// rolled back and restarted, either without that unit or with the replacement work that it asked
// for. Each restart resolves one unit, so the loop terminates. commit returns only storage errors;
// a unit's error is stored in the unit.
func (g *groupCommit) commit(batch []*unit) error {
	for {
		failedUnit := -1
		err := g.db.Update(func(tx *bbolt.Tx) error {
			dirty := false
			for i, u := range batch {
				var changed bool
				if changed, u.err = u.run(tx); changed && u.err != nil {
					failedUnit = i
					return errUnitFailed
				}
				dirty = dirty || changed
			}
			if !dirty {
				return errUnchanged // Roll back to avoid an fsync.
			}
			return nil
		})
		switch {
		case errors.Is(err, errUnitFailed):
			batch = replace(batch, failedUnit)
		case err != nil && !errors.Is(err, errUnchanged):
			return fmt.Errorf("commit to %s failed; its contents are unknown until it is reopened: %w", g.db.Path(), err)
		default:
			return nil
		}
	}
}

// replace switches the failed unit to its replacement work. If there is none, it removes the unit
// from the batch, and the unit keeps its error.
func replace(batch []*unit, failedUnit int) []*unit {
	var other *undoAndRun
	if errors.As(batch[failedUnit].err, &other) {
		batch[failedUnit].work = other.work
		return batch
	}
	return append(append([]*unit(nil), batch[:failedUnit]...), batch[failedUnit+1:]...)
}
