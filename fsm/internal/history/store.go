// Package history stores finished transactions on disk, in Pebble.
//
// A record never changes, and carries the index of the log entry that stored it. Every node
// stores the same records at the same entries, so a record is a fact about the committed log.
// That is why the store needs no write-ahead log, no checkpoints and no rollback:
//
//   - Readers pass a [View], which hides records of later entries and expired records. A node
//     that replays its log after a crash reads exactly what it read the first time.
//   - Storing a record again, or receiving it early from another node, does no harm.
//   - A Raft snapshot only needs [Store.Sync] to have returned.
//
// The store does not trust its files. When it opens, it checks each table (tables.go) and how far each
// database is complete (synced.go). Streams and a background scrub compare the records with the
// replicated [Checksums].
//
// Each node also derives an index for filtered lists from its records (postings.go).
//
// fsm/DESIGN.md has the reasons and the rejected alternatives.
package history

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/support/failpoints"
	"github.com/decree-tx/decree/fsm/txn"
)

// Record is one finished transaction.
type Record struct {
	ID      txn.TxID
	Index   uint64   // of the log entry that stored it
	Expires txn.Time // it is visible until View.Forgotten passes this time
	Keyed   bool     // it has an idempotency key, so [Store.Runs] finds it
	Data    []byte   // the encoded transaction, opaque to this package
}

// View selects the records that belong to one state of the state machine. The zero View selects
// none.
type View struct {
	Index     uint64   // records stored by later entries are hidden
	Forgotten txn.Time // records that expire before this time are hidden
}

func (v View) shows(r Record) bool { return r.Index <= v.Index && r.Expires >= v.Forgotten }

// Options configures a Store. All fields are required.
type Options struct {
	FS     vfs.FS
	Dir    string
	Logger hclog.Logger
	// Fail is called, from any goroutine, when background work meets an error that it cannot
	// retry. It should end the process.
	Fail func(error)
	// Terms appends the terms of a record's data. It is called from several goroutines.
	Terms func(terms []Term, data []byte) []Term
}

// ErrClosed is returned by every call after Close.
var ErrClosed = errors.New("the history store is closed")

// Store is safe for concurrent use.
type Store struct {
	// Set once by Open.
	opts    Options
	records *pebble.DB // by txid and index; written almost in order
	keys    *pebble.DB // the txids of keyed records, by key; written in random order
	health  *health
	keysDue chan struct{}   // holds a token while recent should be flushed
	running context.Context // ended by Close
	stop    context.CancelFunc

	workers sync.WaitGroup

	// open is held for reading by every use of the databases, and for writing by Close.
	open   sync.RWMutex
	closed bool // guarded by open

	writing sync.Mutex // held by each write, so that a sweep never deletes what it has not seen
	noted   uint64     // guarded by writing: the last index that was written to records

	recent       recentKeys
	filter       atomic.Pointer[keyFilter] // may hold nil
	flushingKeys sync.Mutex                // held by flushKeys
	synced       syncState                 // guarded by flushingKeys: the last value of syncedKey

	index  atomic.Uint64            // see Index; written with writing held
	newest atomic.Pointer[txn.TxID] // no record has a greater id; written with writing held

	measuring             sync.Mutex   // held by Bytes
	recordBytes, keyBytes atomic.Int64 // as Bytes last measured them

	recordTables, keyTables checkedTables

	scrubbed atomic.Pointer[time.Time] // see Scrubbed; may hold nil

	postings postings
	sweeper
}

// Open opens the store in a directory, and creates it if it is missing.
func Open(o Options) (_ *Store, err error) {
	s := &Store{opts: o, health: newHealth(o)}
	defer func() {
		if err != nil {
			err = fmt.Errorf("open the history in %s: %w", o.Dir, errors.Join(err, s.closeDatabases()))
		}
	}()
	// Pebble's files are readable by everyone, and results may be confidential.
	if err := o.FS.MkdirAll(o.Dir, 0o700); err != nil {
		return nil, err
	}
	if err := checkNotDamaged(o); err != nil {
		return nil, err
	}
	records, keys := o.FS.PathJoin(o.Dir, recordsDir), o.FS.PathJoin(o.Dir, keysDir)
	if err := errors.Join(removeScratch(o.FS, records), removeScratch(o.FS, keys), o.FS.RemoveAll(o.FS.PathJoin(o.Dir, reserveFile))); err != nil {
		return nil, err
	}
	s.health.manifests.addExisting(records)
	s.health.manifests.addExisting(keys)
	if s.records, err = openChecked(records, recordsOptions(o, s.health)); err != nil {
		return nil, err
	}
	if s.keys, err = openChecked(keys, keysOptions(o, s.health, &s.keyBytes)); err != nil {
		return nil, err
	}
	s.health.opened.Store(true)
	if err := errors.Join(syncDir(o.FS, o.FS.PathDir(o.Dir)), s.loadSynced(), s.loadNewest()); err != nil {
		return nil, err
	}
	if err := s.postings.open(o); err != nil {
		return nil, err
	}
	s.Bytes()
	opened := time.Now()
	s.running, s.stop = context.WithCancel(context.Background())
	s.wake, s.keysDue = make(chan struct{}, 1), make(chan struct{}, 1)
	s.background(s.wake, s.sweep)
	s.background(s.health.changed, func() error {
		s.recent.refresh()
		if time.Since(opened) < filterDelay {
			return nil
		}
		return s.maintainFilter()
	})
	s.background(s.keysDue, func() error { return s.flushKeys(0) })
	s.background(s.postings.wake, s.maintainPostings)
	return s, nil
}

// background calls work after each signal on wake, until Close. It repeats work that found the disk
// full.
func (s *Store) background(wake chan struct{}, work func() error) {
	s.workers.Go(func() {
		for {
			select {
			case <-s.running.Done():
				return
			case <-wake:
			}
			switch err := work(); {
			case err == nil || s.stopping():
			case errors.Is(err, syscall.ENOSPC):
				if s.sleep(fullDiskPause) == nil {
					async.Signal(wake)
				}
			default:
				s.health.fail(err)
			}
		}
	})
}

func (s *Store) stopping() bool { return s.running.Err() != nil }

// sleep returns ErrClosed if the store is closed before the time is up.
func (s *Store) sleep(d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-s.running.Done():
		return ErrClosed
	}
}

// reserveFile is disk space that release 0.3.0 set aside, and that is no longer needed.
const reserveFile = "reserve"

func syncDir(fs vfs.FS, name string) error {
	dir, err := fs.OpenDir(name)
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}

// loadNewest reads the greatest id.
func (s *Store) loadNewest() error {
	var newest txn.TxID
	s.newest.Store(&newest)
	return s.iterate(s.records, nil, func(it *pebble.Iterator) error {
		if it.Last() {
			copy(newest[:], it.Key())
		}
		return nil
	})
}

// Close stops background work and closes the files. What was stored since the last Sync may be
// lost; the log replays it.
func (s *Store) Close() error {
	s.stop()
	if s.health.waiting.Load() > 0 || s.postings.health.waiting.Load() > 0 {
		// Pebble would wait for that write too. Its files are as safe as after a crash.
		return fmt.Errorf("close the history: %w", syscall.ENOSPC)
	}
	s.workers.Wait()
	s.open.Lock()
	defer s.open.Unlock()
	if s.closed {
		return nil
	}
	s.closed = true
	s.recent.refresh()
	return s.closeDatabases()
}

func (s *Store) closeDatabases() (err error) {
	for _, db := range []*pebble.DB{s.records, s.keys, s.postings.db} {
		if db != nil {
			err = errors.Join(err, db.Close())
		}
	}
	return err
}

// use calls f unless the store is closed. Calls must not be nested.
func (s *Store) use(f func() error) error {
	s.open.RLock()
	defer s.open.RUnlock()
	if s.closed {
		return ErrClosed
	}
	return f()
}

// iterate calls f with an iterator, and returns the iterator's error as well as f's.
func (s *Store) iterate(db *pebble.DB, o *pebble.IterOptions, f func(*pebble.Iterator) error) error {
	return s.use(func() error {
		it, err := db.NewIter(o)
		if err != nil {
			return err
		}
		return errors.Join(f(it), it.Close())
	})
}

// Index is the log index up to which the store has every record that has not expired.
func (s *Store) Index() uint64 { return s.index.Load() }

// Put stores records and raises Index to complete. The caller must have stored all other records
// up to that index. They are readable at once, and durable after Sync.
func (s *Store) Put(records []Record, complete uint64) error {
	keysDue, err := s.put(records, complete)
	if keysDue {
		async.Signal(s.keysDue)
	}
	return err
}

func (s *Store) put(records []Record, complete uint64) (keysDue bool, err error) {
	s.writing.Lock()
	defer s.writing.Unlock()
	err = s.use(func() error {
		b := s.records.NewBatch()
		defer b.Close() // it only returns the batch to its pool
		newest := *s.newest.Load()
		var buf []byte
		for _, r := range records {
			buf = appendRecord(buf[:0], r)
			if err := b.Set(buf[:recordKeyBytes], buf[recordKeyBytes:], nil); err != nil {
				return err
			}
			if newest.Before(r.ID) {
				newest = r.ID
			}
		}
		s.newest.Store(&newest)
		return commit(b)
	})
	if err != nil {
		return false, err
	}
	keysDue = s.recent.add(records)
	s.index.Store(max(complete, s.index.Load()))
	return keysDue, nil
}

func commit(b *pebble.Batch) error {
	if b.Empty() {
		return nil
	}
	return b.Commit(pebble.NoSync)
}

// Sync blocks until all that was stored before the call survives a power loss. It fails, and
// loses nothing, while the disk is full.
func (s *Store) Sync() error {
	index, err := s.noteIndex()
	if err != nil {
		return err
	}
	if err := s.flush(s.records); err != nil {
		return err
	}
	failpoints.Hold("between-flushes")
	return s.flushKeys(index)
}

func (s *Store) flush(db *pebble.DB) error {
	trouble := s.health.trouble()
	var flushed <-chan struct{}
	err := s.use(func() (err error) {
		if trouble.Err() == nil { // otherwise one more memtable would wait for the disk
			flushed, err = db.AsyncFlush()
		}
		return err
	})
	if err != nil {
		return err
	}
	select {
	case <-flushed:
		return nil
	case <-trouble.Done():
		return fmt.Errorf("flush the history: %w", context.Cause(trouble))
	case <-s.running.Done():
		return ErrClosed
	}
}

// Bytes is the size of the store's tables.
func (s *Store) Bytes() int64 {
	_ = s.use(func() error { // a closed store keeps its last size
		s.measuring.Lock()
		defer s.measuring.Unlock()
		if s.health.stale.Swap(false) {
			s.recordBytes.Store(tableBytes(s.records))
			s.keyBytes.Store(tableBytes(s.keys))
		}
		if s.postings.health.stale.Swap(false) {
			s.postings.bytes.Store(tableBytes(s.postings.db))
		}
		return nil
	})
	return s.recordBytes.Load() + s.keyBytes.Load() + s.postings.bytes.Load()
}

// tableBytes does not use Pebble's metrics, which wait for a write to the manifest.
func tableBytes(db *pebble.DB) (n int64) {
	for _, table := range liveTables(db) {
		n += int64(table.Size)
	}
	return n
}
