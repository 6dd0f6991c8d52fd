package history

import (
	"fmt"

	"github.com/cockroachdb/pebble/v2"
)

// search finds the spans in which the records of a view may have one of some terms.
type search struct {
	iterators []*pebble.Iterator
	sources   []spanSource
}

// spanSource yields the spans of one term, or those of the records that have no postings yet.
type spanSource struct {
	span
	// find returns the span that ends last among those that begin at or before a time, or noSpan.
	find func(at int64) (span, error)
}

var (
	noSpan      = span{-1, -1}
	unknownSpan = span{1 << 48, 1 << 48} // after every txid
)

// newSearch must be called within Store.use. The caller must close the search, also after an error.
func (s *Store) newSearch(v View, terms []Term) (*search, error) {
	q := &search{}
	covered := s.postings.covered.Load() // first, so that the iterator has the postings up to it
	indexed, err := s.postings.db.NewIter(nil)
	if err != nil {
		return q, err
	}
	q.iterators = append(q.iterators, indexed)
	for _, term := range terms {
		q.sources = append(q.sources, spanSource{unknownSpan, func(at int64) (span, error) {
			nextWindow := at - at%windowMillis + windowMillis
			for indexed.SeekLT(postingsFrom(term, nextWindow)); indexed.Valid() && indexed.Key()[0] == postingPrefix; indexed.Prev() {
				if p := parsePosting(indexed.Key()); p.term != term {
					break
				} else if p.first <= at {
					return p.span, nil
				}
			}
			return noSpan, postingsFailed(indexed.Error())
		}})
	}
	if covered >= v.Index {
		return q, nil
	}
	recent, err := s.records.NewIter(&pebble.IterOptions{PointKeyFilters: storedBetween(covered, v.Index)})
	if err != nil {
		return q, err
	}
	q.iterators = append(q.iterators, recent)
	q.sources = append(q.sources, spanSource{unknownSpan, func(at int64) (span, error) {
		for recent.SeekLT(firstKeyAt(at + 1)); recent.Valid(); recent.Prev() {
			r, err := recordAt(recent)
			if err != nil {
				return noSpan, err
			}
			if last := millisOf(r.ID[:]); r.Index > covered {
				return span{last - last%windowMillis, last}, nil
			}
		}
		return noSpan, recent.Error()
	}})
	return q, nil
}

// next returns the span to read next, going back from a time, or noSpan. The time must not rise
// from one call to the next.
func (q *search) next(at int64) (latest span, err error) {
	latest = noSpan
	for i := range q.sources {
		source := &q.sources[i]
		if source.first > at {
			if source.span, err = source.find(at); err != nil {
				return noSpan, fmt.Errorf("search the history: %w", err)
			}
		}
		if source.last > latest.last {
			latest = source.span
		}
	}
	return latest, nil
}

func (q *search) close() {
	for _, it := range q.iterators {
		_ = it.Close() // it repeats an error that next has returned
	}
}
