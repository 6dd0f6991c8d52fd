// Package requeststats decides whether most recent requests of one kind have failed.
//
// The recent requests are those of the last ten seconds. If those include neither five failures
// nor five successes, earlier requests are added until they do, so that the rule also works for a
// client that sends one request a minute. The caller supplies the time.
package requeststats

import (
	"cmp"
	"slices"
	"sync"
	"time"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

const (
	// Enough is the fewest failures that are unlikely to be typing mistakes.
	Enough = 5
	// span is short so that earlier successes cannot hide an outage for long.
	span = 10 * time.Second
	// maxAge is how long a request can count at all.
	maxAge = 15 * time.Minute
	// Failures have stopped when quietGaps of their usual gaps have passed without another, but
	// not before minQuiet, which is longer than a transaction's default timeout.
	quietGaps = 3
	minQuiet  = 20 * time.Second
	// kept buckets cover span, and hold at least 2*Enough requests because none is empty.
	kept = max(int(span/time.Second), 2*Enough)
)

// Failure is why a request failed. The zero Failure is a success.
type Failure struct {
	Reason  string // from a fixed set
	Message string
}

// bucket counts the requests of one second, which begins with the first of them.
type bucket struct {
	start     time.Time
	succeeded uint64
	failures  []failureCount
}

type failureCount struct {
	Failure // the latest with its reason
	count   uint64
}

// Window holds the recent results of one kind of request. Its zero value is ready, and it is safe
// for concurrent use.
type Window struct {
	mu          sync.Mutex
	buckets     [kept]bucket // guarded by mu: the newest first
	lastFailure time.Time    // guarded by mu
}

// Add records the result of one request. It does not allocate for a success.
func (w *Window) Add(now time.Time, f Failure) {
	w.mu.Lock()
	defer w.mu.Unlock()
	b := &w.buckets[0]
	if b.start.IsZero() || now.Sub(b.start) >= time.Second {
		copy(w.buckets[1:], w.buckets[:])
		*b = bucket{start: now}
	}
	if f.Reason == "" {
		b.succeeded++
		return
	}
	w.lastFailure = now
	i := slices.IndexFunc(b.failures, func(c failureCount) bool { return c.Reason == f.Reason })
	if i < 0 {
		i, b.failures = len(b.failures), append(b.failures, failureCount{})
	}
	b.failures[i] = failureCount{f, b.failures[i].count + 1}
}

// Failing returns the counts of the recent requests if more than half of them have failed and the
// failures have not stopped. Otherwise it returns nil. The count can be less than Enough, because
// the failures of several nodes add up.
func (w *Window) Failing(now time.Time) *decreev1.FailingRequests {
	w.mu.Lock()
	defer w.mu.Unlock()
	var (
		failures          []*decreev1.RequestFailure
		failed, succeeded uint64
		first             time.Time // of the failures
	)
	for _, b := range w.buckets {
		age := now.Sub(b.start)
		if b.start.IsZero() || age > maxAge || age > span && max(failed, succeeded) >= Enough {
			break
		}
		succeeded += b.succeeded
		for _, c := range b.failures {
			failed, first = failed+c.count, b.start
			failures = Merge(failures, &decreev1.RequestFailure{Reason: c.Reason, Count: c.count, Message: c.Message})
		}
	}
	if failed <= succeeded {
		return nil
	}
	gap := w.lastFailure.Sub(first) / time.Duration(max(1, failed-1))
	if now.Sub(w.lastFailure) > max(minQuiet, quietGaps*gap) {
		return nil
	}
	return &decreev1.FailingRequests{Total: failed + succeeded, Failures: failures}
}

// Merge adds f to a list that has one entry for each reason, the most common first. It keeps the
// first message of each reason, and does not keep or change f.
func Merge(list []*decreev1.RequestFailure, f *decreev1.RequestFailure) []*decreev1.RequestFailure {
	i := slices.IndexFunc(list, func(have *decreev1.RequestFailure) bool { return have.GetReason() == f.GetReason() })
	if i < 0 {
		i, list = len(list), append(list, &decreev1.RequestFailure{Reason: f.GetReason()})
	}
	list[i].Count += f.GetCount()
	list[i].Message = cmp.Or(list[i].GetMessage(), f.GetMessage())
	slices.SortStableFunc(list, func(a, b *decreev1.RequestFailure) int { return cmp.Compare(b.GetCount(), a.GetCount()) })
	return list
}
