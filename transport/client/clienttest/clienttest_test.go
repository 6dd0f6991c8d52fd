package clienttest_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/decree-tx/decree/transport/client"
	"github.com/decree-tx/decree/transport/client/clienttest"
)

// simulated runs a test in virtual time, which also shows that Close ends every goroutine.
func simulated(t *testing.T, stubs clienttest.Stubs, test func(*testing.T, *clienttest.Simulation)) {
	synctest.Test(t, func(t *testing.T) {
		sim := clienttest.Simulate(stubs)
		defer sim.Close()
		test(t, sim)
	})
}

func payment(key string, cents int) client.Transaction {
	return client.Transaction{Key: key, Labels: map[string]string{"order": key}, Branches: []client.Branch{client.JSON("payments", cents)}}
}

func block(ctx context.Context, sim *clienttest.Simulation, o client.BeginOptions, f func(context.Context, *client.Tx) error) error {
	_, _, err := client.Transact(ctx, sim, o, func(ctx context.Context, tx *client.Tx) (any, error) { return nil, f(ctx, tx) })
	return err
}

func TestSubmittedKeyCommitsOnce(t *testing.T) {
	echo := func(payload client.Value) (any, error) { return payload, nil }
	simulated(t, clienttest.Stubs{"payments": echo}, func(t *testing.T, sim *clienttest.Simulation) {
		for _, replayed := range []bool{false, true} {
			r, err := sim.Submit(t.Context(), payment("1", 5))
			if err != nil || r.Err() != nil || r.Replayed != replayed || r.Results.String() != `payments: "5"` {
				t.Errorf("got %+v, %v", r, err)
			}
		}
		if _, err := sim.Submit(t.Context(), payment("1", 6)); !errors.Is(err, client.ErrKeyReused) {
			t.Errorf("other branches gave %v", err)
		}
		if _, err := sim.BeginWith(t.Context(), client.BeginOptions{Key: "1"}); !errors.Is(err, client.ErrKeyReused) {
			t.Errorf("a block gave %v", err)
		}
		if _, err := sim.AbortKey(t.Context(), "1", client.KeyOptions{}); !errors.Is(err, client.ErrCommitted) {
			t.Errorf("AbortKey gave %v", err)
		}
		if all := sim.Transactions(); len(all) != 1 || all[0].Labels["order"] != "1" || len(sim.Committed()) != 1 {
			t.Errorf("the record is %+v", all)
		}
	})
}

func TestAbortedKeyNeverRuns(t *testing.T) {
	simulated(t, nil, func(t *testing.T, sim *clienttest.Simulation) {
		for key, giveUp := range map[string]func(context.Context, string, client.KeyOptions) (client.Result, error){"1": sim.AbortKey, "2": sim.InquireKey} {
			if r, err := giveUp(t.Context(), key, client.KeyOptions{}); err != nil || r.Outcome != client.Aborted {
				t.Errorf("giving up on %s gave %+v, %v", key, r, err)
			}
			r, err := sim.Submit(t.Context(), payment(key, 5))
			_, beginErr := sim.BeginWith(t.Context(), client.BeginOptions{Key: key})
			if err != nil || r.Outcome != client.Aborted || !errors.Is(beginErr, client.ErrAborted) {
				t.Errorf("key %s gave %+v, %v and %v", key, r, err, beginErr)
			}
		}
	})
}

func TestConcurrentBlocksWithOneKeyCommitOnce(t *testing.T) {
	simulated(t, clienttest.Stubs{"payments": clienttest.Returns(map[string]string{"id": "a"})}, func(t *testing.T, sim *clienttest.Simulation) {
		var callers sync.WaitGroup
		for range 8 {
			callers.Go(func() {
				if id, err := checkout(t.Context(), sim, 1); id != "a" || err != nil {
					t.Errorf("got %q, %v", id, err)
				}
			})
		}
		callers.Wait()
		if got := sim.Committed(); len(got) != 2 {
			t.Errorf("committed %v", got)
		}
	})
}

func TestDeclineHasItsValuesAndIsRetriedOnlyIfItSaysSo(t *testing.T) {
	for retry, wantCalls := range map[bool]int32{false: 1, true: 3} {
		var calls atomic.Int32
		decline := func(client.Value) (any, error) {
			calls.Add(1)
			return nil, &clienttest.Decline{Reason: "no funds", Retry: retry, Values: map[string]int{"code": 51}}
		}
		simulated(t, clienttest.Stubs{"payments": decline}, func(t *testing.T, sim *clienttest.Simulation) {
			err := block(t.Context(), sim, client.BeginOptions{Key: "1", Attempts: 3}, func(ctx context.Context, tx *client.Tx) error {
				return tx.Add(ctx, client.JSON("payments", 5))
			})
			aborted, ok := errors.AsType[*client.AbortedError](err)
			if !ok || aborted.Reason.Values != `{"code":51}` || calls.Load() != wantCalls || len(sim.Committed()) > 0 {
				t.Errorf("with retry %t, got %v after %d calls", retry, err, calls.Load())
			}
		})
	}
}

func TestRepeatedAddsAreRecordedInOrderButARepeatedPrepareIsRefused(t *testing.T) {
	simulated(t, clienttest.Stubs{"payments": clienttest.Returns(nil)}, func(t *testing.T, sim *clienttest.Simulation) {
		err := block(t.Context(), sim, client.BeginOptions{}, func(ctx context.Context, tx *client.Tx) error {
			return errors.Join(tx.Add(ctx, client.JSON("events", 1)), tx.Add(ctx, client.JSON("events", 2)), tx.Add(ctx, client.JSON("events", 1)))
		})
		if want := []clienttest.Branch{{Participant: "events", Payload: "1"}, {Participant: "events", Payload: "2"}, {Participant: "events", Payload: "1"}}; err != nil || !slices.Equal(sim.Committed(), want) {
			t.Errorf("committed %v, %v", sim.Committed(), err)
		}
		err = block(t.Context(), sim, client.BeginOptions{}, func(ctx context.Context, tx *client.Tx) error {
			return errors.Join(tx.AddPrepared(ctx, client.JSON("payments", 1), nil), tx.AddPrepared(ctx, client.JSON("payments", 1), nil))
		})
		if !errors.Is(err, client.ErrDuplicateBranch) {
			t.Errorf("a second prepare gave %v", err)
		}
	})
}

func TestEarlyPrepareWithoutAStubSaysWhatToDo(t *testing.T) {
	simulated(t, nil, func(t *testing.T, sim *clienttest.Simulation) {
		if _, err := checkout(t.Context(), sim, 1); err == nil || !strings.Contains(err.Error(), "give it a stub") {
			t.Errorf("got %v", err)
		}
	})
}

func TestJoinedServiceAddsToItsCallerAndCanAbortIt(t *testing.T) {
	simulated(t, nil, func(t *testing.T, sim *clienttest.Simulation) {
		for failure, want := range map[error]error{nil: nil, errors.New("sold out"): client.ErrAborted} {
			err := block(t.Context(), sim, client.BeginOptions{}, func(ctx context.Context, tx *client.Tx) error {
				joined, err := sim.Join(ctx, tx.Header())
				if err == nil {
					_ = joined.Do(ctx, func(ctx context.Context) error {
						return errors.Join(joined.Add(ctx, client.JSON("events", 1)), failure)
					})
				}
				return err
			})
			if !errors.Is(err, want) {
				t.Errorf("after the joined service returned %v, got %v", failure, err)
			}
		}
		if got := sim.Committed(); len(got) != 1 {
			t.Errorf("committed %v", got)
		}
	})
}
