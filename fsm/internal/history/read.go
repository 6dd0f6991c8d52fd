package history

import (
	"bytes"
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"github.com/decree-tx/decree/fsm/txn"
)

// Get returns the data of a transaction, or nil if the view has none. The caller owns the data.
func (s *Store) Get(v View, id txn.TxID) (data []byte, err error) {
	// A new txid is nearly always greater than all finished ones, and then costs no read.
	if v.Index == 0 || s.newest.Load().Before(id) {
		return nil, nil
	}
	bounds := &pebble.IterOptions{LowerBound: recordKey(id, 0), UpperBound: recordKey(id, v.Index+1)}
	err = s.iterate(s.records, bounds, func(it *pebble.Iterator) error {
		if !it.Last() {
			return nil
		}
		r, err := recordAt(it)
		if err == nil && v.shows(r) {
			data = bytes.Clone(r.Data)
		}
		return err
	})
	return data, err
}

// missesPerVisit is how many records without the terms Descend reads for each one that it visits.
// Reading them takes about as long as the caller needs to decode one.
const missesPerVisit = 16

// Descend visits the transactions of a view whose id is at most from, the greatest first, until
// visit returns false. It skips most transactions that lack all terms of one of the groups. It
// includes some of those, and expired ones, so that the caller can bound its work. The record's data
// is valid only during the call, which must not use the store.
func (s *Store) Descend(v View, from txn.TxID, groups [][]Term, visit func(Record) bool) error {
	if v.Index == 0 {
		return nil
	}
	return s.iterate(s.records, &pebble.IterOptions{UpperBound: recordKey(from, v.Index+1)}, func(it *pebble.Iterator) error {
		if len(groups) == 0 {
			return descend(it, v, func(int64) (span, error) { return span{0, unknownSpan.last}, nil }, visit)
		}
		q, err := s.newSearch(v, groups)
		defer q.close()
		if err != nil {
			return err
		}
		var has []Term
		lacks := func(group []Term) bool {
			return !slices.ContainsFunc(group, func(t Term) bool { return slices.Contains(has, t) })
		}
		misses := 0
		return descend(it, v, q.next, func(r Record) bool {
			has = s.opts.Terms(has[:0], r.Data)
			if !slices.ContainsFunc(groups, lacks) {
				return visit(r)
			}
			misses++
			return misses%missesPerVisit != 0 || visit(r)
		})
	})
}

// descend visits the latest version of each transaction in the spans that next returns. All
// versions of a transaction are in the same millisecond, so a span never separates them.
func descend(it *pebble.Iterator, v View, next func(at int64) (span, error), visit func(Record) bool) error {
	var last txn.TxID
	within := unknownSpan
	for it.Last(); it.Valid(); {
		r, err := recordAt(it)
		if err != nil {
			return err
		}
		if at := millisOf(r.ID[:]); at < within.first {
			if within, err = next(at); within == noSpan {
				return err
			}
			if within.last < at {
				it.SeekLT(firstKeyAt(within.last + 1))
				continue
			}
		}
		if r.Index <= v.Index && r.ID != last { // otherwise it is a later or an earlier version
			if last = r.ID; !visit(r) {
				break
			}
		}
		it.Prev()
	}
	return nil
}

// walk visits the records of a view that were stored after a log index, by id. It calls pause after
// every frameBytes or so, and at the end. A record's data is valid only during visit, which must not
// use the store. Each stretch has an iterator of its own, so that a long pause does not keep
// replaced files on the disk.
func (s *Store) walk(v View, after uint64, visit func(Record), pause func() error) error {
	return s.walkFrom(nil, v, after, visit, func([]byte) error { return pause() })
}

// walkFrom is a walk that starts at a key. pause gets the key at which it continues, or nil at the end.
func (s *Store) walkFrom(key []byte, v View, after uint64, visit func(Record), pause func(next []byte) error) error {
	o := &pebble.IterOptions{LowerBound: key, PointKeyFilters: storedBetween(after, v.Index)}
	for more := after < v.Index; more; {
		err := s.iterate(s.records, o, func(it *pebble.Iterator) error {
			it.First()
			for read := 0; it.Valid() && read < frameBytes; it.Next() {
				r, err := recordAt(it)
				if err != nil {
					return err
				}
				if read += recordHead + len(r.Data); r.Index > after && v.shows(r) {
					visit(r)
				}
			}
			o.LowerBound = nil
			if more = it.Valid(); more {
				o.LowerBound = bytes.Clone(it.Key())
			}
			return nil
		})
		if err != nil {
			return fmt.Errorf("read the history: %w", err)
		}
		if err := pause(o.LowerBound); err != nil {
			return err
		}
	}
	return nil
}
