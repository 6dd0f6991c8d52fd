//test:race

// These tests run in virtual time without a network. They check how long a call waits, that its
// response arrives before the client's deadline and claims no more than is known (R5).
package forward

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/transport/internal/apierr"
)

func local(f func(ctx context.Context) (int, error)) *Call[int] {
	return &Call[int]{TxID: someTxID, Budget: CallBudget, Local: f}
}

func TestCallWithoutALeaderFailsWithNotLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := offline(t)
		start := time.Now()
		_, err := n.Do(t.Context(), local(func(context.Context) (int, error) { t.Error("ran"); return 0, nil }))
		st := wantReason(t, err, codes.Unavailable, apierr.ReasonNotLeader)
		if !slices.ContainsFunc(st.Details(), func(d any) bool { r, _ := d.(*errdetails.RetryInfo); return r.GetRetryDelay().AsDuration() > 0 }) {
			t.Error("no RetryInfo")
		}
		if took := time.Since(start); took < leaderTimeout || took > leaderTimeout+retryCap {
			t.Errorf("waited %s, the bound is %s", took, leaderTimeout)
		}
	})
}

// R5: once an attempt may have run, no later refusal makes the call definite.
func TestOutcomeStaysUnknownAfterLaterRejections(t *testing.T) {
	for _, last := range []error{coordinator.ErrNotLeader, &coordinator.BusyError{RetryAfter: time.Second}} {
		synctest.Test(t, func(t *testing.T) {
			n := offline(t)
			n.leads.Store(true)
			attempts := 0
			_, err := n.Do(t.Context(), local(func(context.Context) (int, error) {
				if attempts++; attempts == 1 {
					return 0, coordinator.ErrOutcomeUnknown
				}
				return 0, last
			}))
			st := wantReason(t, err, codes.DeadlineExceeded, apierr.ReasonOutcomeUnknown)
			if info, _ := apierr.InfoOf(st); info.GetMetadata()["txid"] != someTxID {
				t.Error("the client can't ask again: the txid is missing")
			}
			if attempts < 10 {
				t.Errorf("%d attempts in %s", attempts, CallBudget)
			}
		})
	}
}

func TestBusyGoesStraightToTheClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := offline(t)
		n.leads.Store(true)
		start := time.Now()
		_, err := n.Do(t.Context(), local(func(context.Context) (int, error) {
			return 0, &coordinator.BusyError{What: "full", RetryAfter: time.Second}
		}))
		wantReason(t, err, codes.ResourceExhausted, apierr.ReasonBusy)
		if time.Since(start) != 0 {
			t.Error("it was kept waiting")
		}
	})
}

func TestCallWaitsForTheElectionAndNoLonger(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := offline(t)
		time.AfterFunc(900*time.Millisecond, func() { n.node.believe("n1") }) // elected ...
		time.AfterFunc(920*time.Millisecond, func() { n.leads.Store(true) })
		start := time.Now()
		got, err := n.Do(t.Context(), local(func(context.Context) (int, error) { return 42, nil }))
		if err != nil || got != 42 {
			t.Fatal(got, err)
		}
		if took := time.Since(start); took > 920*time.Millisecond+settlePoll {
			t.Errorf("noticed after %s", took)
		}
	})
}

// A new leader rejects calls for the few milliseconds that it needs to open its epoch. The retry
// must follow quickly, however long the election took.
func TestBackoffResetsAfterAnElection(t *testing.T) {
	for range 20 {
		synctest.Test(t, func(t *testing.T) {
			n := offlineWithTimeout(t, CallBudget)
			elected := 5 * time.Second
			time.AfterFunc(elected, func() {
				n.node.believe("n1")
				n.leads.Store(true)
			})
			start, attempts := time.Now(), 0
			_, err := n.Do(t.Context(), local(func(context.Context) (int, error) {
				if attempts++; attempts <= 2 {
					return 0, cluster.ErrNotLeader
				}
				return 0, nil
			}))
			if took := time.Since(start) - elected; err != nil || took > settlePoll+3*retryBase {
				t.Errorf("answered %s after the election: %v", took, err)
			}
		})
	}
}

// A forwarded call waits on a node that has been elected but is not leading yet. Any other follower
// rejects it immediately.
func TestForwardedCallWaitsForTheEpoch(t *testing.T) {
	passedOn := func(t *testing.T, n *testNode) (time.Duration, error) {
		start := time.Now()
		ctx := metadata.NewIncomingContext(t.Context(), metadata.Pairs(metadataHop, "1"))
		_, err := n.Do(ctx, local(func(context.Context) (int, error) { return 0, nil }))
		return time.Since(start), err
	}
	synctest.Test(t, func(t *testing.T) {
		n := offline(t)
		n.node.believe("n1")
		synctest.Wait()
		time.AfterFunc(40*time.Millisecond, func() { n.leads.Store(true) })
		if took, err := passedOn(t, n); err != nil || took > 40*time.Millisecond+settlePoll {
			t.Errorf("after %s: %v", took, err)
		}
	})
	synctest.Test(t, func(t *testing.T) {
		n := offline(t)
		n.node.believe("n1")
		synctest.Wait()
		took, err := passedOn(t, n)
		wantReason(t, err, codes.Unavailable, apierr.ReasonNotLeader)
		if took != newLeaderTimeout {
			t.Errorf("a node that never leads was waited for %s", took)
		}
		time.AfterFunc(10*time.Millisecond, func() { n.node.believe("n2") })
		if took, err = passedOn(t, n); took != 10*time.Millisecond || err == nil {
			t.Errorf("another was elected, and it took %s: %v", took, err)
		}
		if took, err = passedOn(t, n); took != 0 || err == nil {
			t.Errorf("refused after %s: %v", took, err)
		}
	})
}

// A call that may have run and cannot be retried has an unknown outcome (R5).
func TestNonIdempotentCallIsNotRetriedIfItMayHaveRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := offline(t)
		n.leads.Store(true)
		attempts := 0
		call := local(func(context.Context) (int, error) {
			if attempts++; attempts == 1 {
				return 0, cluster.ErrNotLeader // This attempt definitely did not run.
			}
			return 0, cluster.ErrUnknown
		})
		call.Once = true
		_, err := n.Do(t.Context(), call)
		wantReason(t, err, codes.DeadlineExceeded, apierr.ReasonOutcomeUnknown)
		if attempts != 2 {
			t.Errorf("%d attempts", attempts)
		}
	})
}

// A decision in this node's state is final, even if no leader is reachable.
func TestAppliedDecisionAnswersWhenTimeIsUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := offline(t)
		call := local(nil)
		call.FromState = func() (int, bool) { return 7, true }
		if got, err := n.Do(t.Context(), call); err != nil || got != 7 {
			t.Fatal(got, err)
		}
	})
}

// If delivery outlasts the client's deadline, the node responds before the deadline.
func TestAnswerLeavesBeforeTheDeadline(t *testing.T) {
	for _, timeout := range []time.Duration{10 * time.Millisecond, 200 * time.Millisecond, 5 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			n := offline(t)
			n.leads.Store(true)
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			_, err := n.Do(ctx, local(func(ctx context.Context) (int, error) {
				<-ctx.Done()
				return 1, nil // committed, delivery pending
			}))
			if err != nil || ctx.Err() != nil {
				t.Errorf("timeout %s: %v, %v", timeout, err, ctx.Err())
			}
		})
	}
}

// Split votes make an election take longer than LeaderTimeout. Each round raises the term.
func TestCallWaitsThroughSeveralElectionRounds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := offline(t)
		go func() {
			for range 4 {
				time.Sleep(leaderTimeout * 3 / 4)
				n.node.elections.Add(1)
			}
			n.node.believe("n1")
			time.Sleep(leaderTimeout * 3 / 2) // The new leader applies its backlog.
			n.leads.Store(true)
		}()
		if _, err := n.Do(t.Context(), local(func(context.Context) (int, error) { return 0, nil })); err != nil {
			t.Error(err)
		}
	})
}
