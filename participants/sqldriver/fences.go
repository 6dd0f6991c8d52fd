package sqldriver

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
)

// maxClusters limits the cache. Outside tests there is normally one cluster. A full cache is
// emptied, and refills from the database.
const maxClusters = 1024

// Fences caches each cluster's stored fence (R8, R11), so that a call needs a round trip only if it
// raises the epoch or the horizon.
type Fences struct {
	// set once by NewFences
	raise   func(ctx context.Context, cluster string, received participants.Fence) (stored participants.Fence, err error)
	log     hclog.Logger
	raising chan struct{} // held while raise runs

	mu     sync.Mutex
	known  map[string]participants.Fence // guarded by mu; has only values that are already stored
	epochs map[string]uint64             // guarded by mu; the last epochs of known, which outlast a Reset
}

// NewFences returns an empty cache. raise must store a cluster's fence unless the database has a
// later epoch, and return the stored fence.
func NewFences(log hclog.Logger, raise func(ctx context.Context, cluster string, received participants.Fence) (stored participants.Fence, err error)) *Fences {
	return &Fences{raise: raise, log: log, raising: make(chan struct{}, 1), known: map[string]participants.Fence{}, epochs: map[string]uint64{}}
}

// Admit makes sure that the database has stored a call's epoch and horizon, and returns the
// resulting fence. It returns ErrStaleEpoch if a later epoch is known. With b.KeepFence it only checks.
func (f *Fences) Admit(ctx context.Context, b participants.Branch) (participants.Fence, error) {
	if fence, cached, err := f.cached(b); cached || err != nil {
		return fence, err
	}
	select {
	case f.raising <- struct{}{}:
		defer func() { <-f.raising }()
	case <-ctx.Done():
		return participants.Fence{}, context.Cause(ctx)
	}
	fence, cached, err := f.cached(b) // another call may have stored it meanwhile
	if cached || err != nil {
		return fence, err
	}
	received, err := fence.Admit(b)
	if err != nil {
		return fence, err
	}
	if b.KeepFence {
		received = participants.Fence{} // raise then only returns the stored one
	}
	stored, err := f.raise(ctx, b.Cluster, received)
	if err != nil {
		return fence, fmt.Errorf("store the fence: %w", err)
	}
	fence = f.Learn(b.Cluster, stored)
	_, err = fence.Admit(b)
	return fence, err
}

// HasSeenEpoch reports whether b's epoch is the one that the database had when it was last asked, even before a Reset.
func (f *Fences) HasSeenEpoch(b participants.Branch) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	epoch, ok := f.epochs[b.Cluster]
	return ok && epoch == b.Epoch
}

// cached returns the cached fence, and whether it already covers the branch's epoch and horizon.
func (f *Fences) cached(b participants.Branch) (participants.Fence, bool, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	fence, known := f.known[b.Cluster]
	next, err := fence.Admit(b)
	return fence, known && next == fence, err
}

// Learn merges a fence that was read from the database into the cache, and returns the result.
func (f *Fences) Learn(cluster string, stored participants.Fence) participants.Fence {
	f.mu.Lock()
	defer f.mu.Unlock()
	known, ok := f.known[cluster]
	if !ok && len(f.epochs) >= maxClusters {
		clear(f.known)
		clear(f.epochs)
	}
	known = participants.Fence{Epoch: max(known.Epoch, stored.Epoch), Horizon: max(known.Horizon, stored.Horizon)}
	f.known[cluster], f.epochs[cluster] = known, known.Epoch
	return known
}

// Reset empties the cache after the database has lost its tables, so that the next
// message stores its fence again.
func (f *Fences) Reset() {
	f.mu.Lock()
	defer f.mu.Unlock()
	clear(f.known)
}

const (
	// forgetBatch is the number of rows that one transaction deletes, which takes a few
	// milliseconds. forgetPause separates the batches, to leave time for other work.
	forgetBatch = 500
	forgetPause = 20 * time.Millisecond
)

// DeleteBatch deletes up to limit rows of a cluster before a horizon, in order, starting at the key
// from. It returns the last key if it reached the limit, and otherwise an empty string.
type DeleteBatch func(ctx context.Context, cluster, from string, before txn.Time, limit int) (next string, err error)

// DeleteExpired deletes each cluster's rows that are older than its horizon in due (R11). It
// returns the currently stored horizons, which the caller passes as due next time. Deletion thus
// lags by one call, which gives a marker insert that read an older fence time to finish.
//
// Each batch continues where the previous one ended, because the database has to step over deleted
// rows for as long as an old snapshot can see them. Each call starts at the first key again, to
// find the rows of branches that were still prepared the last time.
func (f *Fences) DeleteExpired(ctx context.Context, due map[string]txn.Time, some DeleteBatch) map[string]txn.Time {
	for cluster, horizon := range due {
		for from, more := marker.GIDPrefix(cluster), true; more; {
			next, err := some(ctx, cluster, from, horizon, forgetBatch)
			if err != nil && ctx.Err() == nil {
				f.log.Warn("failed to delete records of finished branches; will retry", "cluster", cluster, "error", err)
			}
			from, more = next, err == nil && next != "" && async.Sleep(ctx, forgetPause)
		}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	stored := make(map[string]txn.Time, len(f.known))
	for cluster, fence := range f.known {
		stored[cluster] = fence.Horizon
	}
	return stored
}
