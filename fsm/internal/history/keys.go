package history

import (
	"errors"
	"sync"

	"github.com/cockroachdb/pebble/v2"

	"github.com/decree-tx/decree/fsm/txn"
)

// keysPerFlush is how many keys collect in memory before they are written as one table.
const keysPerFlush = 64 << 10

// recentKeys holds the txids of keyed records until they are in a table of the keys database.
// Every new key is looked up on every node, and a search in Pebble's memtable misses the
// processor's cache at each step. It took a third of a follower's time; a hash map does not.
type recentKeys struct {
	mu      sync.Mutex
	filling *keySet // guarded by mu
	sealed  *keySet // guarded by mu: being flushed; nil for none
	// tables reads all keys that are in neither set. It is kept between lookups, because opening
	// each table's iterator costs more than asking its bloom filter. Guarded by mu; may be nil.
	tables *pebble.Iterator
}

// keySet is a multimap without pointers, so that the garbage collector skips it.
type keySet struct {
	last map[[keyHashBytes]byte]int32 // by key hash: 1 + the index in runs of its last run
	runs []keyRun
}

type keyRun struct {
	id      txn.TxID
	earlier int32 // 1 + the index of the previous run with the same hash; 0 for none
}

func (k *keySet) appendRuns(ids []txn.TxID, like txn.TxID) []txn.TxID {
	if k == nil {
		return ids
	}
	for n := k.last[like.KeyHash()]; n > 0; n = k.runs[n-1].earlier {
		ids = append(ids, k.runs[n-1].id)
	}
	return ids
}

// add adds the records that have a key, and reports whether a flush is due.
func (r *recentKeys) add(records []Record) (due bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, record := range records {
		if !record.Keyed {
			continue
		}
		if r.filling == nil {
			r.filling = &keySet{last: map[[keyHashBytes]byte]int32{}}
		}
		k, hash := r.filling, record.ID.KeyHash()
		k.runs = append(k.runs, keyRun{id: record.ID, earlier: k.last[hash]})
		k.last[hash] = int32(len(k.runs))
	}
	return r.filling != nil && len(r.filling.runs) >= keysPerFlush
}

// seal returns the set to flush next, which is the last one again if its flush has failed.
func (r *recentKeys) seal() (k *keySet, again bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.sealed != nil {
		return r.sealed, true
	}
	r.sealed, r.filling = r.filling, nil
	return r.sealed, false
}

func (r *recentKeys) dropSealed() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.sealed = nil
	r.closeTables()
}

// refresh releases the tables that compactions have replaced.
func (r *recentKeys) refresh() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.closeTables()
}

func (r *recentKeys) closeTables() {
	if r.tables != nil {
		_ = r.tables.Close() // it repeats an error that Runs has returned
		r.tables = nil
	}
}

// Runs returns the txids of all owners for the same idempotency key as like (see txn.KeyedID). They
// are unordered and may contain duplicates. Runs does not apply a view, so use Get to check that a
// txid is visible.
func (s *Store) Runs(like txn.TxID) (ids []txn.TxID, err error) {
	err = s.use(func() error {
		k := &s.recent
		k.mu.Lock()
		defer k.mu.Unlock()
		ids = k.sealed.appendRuns(k.filling.appendRuns(nil, like), like)
		if !s.filter.Load().mayContain(like.KeyHash()) {
			return nil
		}
		if k.tables == nil {
			k.tables, err = s.keys.NewIter(&pebble.IterOptions{
				OnlyReadGuaranteedDurable: true, // skips the memtables
				// Pebble skips the bloom filters of its largest level by default. They spare each new key
				// a block read for as long as they fit in the cache.
				UseL6Filters: s.keyBytes.Load() < filteredKeyBytes,
			})
			if err != nil {
				return err
			}
		}
		it := k.tables
		for it.SeekPrefixGE(like[keyHashAt:]); it.Valid(); it.Next() {
			run, err := parseRunKey(it.Key())
			if err != nil {
				return err
			}
			ids = append(ids, run)
		}
		return it.Error()
	})
	return ids, err
}

// flushKeys makes the keys that were added before the call durable. It also saves synced as the
// store's index for the next restart. All records up to that index must already be durable.
func (s *Store) flushKeys(synced uint64) error {
	s.flushingKeys.Lock()
	defer s.flushingKeys.Unlock()
	for again := true; again; {
		var set *keySet
		set, again = s.recent.seal()
		var err error
		if again {
			err = s.flush(s.keys) // its batch is in a memtable already
		} else {
			if synced > 0 && synced >= s.synced.index { // calls may overtake each other
				s.synced.index, s.synced.inRecords = synced, true
			}
			s.synced.deleted = max(s.synced.deleted, txn.Time(s.deletedBefore.Load()))
			if err = s.writeKeys(set); err == nil {
				err = s.flush(s.keys)
			}
		}
		if err != nil {
			return err
		}
		if f := s.filter.Load(); f != nil && set != nil {
			for _, run := range set.runs {
				f.add(run.id.KeyHash())
			}
		}
		s.recent.dropSealed()
	}
	return nil
}

// writeKeys writes a set, which may be nil, and the synced index in one atomic batch.
func (s *Store) writeKeys(set *keySet) error {
	return s.use(func() error {
		b := s.keys.NewBatch()
		defer b.Close() // it only returns the batch to its pool
		err := b.Set([]byte(syncedKey), s.synced.encode(), nil)
		if set != nil {
			var key []byte
			for _, run := range set.runs {
				key = appendRunKey(key[:0], run.id)
				err = errors.Join(err, b.Set(key, nil, nil))
			}
		}
		if err != nil {
			return err
		}
		return commit(b)
	})
}
