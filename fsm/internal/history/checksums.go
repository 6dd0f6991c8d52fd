package history

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sort"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/decree-tx/decree/fsm/txn"
)

// ErrMismatch is wrapped when records differ from what the replicated state says about them.
var ErrMismatch = errors.New("the transaction history does not match its checksums")

// Checksums say which records a store must have. They are part of the replicated state, so every
// method is deterministic, and the constants below are part of the format.
//
// The records are grouped into periods by the time at which they expire. A period's hash is the sum
// of its records' hashes, so it does not depend on the order in which they are read, and two
// periods can be merged. A period is dropped as a whole, and its records are kept until then.
type Checksums struct {
	after   uint64   // records of entries up to this index are not covered
	from    txn.Time // records that expire before this time are not covered; it never decreases
	periods []period // oldest first; they do not overlap
}

type period struct {
	first, last txn.Time // the earliest and the latest expiry of its records
	sum
}

type sum struct{ count, hash uint64 }

func (s *sum) add(other sum) { s.count, s.hash = s.count+other.count, s.hash+other.hash }

const (
	// periodLength is how much longer than the retention a record may stay on the disk.
	periodLength = time.Minute
	// maxPeriods holds a day of such periods. With a longer retention the periods grow.
	maxPeriods = 2048

	checksumsHead = 2 * 8
	periodBytes   = 4 * 8
)

func sumOf(r Record) sum {
	var d xxhash.Digest
	var head [recordHead]byte
	data := r.Data
	r.Data = nil
	d.Reset()
	_, _ = d.Write(appendRecord(head[:0], r)) // a digest never fails
	_, _ = d.Write(data)
	return sum{count: 1, hash: d.Sum64()}
}

// NewChecksums returns checksums for the records that are stored after a view.
func NewChecksums(v View) *Checksums { return &Checksums{after: v.Index, from: v.Forgotten} }

// Clone returns a copy, or nil for nil.
func (c *Checksums) Clone() *Checksums {
	if c == nil {
		return nil
	}
	return &Checksums{after: c.after, from: c.from, periods: slices.Clone(c.periods)}
}

func (c *Checksums) covers(r Record) bool {
	return c != nil && r.Index > c.after && r.Expires >= c.from
}

// CoversAll reports whether the checksums began with an empty store.
func (c *Checksums) CoversAll() bool { return c != nil && c.after == 0 }

// find returns the place of the first period that ends at or after a time, and whether that period
// contains the time.
func (c *Checksums) find(t txn.Time) (place int, contains bool) {
	place = sort.Search(len(c.periods), func(i int) bool { return c.periods[i].last >= t })
	return place, place < len(c.periods) && c.periods[place].first <= t
}

// Add notes a record that has been stored. It does nothing if c is nil.
func (c *Checksums) Add(r Record) {
	if !c.covers(r) {
		return
	}
	at := r.Expires
	i, contains := c.find(at)
	switch {
	case contains:
	case i > 0 && at.Sub(c.periods[i-1].first) < periodLength:
		i--
		c.periods[i].last = at
	case i < len(c.periods) && c.periods[i].last.Sub(at) < periodLength:
		c.periods[i].first = at
	default:
		c.periods = slices.Insert(c.periods, i, period{first: at, last: at})
	}
	c.periods[i].add(sumOf(r))
	if len(c.periods) > maxPeriods {
		c.mergeClosest()
	}
}

// mergeClosest merges the two adjacent periods that span the least time together.
func (c *Checksums) mergeClosest() {
	span := func(i int) txn.Time { return c.periods[i+1].last - c.periods[i].first }
	best := 0
	for i := range len(c.periods) - 1 {
		if span(i) < span(best) {
			best = i
		}
	}
	c.periods[best].last = c.periods[best+1].last
	c.periods[best].add(c.periods[best+1].sum)
	c.periods = slices.Delete(c.periods, best+1, best+2)
}

// Forget drops the periods whose records have all expired before a time, and reports whether there
// were any. It does nothing if c is nil.
func (c *Checksums) Forget(before txn.Time) (dropped bool) {
	if c == nil {
		return false
	}
	n, contains := c.find(before)
	if contains {
		before = c.periods[n].first
	}
	c.from, c.periods = max(c.from, before), c.periods[n:]
	return n > 0
}

// Encode returns the checksums in the format of format.go, or nil for nil.
func (c *Checksums) Encode() []byte {
	if c == nil {
		return nil
	}
	b := make([]byte, 0, checksumsHead+len(c.periods)*periodBytes)
	b = binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(b, c.after), uint64(c.from))
	for _, p := range c.periods {
		for _, n := range [...]uint64{uint64(p.first), uint64(p.last), p.count, p.hash} {
			b = binary.BigEndian.AppendUint64(b, n)
		}
	}
	return b
}

// DecodeChecksums reads what Encode returned. It returns nil for no bytes.
func DecodeChecksums(b []byte) (*Checksums, error) {
	if len(b) == 0 {
		return nil, nil
	}
	if n := len(b) - checksumsHead; n < 0 || n%periodBytes != 0 || n/periodBytes > maxPeriods {
		return nil, fmt.Errorf("the history's checksums have an invalid length of %d bytes", len(b))
	}
	next := func() uint64 {
		n := binary.BigEndian.Uint64(b)
		b = b[8:]
		return n
	}
	c := &Checksums{after: next(), from: txn.Time(next())}
	for previous := c.from - 1; len(b) > 0; {
		p := period{first: txn.Time(next()), last: txn.Time(next()), sum: sum{count: next(), hash: next()}}
		if p.first <= previous || p.last < p.first {
			return nil, fmt.Errorf("the history's checksums have an invalid period from %d to %d", p.first, p.last)
		}
		c.periods, previous = append(c.periods, p), p.last
	}
	return c, nil
}

// Contents are the records that a store must have for one state of the state machine.
type Contents struct {
	View                 // includes the expired records that Checksums still cover
	Checksums *Checksums // nil if the cluster's level has none
}

// ContentsOf combines a state's view with its checksums, which may be nil.
func ContentsOf(v View, c *Checksums) Contents {
	if c != nil {
		v.Forgotten = c.from
	}
	return Contents{View: v, Checksums: c}
}

// Counts are the numbers of records that were read.
type Counts struct {
	Verified uint64
	// Unverified records were stored before the cluster's level had checksums.
	Unverified uint64
}

// tally adds up records in order to compare them with checksums.
type tally struct {
	Counts
	want  *Checksums // may be nil
	sums  []sum      // one for each period of want
	stray error      // about the first thing that belongs to no period
}

func newTally(want *Checksums) *tally {
	t := &tally{want: want}
	if want != nil {
		t.sums = make([]sum, len(want.periods))
	}
	return t
}

func (t *tally) addRecord(r Record) {
	if !t.want.covers(r) {
		t.Unverified++
		return
	}
	t.addAt(r.Expires, sumOf(r))
}

// addEarlier counts the records that an earlier state's checksums cover, without reading them.
// Periods only grow and merge, so each earlier period lies within a later one or has been dropped.
func (t *tally) addEarlier(c *Checksums) {
	if c == nil || t.want == nil {
		return
	}
	for _, p := range c.periods {
		if p.first >= t.want.from {
			t.addAt(p.first, p.sum)
		}
	}
}

func (t *tally) addAt(expires txn.Time, s sum) {
	t.Verified += s.count
	if i, contains := t.want.find(expires); contains {
		t.sums[i].add(s)
	} else if t.stray == nil {
		t.stray = fmt.Errorf("%w: it has an unexpected transaction that ended at %s", ErrMismatch, formatTime(expires))
	}
}

// check compares the periods that begin at or after a time.
func (t *tally) check(from txn.Time) error {
	for i, got := range t.sums {
		p := t.want.periods[i]
		if p.first < from || got == p.sum {
			continue
		}
		when := fmt.Sprintf("that ended between %s and %s", formatTime(p.first), formatTime(p.last))
		if got.count != p.count {
			return fmt.Errorf("%w: it has %d transactions %s instead of %d", ErrMismatch, got.count, when, p.count)
		}
		return fmt.Errorf("%w: the content of the %d transactions %s has changed", ErrMismatch, p.count, when)
	}
	return t.stray
}

func formatTime(t txn.Time) string { return t.Std().UTC().Format(time.RFC3339) }
