package history

import (
	"encoding/binary"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/decree-tx/decree/fsm/txn"
)

// keyFilter is one bloom filter over all tables of the keys database. A new key then costs one
// cache miss, instead of a probe of each level's own filter. Its size is fixed, so it is only used
// between two sizes of the database: below them it is not worth its memory, and above them it would
// match too many keys. It is built from the tables and never stored.
type keyFilter struct {
	blocks [1 << filterBlockBits][8]atomic.Uint64 // 32 MiB, in cache lines

	// Guarded by Store.flushingKeys. Deleted keys stay in the filter until it is built again.
	added, rebuildAt int
}

const (
	filterBlockBits = 19
	filterProbes    = 4

	// A key takes about 20 bytes. The filter matches 0.04 % of new keys when it holds 10 million,
	// and a fifth when it holds 75 million.
	leastFilteredBytes = 1 << 20
	mostFilteredBytes  = 1500 << 20
	// filterDelay lets a node replay its log before it reads all keys. The next flush builds the filter.
	filterDelay = 10 * time.Second
	// staleKeys may be added before the filter is built again, or as many as it was built with.
	staleKeys = 16 << 20
)

// probe returns the word and the bit of a key hash's nth probe. The hash is a part of a SHA-256.
func (f *keyFilter) probe(hash txn.KeyHash, n int) (*atomic.Uint64, uint64) {
	h := binary.BigEndian.Uint64(hash[:])
	bit := h >> (filterBlockBits + 9*n) % 512
	return &f.blocks[h%(1<<filterBlockBits)][bit/64], 1 << (bit % 64)
}

func (f *keyFilter) add(hash txn.KeyHash) {
	f.added++
	for n := range filterProbes {
		word, bit := f.probe(hash, n)
		word.Or(bit)
	}
}

// mayContain is true for every hash if there is no filter.
func (f *keyFilter) mayContain(hash txn.KeyHash) bool {
	for n := 0; f != nil && n < filterProbes; n++ {
		if word, bit := f.probe(hash, n); word.Load()&bit == 0 {
			return false
		}
	}
	return true
}

// maintainFilter builds, rebuilds or drops the filter, as the size of the keys database demands.
func (s *Store) maintainFilter() error {
	s.Bytes()
	size := s.keyBytes.Load()
	most := int64(mostFilteredBytes)
	if s.filter.Load() == nil {
		most -= most / 5 // a size near the limit must not build one after every compaction
	}
	if size < leastFilteredBytes || size > most {
		s.filter.Store(nil)
		return nil
	}
	s.flushingKeys.Lock() // no key reaches the tables meanwhile
	defer s.flushingKeys.Unlock()
	if old := s.filter.Load(); old != nil && old.added < old.rebuildAt {
		return nil
	}
	f := new(keyFilter)
	err := s.iterate(s.keys, nil, func(it *pebble.Iterator) error {
		for it.First(); it.Valid(); it.Next() {
			if key := it.Key(); len(key) == idBytes {
				f.add(txn.KeyHash(key))
			}
			if f.added%keysPerFlush == 0 && s.stopping() {
				return ErrClosed
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	f.rebuildAt = f.added + max(f.added, staleKeys)
	s.filter.Store(f)
	return nil
}
