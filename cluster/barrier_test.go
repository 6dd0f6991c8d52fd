package cluster

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
)

// Concurrent barriers share rounds. A caller never joins a round that started before its call, because it
// would miss entries that were committed in between (R6).
func TestBarriersShareRounds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var rounds atomic.Int64
		result := make(chan error)
		b := sharedRounds{do: func() error { rounds.Add(1); return <-result }}
		var wg sync.WaitGroup
		call := func(want error) {
			wg.Go(func() {
				if err := b.wait(context.Background()); !errors.Is(err, want) {
					t.Errorf("got %v, want %v", err, want)
				}
			})
		}
		first, second := errors.New("first round"), errors.New("second round")
		call(first)
		synctest.Wait() // the first round is running
		for range 100 {
			call(second)
		}
		synctest.Wait()
		if got := rounds.Load(); got != 1 {
			t.Fatalf("%d rounds are running at once, want 1", got)
		}
		result <- first
		result <- second
		wg.Wait()
		if got := rounds.Load(); got != 2 {
			t.Errorf("%d rounds for one caller followed by 100 more, want 2", got)
		}
		b.close()
		if err := b.wait(context.Background()); !errors.Is(err, ErrNotLeader) {
			t.Errorf("after close: %v", err)
		}
	})
}

// A caller whose context is canceled returns while the round is still running.
func TestBarrierReturnsWhenContextIsCanceled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		result := make(chan error)
		b := sharedRounds{do: func() error { return <-result }}
		ctx, cancel := context.WithCancel(context.Background())
		var wg sync.WaitGroup
		wg.Go(func() {
			if err := b.wait(ctx); !errors.Is(err, ErrUnknown) || !errors.Is(err, context.Canceled) {
				t.Errorf("got %v, want ErrUnknown and the context's error", err)
			}
		})
		synctest.Wait()
		cancel()
		wg.Wait()
		result <- nil
		b.close()
	})
}
