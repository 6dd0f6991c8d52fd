package branchtest

import (
	"context"
	"strings"
	"sync"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/transport/branch"
)

// Deadlocks checks that a deadlock between application-run branches ends with a Conflict vote that
// names the cause.
func (k Kit[Tx]) Deadlocks(t *testing.T) {
	t.Run("across databases", func(t *testing.T) {
		t.Parallel()
		// One database sees only a branch that waits for a prepared one, which never ends.
		a := NewApplication(t, k)
		holder, _ := Enlisted()
		if vote, err := a.Pool.Run(t.Context(), "", holder, k.Sell("tea")); err != nil || vote != branch.Yes() {
			t.Fatalf("the holder voted %s, %v", vote, err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), poll.Timeout)
		defer cancel()
		waiter, _ := Enlisted()
		vote, err := a.Pool.Run(ctx, "", waiter, k.Sell("tea"))
		if err != nil || !vote.Retry() || !strings.HasPrefix(vote.Reason(), "lock timeout") {
			t.Errorf("the waiter voted %s, %v", vote, err)
		}
	})
	t.Run("in one database", func(t *testing.T) {
		t.Parallel()
		a := NewApplication(t, k)
		var locked, ended sync.WaitGroup
		locked.Add(2)
		var votes [2]branch.Vote
		for i, items := range [2][2]string{{"tea", "cake"}, {"cake", "tea"}} {
			ended.Go(func() {
				b, _ := Enlisted()
				arrive := sync.OnceFunc(locked.Done)
				defer arrive()
				var err error
				votes[i], err = a.Pool.Run(t.Context(), "", b, func(ctx context.Context, tx Tx) error {
					if err := k.Sell(items[0])(ctx, tx); err != nil {
						return err
					}
					arrive()
					locked.Wait()
					_ = k.Sell(items[1])(ctx, tx) // the vote must not depend on the function returning it
					return nil
				})
				if err != nil {
					t.Error(err)
				}
			})
		}
		ended.Wait()
		loser := votes[0]
		if loser == branch.Yes() {
			loser = votes[1]
		}
		if !loser.Retry() || !strings.Contains(loser.Reason(), "deadlock") {
			t.Errorf("the branches voted %s and %s", votes[0], votes[1])
		}
	})
}
