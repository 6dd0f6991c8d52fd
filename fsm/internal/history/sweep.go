package history

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync"

	"github.com/cockroachdb/pebble/v2"

	"github.com/decree-tx/decree/fsm/txn"
)

// sweepChunk is how many records one step of a sweep examines. Put waits for the step, which takes
// about a millisecond.
const sweepChunk = 1000

const (
	smallStoreBytes  = 128 << 20
	leastRecordBytes = 100 // on disk, roughly
)

// sweeper deletes expired records in the background. Views hide them before that, so the timing
// never affects the state machine.
type sweeper struct {
	wake chan struct{} // set once by Open; holds a token while a sweep may be due

	deletedBytes int64 // owned by the sweep: an estimate since its last compaction

	mu     sync.Mutex
	target txn.Time // guarded by mu: records that expire before it may be deleted
	swept  txn.Time // guarded by mu: records that expire before it may be gone
	holds  int      // guarded by mu: no sweep begins while there are any
}

// Expire lets the store delete the records that expire before a time, and returns at once. The
// caller must have a durable snapshot whose view hides them, because a replay of the log from an
// older one could still read them.
func (s *Store) Expire(before txn.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.target = max(s.target, before)
	signal(s.wake)
}

// Hold keeps the records of a view until release is called. It fails if some may be gone already.
func (s *Store) Hold(v View) (release func(), err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if v.Forgotten < s.swept {
		return nil, fmt.Errorf("the history as of entry %d has been replaced by a newer snapshot's", v.Index)
	}
	s.holds++
	return sync.OnceFunc(func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.holds--
		signal(s.wake)
	}), nil
}

// sweep deletes what has expired, unless it is held.
func (s *Store) sweep() error {
	s.mu.Lock()
	before := s.target
	due := s.holds == 0 && before > s.swept
	if due {
		s.swept = before
	}
	s.mu.Unlock()
	if !due {
		return nil
	}
	// A record never expires before the time in its id, so later ids need not be read.
	return s.deleteAll(&pebble.IterOptions{UpperBound: firstKeyAfter(before)}, func(r Record) bool { return r.Expires < before })
}

// deleteAll deletes the records that are within the options' bounds and doomed, and flushes so that
// their space is freed.
func (s *Store) deleteAll(o *pebble.IterOptions, doomed func(Record) bool) error {
	total := 0
	for more := true; more; {
		if s.stopping() {
			return ErrClosed
		}
		deleted, next, err := s.deleteChunk(o, doomed)
		if err != nil {
			return fmt.Errorf("delete from the history: %w", err)
		}
		total += deleted
		o.LowerBound, more = next, next != nil
	}
	if total == 0 {
		return nil
	}
	if err := errors.Join(s.flushKeys(0), s.flush(s.records)); err != nil {
		return err
	}
	// Pebble drops whole tables that are deleted, except in level 0. That level is all of a small
	// store, which is therefore compacted once a large share of it has gone.
	s.deletedBytes += int64(total) * leastRecordBytes
	if s.Bytes(); s.recordBytes.Load() > min(smallStoreBytes, 4*s.deletedBytes) {
		return nil
	}
	s.deletedBytes = 0
	return s.use(func() error { return s.records.Compact(context.Background(), []byte{0}, []byte{0xff}, false) })
}

// deleteChunk examines up to sweepChunk records, and returns the key of the next one, if any.
func (s *Store) deleteChunk(o *pebble.IterOptions, doomed func(Record) bool) (deleted int, next []byte, err error) {
	s.writing.Lock()
	defer s.writing.Unlock()
	err = s.iterate(s.records, o, func(it *pebble.Iterator) error {
		byID, byKey := s.records.NewBatch(), s.keys.NewBatch()
		defer byID.Close()   //nolint:errcheck // it only returns the batch to its pool
		defer byKey.Close()  //nolint:errcheck // as above
		var runs [][2]Record // the first and last of adjacent doomed records
		adjacent := false
		it.First()
		for n := 0; it.Valid() && n < sweepChunk; n++ {
			r, err := recordAt(it)
			switch {
			case err != nil:
				return err
			case !doomed(r):
				adjacent = false
				it.Next()
				continue
			case adjacent:
				runs[len(runs)-1][1] = r
			default:
				runs = append(runs, [2]Record{r, r})
			}
			// A filter skips records, and a range must not cover those.
			adjacent = o.PointKeyFilters == nil
			if deleted++; r.Keyed {
				if err := byKey.Delete(appendRunKey(nil, r.ID), nil); err != nil {
					return err
				}
			}
			it.Next()
		}
		if it.Valid() {
			next = append(next, it.Key()...)
		}
		for _, run := range runs {
			if err := byID.DeleteRange(recordKey(run[0].ID, run[0].Index), recordKey(run[1].ID, run[1].Index+1), nil); err != nil {
				return err
			}
		}
		return errors.Join(commit(byKey), commit(byID))
	})
	return deleted, next, err
}

// Fork makes another store that holds a view and nothing later, in a directory that must not
// exist. It uses hard links where it can. The copy may then follow a different log.
func (s *Store) Fork(v View, dir string) error {
	o := s.opts
	o.Dir = dir
	if err := errors.Join(o.FS.MkdirAll(dir, 0o700), s.Sync()); err != nil {
		return err
	}
	err := s.use(func() error {
		return errors.Join(s.records.Checkpoint(o.FS.PathJoin(dir, recordsDir)), s.keys.Checkpoint(o.FS.PathJoin(dir, keysDir)))
	})
	if err != nil {
		return fmt.Errorf("copy the history to %s: %w", dir, err)
	}
	fork, err := Open(o)
	if err != nil {
		return err
	}
	fork.index.Store(v.Index)
	fork.synced = v.Index
	later := &pebble.IterOptions{PointKeyFilters: storedBetween(v.Index, math.MaxUint64-1)}
	return errors.Join(fork.deleteAll(later, func(r Record) bool { return r.Index > v.Index }), fork.Sync(), fork.Close())
}
