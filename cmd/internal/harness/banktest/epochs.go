package banktest

import (
	"context"
	"sync"
	"time"

	"github.com/decree-tx/decree/fsm/support/async"
)

// epochPause is the interval for polling a node's epoch. Epochs are about a second apart, so
// polling should see them all. Missing one would only lower the count.
const epochPause = 100 * time.Millisecond

// epochs is the set of observed epochs. An epoch is a Raft term whose leader has passed its barrier
// and logged its first entry. The zero value is ready to use, and is safe for concurrent use.
type epochs struct {
	mu   sync.Mutex
	seen map[uint64]bool // guarded by mu
}

// see records an epoch and returns the number of failovers so far.
func (e *epochs) see(epoch uint64) int {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.seen == nil {
		e.seen = map[uint64]bool{}
	}
	if epoch != 0 {
		e.seen[epoch] = true
	}
	return max(0, len(e.seen)-1)
}

// failovers returns the number of failovers so far.
func (e *epochs) failovers() int { return e.see(0) }

// watchEpochs asks every node for its epoch until ctx ends, and calls end when there were
// enough failovers.
func (r *run) watchEpochs(ctx context.Context, goal int, end func()) {
	var asking sync.WaitGroup
	for _, n := range r.cluster.Nodes {
		asking.Go(func() {
			for async.Sleep(ctx, epochPause) {
				status, err := r.cluster.Status(ctx, n)
				if err == nil && r.epochs.see(status.GetEpoch()) >= goal {
					end()
				}
			}
		})
	}
	asking.Wait()
}
