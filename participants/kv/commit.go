package kv

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"runtime"
	"syscall"

	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"
)

const (
	// maxBatch limits the calls in one group commit. It is large enough that in practice all
	// callers share the two fsyncs, and small enough that none waits for more than a few
	// milliseconds of B+tree work.
	maxBatch = 512
	// maxWaiting is the capacity of the call queue. When it is full, callers block until there is
	// space or their context ends.
	maxWaiting = 1024
)

var (
	// ErrClosed is returned for calls on a store that is closed or closing.
	ErrClosed = errors.New("the store is closed")
	// ErrFailed is returned for every call after a write whose outcome is
	// unknown. Reopen the store to load the state that is actually on disk.
	ErrFailed = errors.New("an earlier write to the file failed; the store must be reopened")
)

// call is one piece of work that waits for the next commit.
type call struct {
	ctx  context.Context
	work func(*session) error
	err  error      // the result of work
	done chan error // buffered, because the caller may have stopped waiting
}

// do runs work on the store's goroutine, batched with the other queued calls, and returns once the
// result is durable. After an error that work itself did not return, the outcome is unknown.
func (s *Store) do(ctx context.Context, work func(*session) error) error {
	c := &call{ctx: ctx, work: work, done: make(chan error, 1)}
	select {
	case s.waiting <- c:
	case <-ctx.Done():
		return ctx.Err()
	case <-s.stop:
		return ErrClosed
	}
	select {
	case err := <-c.done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	case <-s.stopped:
		return ErrClosed
	}
}

// run is the store's goroutine: the only writer of the file and the only user of
// the locks. It ends when stop is closed.
func (s *Store) run() {
	defer close(s.stopped)
	for {
		select {
		case <-s.stop:
			return
		case first := <-s.waiting:
			s.runBatch(s.gather(first))
		}
	}
}

// gather builds a batch from the queued calls. It first yields once, so that the callers of the
// previous batch can queue their next calls. That halves the number of commits under load, and has
// no measurable cost for a single caller.
func (s *Store) gather(first *call) []*call {
	batch := []*call{first}
	runtime.Gosched()
	for len(batch) < maxBatch {
		select {
		case c := <-s.waiting:
			batch = append(batch, c)
		default:
			return batch
		}
	}
	return batch
}

// runBatch executes a batch and sends each call its result.
func (s *Store) runBatch(batch []*call) {
	err := s.failure
	if err == nil {
		err = s.checkPath()
	}
	if err == nil {
		err = s.commit(batch)
	}
	for _, c := range batch {
		if err != nil {
			c.done <- err
		} else {
			c.done <- c.err
		}
	}
}

// commit executes a batch in one bbolt transaction. An error applies to every call in the batch.
func (s *Store) commit(batch []*call) error {
	syncing := false
	err := catchPanic(s.log, func() error {
		tx, err := s.file.db.Begin(true)
		if err != nil {
			return err
		}
		defer tx.Rollback() // does nothing after Commit
		dirty, err := s.execute(tx, batch)
		if err != nil || !dirty {
			return err // Skip the fsyncs if nothing was written.
		}
		syncing = true
		return s.commitDurably(tx)
	})
	if err == nil {
		return nil
	}
	if !syncing || leftFileUnchanged(err) {
		// The file is unchanged, but the locks in memory include the failed batch.
		if reload := catchPanic(s.log, s.rebuild); reload == nil {
			return err
		}
	}
	s.log.Error("write failed; the store rejects all calls until it is reopened", "path", s.path, "error", err)
	return s.fail(err)
}

// execute does the work of a batch, and reports whether anything was written.
func (s *Store) execute(tx *bbolt.Tx, batch []*call) (dirty bool, err error) {
	at := newSession(s, tx)
	for _, c := range batch {
		if c.err = c.ctx.Err(); c.err != nil {
			continue // The caller has stopped waiting.
		}
		c.err = c.work(at)
		if at.failure != nil {
			return false, at.failure
		}
	}
	return at.dirty, nil
}

// commitDurably makes a batch durable and then visible.
//
// This is the commit point for the batch's votes and decisions. A crash just before it completes
// loses the whole batch, and no caller has had a response. A crash just after it keeps the whole
// batch.
func (s *Store) commitDurably(tx *bbolt.Tx) error {
	// bbolt shows a transaction to readers before its last fsync has returned. A
	// reader must not see what a power loss could still undo.
	s.visible.Lock()
	defer s.visible.Unlock()
	return s.commitTx(tx)
}

// fail makes the store reject all further calls. The last batch may or may not be in the file, and
// after a failed fsync, reads may not match the disk.
func (s *Store) fail(err error) error {
	s.visible.Lock()
	defer s.visible.Unlock()
	s.failure = fmt.Errorf("%w: %w", ErrFailed, err)
	return s.failure
}

// leftFileUnchanged reports whether a failed commit certainly left the file's contents unchanged.
// That is so if the size limit was reached, or if the disk filled up while writing pages that
// nothing refers to yet.
func leftFileUnchanged(err error) bool {
	var path *fs.PathError
	return errors.Is(err, bolterrors.ErrMaxSizeReached) ||
		errors.As(err, &path) && path.Op == "write" && errors.Is(path.Err, syscall.ENOSPC)
}
