package leader

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

// PollInterval is how often a rare wait checks its condition, so that the busy paths need not signal it.
const PollInterval = 5 * time.Millisecond

// MaxBulk bounds the branches of one bulk action (R14).
const MaxBulk = 1000

// EachBranch runs an action on up to MaxBulk branches concurrently, so that their commands share log
// entries. Batches go before the others, which may be their members. It returns the result for each branch, or the error
// of a command that the log has not answered.
func (e *Env) EachBranch(ctx context.Context, ids []txn.BranchID, act func(context.Context, *txn.Transaction, int) error) ([]error, error) {
	ctx, done, err := e.Enter(ctx)
	if err != nil {
		return nil, err
	}
	defer done()
	skipped := make([]error, len(ids))
	var work sync.WaitGroup
	for _, batches := range []bool{true, false} {
		for i, id := range ids {
			if id.ID.IsBatch() != batches {
				continue
			}
			tx, err := e.DecidedBranch(id)
			if skipped[i] = err; err == nil {
				work.Go(func() { skipped[i] = act(ctx, tx, id.Branch) })
			}
		}
		work.Wait()
	}
	for _, err := range skipped {
		if errors.Is(err, ErrOutcomeUnknown) || errors.Is(err, ErrNotLeader) {
			return nil, err
		}
	}
	return skipped, nil
}

// MaxParallel limits the concurrent calls of ForEach.
const MaxParallel = 16

// ForEach calls visit for each item, up to MaxParallel at a time, and waits for the calls.
// It starts no more once ctx has ended.
func ForEach[P any](ctx context.Context, items []P, visit func(P)) {
	var visits sync.WaitGroup
	defer visits.Wait()
	slots := make(chan struct{}, MaxParallel)
	for _, item := range items {
		select {
		case slots <- struct{}{}:
		case <-ctx.Done():
			return
		}
		visits.Go(func() {
			defer func() { <-slots }()
			visit(item)
		})
	}
}

// Unwrap returns the C that a command is or wraps, or else the zero value.
func Unwrap[C txn.Command](command txn.Command) C {
	c, _ := command.(C)
	if outer, ok := command.(interface{ Wrapped() any }); ok {
		c, _ = outer.Wrapped().(C)
	}
	return c
}
