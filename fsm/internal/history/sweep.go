package history

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"

	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/txn"
)

// sweepChunk is how many records one step of a sweep examines. Put waits for the step, which takes
// about a millisecond.
const sweepChunk = 1000

// Deleted records keep their space until a compaction, and Pebble starts one only after many
// flushes. So the sweep compacts a database itself once enough of it has been deleted.
const (
	// Expired records lie together, and compacting them rewrites little else.
	recordsReclaimShare = 16
	recordsReclaimBytes = 256 << 20
	// Expired keys lie everywhere, so all other keys are rewritten. That is done in steps, because
	// each step needs room for its new tables before it deletes the old ones.
	keysReclaimShare = 4
	keysReclaimSteps = 16
	bytesPerKey      = 20
)

// sweeper deletes expired records in the background. Views hide them before that, so the timing
// never affects the state machine.
type sweeper struct {
	wake chan struct{} // set once by Open; holds a token while a sweep may be due

	// Owned by the sweep.
	done      txn.Time // the target of the last sweep that finished
	unflushed bool     // some deletions are only in memory
	// reclaimed is false until the records have been compacted once. An earlier process may have
	// deleted records whose space is still in use.
	reclaimed bool
	// The bytes of records and the number of keys that were deleted since their last compaction.
	deletedBytes, deletedKeys int64

	deletedBefore atomic.Int64 // for syncState.deleted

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
	async.Signal(s.wake)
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
		async.Signal(s.wake)
	}), nil
}

// sweep deletes what has expired, unless it is held.
func (s *Store) sweep() error {
	s.mu.Lock()
	before := s.target
	due := s.holds == 0 && before > s.done
	if due {
		s.swept = max(s.swept, before)
	}
	s.mu.Unlock()
	if !due {
		return nil
	}
	// A record never expires before the time in its id, so later ids need not be read.
	end := firstKeyAfter(before)
	if err := s.deleteAll(&pebble.IterOptions{UpperBound: end}, func(r Record) bool { return r.Expires < before }); err != nil {
		return err
	}
	if err := s.reclaim(end); err != nil {
		return fmt.Errorf("free the space of expired history: %w", err)
	}
	s.done = before
	async.Signal(s.postings.wake)
	return nil
}

// reclaim frees the space of deleted keys, and of deleted records before end, if there is enough.
func (s *Store) reclaim(end []byte) error {
	s.Bytes()
	return s.use(func() error {
		inRange, err := s.records.EstimateDiskUsage(nil, end)
		if err != nil {
			return err
		}
		unused := int64(inRange)
		if s.reclaimed {
			unused = min(unused, s.deletedBytes) // the range also holds transactions that ended late
		}
		if unused > min(s.recordBytes.Load()/recordsReclaimShare, recordsReclaimBytes) {
			if err := s.records.Compact(s.running, []byte{0}, end, false); err != nil {
				return err
			}
			s.reclaimed, s.deletedBytes = true, 0
		}
		if s.deletedKeys*bytesPerKey <= s.keyBytes.Load()/keysReclaimShare {
			return nil
		}
		// A run's key begins with the variant bits of a UUID, so its first byte is from 0x80 to 0xbf.
		for first := byte(0x80); first < 0xc0; first += 0x40 / keysReclaimSteps {
			if err := s.keys.Compact(s.running, []byte{first}, []byte{first + 0x40/keysReclaimSteps}, false); err != nil {
				return err
			}
		}
		s.deletedKeys = 0
		return nil
	})
}

// deleteAll deletes the records that are within the options' bounds and doomed, and flushes.
func (s *Store) deleteAll(o *pebble.IterOptions, doomed func(Record) bool) error {
	for more := true; more; {
		if s.stopping() {
			return ErrClosed
		}
		next, err := s.deleteChunk(o, doomed)
		if err != nil {
			return fmt.Errorf("delete from the history: %w", err)
		}
		o.LowerBound, more = next, next != nil
	}
	if !s.unflushed {
		return nil
	}
	err := errors.Join(s.flushKeys(0), s.flush(s.records))
	s.unflushed = err != nil
	return err
}

// deleteChunk examines up to sweepChunk records, and returns the key of the next one, if any.
func (s *Store) deleteChunk(o *pebble.IterOptions, doomed func(Record) bool) (next []byte, err error) {
	s.writing.Lock()
	defer s.writing.Unlock()
	// Without a filter this is a sweep, which sees every record. A filter skips records: a range
	// must not cover those, and one of them may be another version that still needs the key.
	sweeping := o.PointKeyFilters == nil
	err = s.iterate(s.records, o, func(it *pebble.Iterator) error {
		byID, byKey := s.records.NewBatch(), s.keys.NewBatch()
		defer byID.Close() // it only returns the batch to its pool
		defer byKey.Close()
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
			adjacent, s.unflushed = sweeping, true
			hasLaterVersion := it.Next() && bytes.HasPrefix(it.Key(), r.ID[:])
			if !sweeping {
				continue
			}
			s.deletedBytes += int64(recordHead + len(r.Data))
			s.deletedBefore.Store(max(s.deletedBefore.Load(), int64(r.Expires)+1))
			if r.Keyed && !hasLaterVersion {
				s.deletedKeys++
				if err := byKey.Delete(appendRunKey(nil, r.ID), nil); err != nil {
					return err
				}
			}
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
	return next, err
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
	fork.synced.index = v.Index
	later := &pebble.IterOptions{PointKeyFilters: storedBetween(v.Index, math.MaxUint64-1)}
	return errors.Join(fork.deleteAll(later, func(r Record) bool { return r.Index > v.Index }), fork.Sync(), fork.Close())
}
