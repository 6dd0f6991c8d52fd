package history

import (
	"fmt"

	"github.com/cockroachdb/pebble/v2"
)

// search finds the spans in which the records of a view may have a term of each of some groups.
type search struct {
	iterators []*pebble.Iterator
	groups    []anyOf
}

// anyOf yields the spans of all its sources.
type anyOf []*spanSource

// maxRounds bounds the work of looking for a span that all groups share. The search then settles for
// one millisecond, whose records count against the caller's limit.
const maxRounds = 16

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
func (s *Store) newSearch(v View, groups [][]Term) (*search, error) {
	q := &search{}
	covered := s.postings.covered.Load() // first, so that the iterator has the postings up to it
	indexed, err := s.postings.db.NewIter(nil)
	if err != nil {
		return q, err
	}
	q.iterators = append(q.iterators, indexed)
	for _, group := range groups {
		var sources anyOf
		for _, term := range group {
			sources = append(sources, postingsOf(indexed, term))
		}
		q.groups = append(q.groups, sources)
	}
	if covered >= v.Index {
		return q, nil
	}
	recent, err := s.records.NewIter(&pebble.IterOptions{PointKeyFilters: storedBetween(covered, v.Index)})
	if err != nil {
		return q, err
	}
	q.iterators = append(q.iterators, recent)
	unindexed := &spanSource{unknownSpan, func(at int64) (span, error) {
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
	}}
	for i := range q.groups {
		q.groups[i] = append(q.groups[i], unindexed)
	}
	return q, nil
}

func postingsOf(indexed *pebble.Iterator, term Term) *spanSource {
	return &spanSource{unknownSpan, func(at int64) (span, error) {
		nextWindow := at - at%windowMillis + windowMillis
		for indexed.SeekLT(postingsFrom(term, nextWindow)); indexed.Valid() && indexed.Key()[0] == postingPrefix; indexed.Prev() {
			if p := parsePosting(indexed.Key()); p.term != term {
				break
			} else if p.first <= at {
				return p.span, nil
			}
		}
		return noSpan, postingsFailed(indexed.Error())
	}}
}

// next returns the span to read next, going back from a time, or noSpan. The time must not rise
// from one call to the next.
func (q *search) next(at int64) (shared span, err error) {
	for range maxRounds {
		shared = span{0, at}
		for _, group := range q.groups {
			latest, err := group.next(shared.last)
			if latest == noSpan {
				return noSpan, err
			}
			shared = span{max(shared.first, latest.first), min(shared.last, latest.last)}
		}
		if at = shared.last; shared.first <= at {
			break
		}
	}
	return span{min(shared.first, at), at}, nil
}

// next returns the span that ends last among those that begin at or before a time, or noSpan.
func (sources anyOf) next(at int64) (latest span, err error) {
	latest = noSpan
	for _, source := range sources {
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
