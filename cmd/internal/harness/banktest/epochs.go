package banktest

import (
	"context"
	"sync"
	"time"

	"github.com/decree-tx/decree/fsm/async"
)

// epochPause is how often a node is asked in which epoch it is. An epoch takes a second to
// come about after the one before, so that none is missed; and one that were missed would
// only not be counted.
const epochPause = 100 * time.Millisecond

// epochs are those that were seen: each is a term of Raft whose leader has passed its
// barrier and written the entry that begins its work. The zero epochs are ready; they are
// safe for concurrent use.
type epochs struct {
	mu   sync.Mutex
	seen map[uint64]bool // guarded by mu
}

// see notes an epoch and tells how many failovers there were.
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

// failovers is how many there were.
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
