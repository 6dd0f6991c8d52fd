package history

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"sync/atomic"
	"syscall"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/txn"
)

// The postings database is an inverted index that makes filtered lists fast. A posting says that
// records with a term may have txids in a span of milliseconds. A background worker reads the
// records that were stored since its last pass, writes their postings, and then notes the log index
// that it has reached. A reader combines the postings with the records after that index.
//
// Postings only say where to look, so one too many costs time and nothing else. The note is written
// after its postings, and a database loses its latest writes first. A crash, a transfer, or a release
// that ignores this database therefore leaves the note behind the records, and the next pass catches up.

// Term is a hash of some properties of a record. [Store.Descend] finds records by their terms.
type Term uint64

const (
	// windowMillis bounds a posting's span, and so the records that a list reads for each match.
	windowMillis = 256
	// recordsPerPass may be stored before a pass begins. Every filtered list reads them until then.
	recordsPerPass = 8 << 10
	// recordsPerFlush bounds the records that must be indexed again after a restart.
	recordsPerFlush = 128 << 10
	// postingsPerStep bounds the postings that one batch of an expiry reads.
	postingsPerStep = 4 << 10
	// postingsReclaimShare of the database must be deleted before it is compacted.
	postingsReclaimShare = 4
	bytesPerPosting      = 12
)

// span is a range of txid timestamps in milliseconds, including both ends.
type span struct{ first, last int64 }

type posting struct {
	term Term
	span
	expires txn.Time // none of its records expires later
}

type postings struct {
	// Set once by open.
	db     *pebble.DB
	health *health
	wake   chan struct{} // holds a token while the worker may have work

	covered atomic.Uint64 // the records up to this log index have postings
	target  atomic.Uint64 // the next pass ends at this log index
	waiting atomic.Int64  // records that were applied since the last pass was requested
	bytes   atomic.Int64  // as Store.Bytes last measured them

	// Owned by the worker.
	unflushed int      // records that were indexed since the last flush
	deleted   int64    // postings that were deleted since the last compaction
	swept     txn.Time // the target of the last expiry
}

// open starts again with an empty database if the present one is damaged. If it cannot create one,
// such as on a full disk, the postings stay in memory until the next start.
func (p *postings) open(o Options) error {
	o.Dir = o.FS.PathJoin(o.Dir, postingsDir)
	err := p.openDatabase(o)
	if err != nil {
		o.Logger.Warn("cannot open the index of the history; rebuilding it", "dir", o.Dir, "error", err)
		if err = o.FS.RemoveAll(o.Dir); err == nil {
			err = p.openDatabase(o)
		}
	}
	if err != nil {
		o.Logger.Warn("cannot create the index of the history; keeping it in memory until the next start", "dir", o.Dir, "error", err)
		o.FS = vfs.NewMem()
		err = p.openDatabase(o)
	}
	p.wake = make(chan struct{}, 1)
	return err
}

// openDatabase calls Options.Fail only for errors that come after it has returned.
func (p *postings) openDatabase(o Options) (err error) {
	defer func() {
		if r := recover(); r != nil { // Pebble panics if it cannot write the manifest of a new database.
			err = fmt.Errorf("%v", r)
		}
	}()
	var h *health
	fail := o.Fail
	o.Fail = func(err error) {
		if h.opened.Load() {
			fail(postingsFailed(err))
		}
	}
	h = newHealth(o)
	if err := checkNotDamaged(o); err != nil {
		return err
	}
	db, err := openChecked(o.Dir, postingsOptions(o, h))
	if err != nil {
		return err
	}
	switch value, closer, err := db.Get([]byte(coveredKey)); {
	case errors.Is(err, pebble.ErrNotFound):
	case err != nil:
		return errors.Join(err, db.Close())
	default:
		covered, _ := binary.Uvarint(value)
		p.covered.Store(covered)
		_ = closer.Close() // it only releases the value
	}
	h.opened.Store(true)
	p.db, p.health = db, h
	return nil
}

// postingsFailed hides the cause of an error from errors.Is, because a damaged index does not mean
// that the history is damaged. The next start rebuilds it.
func postingsFailed(err error) error {
	if err == nil || errors.Is(err, syscall.ENOSPC) || errors.Is(err, ErrClosed) {
		return err
	}
	return errors.New("the index of the history failed: " + err.Error())
}

// Applied reports that the state machine has reached index and has stored this many more records.
// The store's own Index cannot be used instead. A transfer omits the records that had expired in
// its snapshot, and a state machine that is still behind that snapshot stores them later.
func (s *Store) Applied(index uint64, records int) {
	if s.postings.waiting.Add(int64(records)) >= recordsPerPass {
		s.UpdatePostings(index)
	}
}

// UpdatePostings indexes the records up to the state machine's log index in the background.
func (s *Store) UpdatePostings(index uint64) {
	s.postings.waiting.Store(0)
	s.postings.target.Store(index)
	async.Signal(s.postings.wake)
}

// PostingsIndex is the log index up to which the records have postings.
func (s *Store) PostingsIndex() uint64 { return s.postings.covered.Load() }

// maintainPostings is the worker.
func (s *Store) maintainPostings() error {
	if err := s.addPostings(); err != nil {
		return err
	}
	return s.expirePostings()
}

// writePostings commits what fill adds to a batch. It fails while the disk is full, because writes
// that stall would stop the node.
func (s *Store) writePostings(fill func(*pebble.Batch) error) error {
	return postingsFailed(s.use(func() error {
		if err := context.Cause(s.postings.health.trouble()); err != nil {
			return err
		}
		if s.stopping() {
			return ErrClosed
		}
		b := s.postings.db.NewBatch()
		defer b.Close() // it only returns the batch to its pool
		if err := fill(b); err != nil {
			return err
		}
		return commit(b)
	}))
}

// addPostings makes one pass, which reads the new records by txid.
func (s *Store) addPostings() error {
	p := &s.postings
	through := p.target.Load()
	if through <= p.covered.Load() {
		return nil
	}
	var (
		found  []posting
		places = map[Term]int{} // in found, of the postings in the present window
		window int64
		terms  []Term
	)
	err := s.walk(View{Index: through}, p.covered.Load(), func(r Record) {
		p.unflushed++
		at := millisOf(r.ID[:])
		if at/windowMillis != window {
			window = at / windowMillis
			clear(places)
		}
		terms = s.opts.Terms(terms[:0], r.Data)
		for _, term := range terms {
			if i, ok := places[term]; ok {
				found[i].last, found[i].expires = at, max(found[i].expires, r.Expires)
			} else {
				places[term], found = len(found), append(found, posting{term, span{at, at}, r.Expires})
			}
		}
	}, func() error {
		return s.writePostings(func(b *pebble.Batch) (err error) {
			var key []byte
			for _, each := range found {
				key = appendPosting(key[:0], each)
				err = errors.Join(err, b.Set(key, nil, nil))
			}
			found = found[:0]
			clear(places)
			return err
		})
	})
	if err == nil {
		err = s.writePostings(func(b *pebble.Batch) error {
			return b.Set([]byte(coveredKey), binary.AppendUvarint(nil, through), nil)
		})
	}
	if err != nil {
		return err
	}
	p.covered.Store(through)
	if p.unflushed < recordsPerFlush {
		return nil
	}
	p.unflushed = 0
	return postingsFailed(s.use(func() error {
		_, err := p.db.AsyncFlush()
		return err
	}))
}

// expirePostings deletes the postings that are no longer needed, and frees their space if there is
// enough. They lie everywhere, because most labels have a term of their own. It therefore reads all
// postings, and waits until enough of them have expired to make that worthwhile.
func (s *Store) expirePostings() (err error) {
	p, before := &s.postings, s.sweptBefore()
	if before <= p.swept || before-p.swept < (s.newest.Load().Time()-before)/postingsReclaimShare {
		return nil
	}
	for from := []byte{postingPrefix}; from != nil && err == nil; {
		err = s.writePostings(func(b *pebble.Batch) error {
			it, err := p.db.NewIter(&pebble.IterOptions{LowerBound: from, UpperBound: []byte{postingPrefix + 1}})
			if err != nil {
				return err
			}
			it.First()
			for read := 0; it.Valid() && read < postingsPerStep && err == nil; it.Next() {
				if read++; parsePosting(it.Key()).expires < before {
					p.deleted++
					err = b.Delete(it.Key(), nil)
				}
			}
			if from = nil; it.Valid() {
				from = bytes.Clone(it.Key())
			}
			return errors.Join(err, it.Close())
		})
	}
	if s.Bytes(); err == nil && p.deleted*bytesPerPosting > p.bytes.Load()/postingsReclaimShare {
		p.deleted = 0
		err = postingsFailed(s.use(func() error {
			return p.db.Compact(s.running, []byte{postingPrefix}, []byte{postingPrefix + 1}, false)
		}))
	}
	if err == nil {
		p.swept = before
	}
	return err
}
