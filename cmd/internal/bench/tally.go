package bench

import (
	"sync"
	"sync/atomic"
	"time"

	hdr "github.com/HdrHistogram/hdrhistogram-go"
)

// Latencies are recorded in microseconds with three significant digits, up to ten minutes. Calls
// time out long before that.
const (
	longestLatency = int64(10 * time.Minute / time.Microsecond)
	latencyDigits  = 3
)

func newHistogram() *hdr.Histogram { return hdr.New(1, longestLatency, latencyDigits) }

// answer is the result that a client received for one transaction.
type answer uint8

const (
	committed answer = iota
	aborted
	failed // no outcome: refused, or not known in time
	answers
)

// counted holds the load's results for one interval.
type counted struct {
	answers [answers]uint64
	shed    uint64         // not started because too many were in flight
	latency *hdr.Histogram // of committed and aborted ones
	fault   error          // the most recent failure
}

func newCounted() *counted { return &counted{latency: newHistogram()} }

// add merges the counts of another interval.
func (c *counted) add(other *counted) {
	for i, n := range other.answers {
		c.answers[i] += n
	}
	c.shed += other.shed
	c.latency.Merge(other.latency)
	if other.fault != nil {
		c.fault = other.fault
	}
}

func (c *counted) reset() {
	c.answers, c.shed, c.fault = [answers]uint64{}, 0, nil
	c.latency.Reset()
}

// done returns the number of transactions with an outcome.
func (c *counted) done() uint64 { return c.answers[committed] + c.answers[aborted] }

// shards keep clients from waiting for one another when they record.
const shards = 16

// tally counts the clients' results. It is safe for concurrent use.
type tally struct {
	next   atomic.Uint64 // which shard
	shards [shards]shard
}

type shard struct {
	mu  sync.Mutex
	now *counted // since the last cut; guarded by mu
	_   [40]byte // the next shard's lock is on another cache line
}

func newTally() *tally {
	t := &tally{}
	for i := range t.shards {
		t.shards[i].now = newCounted()
	}
	return t
}

// record counts an outcome and its latency.
func (t *tally) record(a answer, took time.Duration) {
	s := &t.shards[t.next.Add(1)%shards]
	s.mu.Lock()
	defer s.mu.Unlock()
	s.now.answers[a]++
	us := min(max(took.Microseconds(), 1), longestLatency)
	s.now.latency.RecordValue(us)
}

// shedOne counts a transaction that was due and not begun.
func (t *tally) shedOne() {
	s := &t.shards[0]
	s.mu.Lock()
	defer s.mu.Unlock()
	s.now.shed++
}

// fail counts a transaction without an outcome.
func (t *tally) fail(err error) {
	s := &t.shards[0]
	s.mu.Lock()
	defer s.mu.Unlock()
	s.now.answers[failed]++
	s.now.fault = err
}

// cut returns what was counted since the last cut.
func (t *tally) cut() *counted {
	all := newCounted()
	for i := range t.shards {
		s := &t.shards[i]
		s.mu.Lock()
		all.add(s.now)
		s.now.reset()
		s.mu.Unlock()
	}
	return all
}
