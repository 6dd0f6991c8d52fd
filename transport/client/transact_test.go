package client_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/uuid"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"github.com/decree-tx/decree/fsm/group"
	"github.com/decree-tx/decree/fsm/txn"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

var (
	keyInProgress  = refusal(codes.Aborted, "KEY_IN_PROGRESS", time.Second)
	alreadyAborted = refusal(codes.Aborted, "TRANSACTION_ABORTED", 0)
)

// recordedNode starts one scripted node in virtual time. Like a released server, the node
// ignores the fields that enlist in Begin or prepare early. The slice collects the client's
// Begin, Enlist, Commit and Abort requests.
func recordedNode(t *testing.T, steps ...step) (*client.Client, *[]any) {
	t.Helper()
	var requests []any
	record := func(ctx context.Context, method string, req, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
		if strings.Contains(method, ".Transactions/") {
			requests = append(requests, req)
		}
		return invoke(ctx, method, req, reply, conn, options...)
	}
	listeners, dial := listenInMemory(t, 1)
	nodes, c := startOn(t, listeners, false, grpc.WithContextDialer(dial), grpc.WithChainUnaryInterceptor(record))
	nodes[0].script(steps...)
	return c, &requests
}

func methods(requests []any) string {
	var names []string
	for _, req := range requests {
		names = append(names, strings.TrimSuffix(strings.TrimPrefix(fmt.Sprintf("%T", req), "*decreev1."), "Request"))
	}
	return strings.Join(slices.Compact(names), " ")
}

func TestTransactReportsEachOutcomeWithItsOwnError(t *testing.T) {
	errOwn := errors.New("out of stock")
	damaged := func(outcome decreev1.Outcome) step {
		return func(context.Context, *node) (*decreev1.Result, error) {
			return &decreev1.Result{Outcome: outcome, Damage: decreev1.Receipt_RECEIPT_HEURISTIC_HAZARD}, nil
		}
	}
	byClient, byTimeout := abort(decreev1.AbortCode_ABORT_CODE_CLIENT), abort(decreev1.AbortCode_ABORT_CODE_TIMEOUT)
	kinds := []error{errOwn, client.ErrAborted, client.ErrOutcomeUnknown, client.ErrDamaged, client.ErrTooLarge}
	for name, c := range map[string]struct {
		returns error
		steps   []step // after Begin
		want    []error
		calls   string
	}{
		"commit":                  {nil, nil, nil, "Begin Commit"},
		"no vote":                 {nil, []step{abort(decreev1.AbortCode_ABORT_CODE_VOTE)}, []error{client.ErrAborted}, "Begin Commit"},
		"aborted before Commit":   {nil, []step{answer(alreadyAborted), byTimeout}, []error{client.ErrAborted}, "Begin Commit Abort"},
		"lost response":           {nil, []step{answer(outcomeUnknown)}, nil, "Begin Commit"},
		"no response at all":      {nil, slices.Repeat([]step{answer(outcomeUnknown)}, 5000), []error{client.ErrOutcomeUnknown}, "Begin Commit"},
		"rejected Commit":         {nil, []step{answer(refusal(codes.InvalidArgument, "PAYLOAD_TOO_LARGE", 0)), byClient}, []error{client.ErrTooLarge}, "Begin Commit Abort"},
		"damaged commit":          {nil, []step{damaged(decreev1.Outcome_OUTCOME_COMMITTED)}, []error{client.ErrDamaged}, "Begin Commit"},
		"damaged abort":           {errOwn, []step{damaged(decreev1.Outcome_OUTCOME_ABORTED)}, []error{client.ErrDamaged}, "Begin Abort"},
		"own error":               {errOwn, []step{byClient}, []error{errOwn}, "Begin Abort"},
		"own error after timeout": {errOwn, []step{byTimeout}, []error{errOwn, client.ErrAborted}, "Begin Abort"},
		"own error, cluster down": {errOwn, slices.Repeat([]step{answer(outcomeUnknown)}, 5000), []error{errOwn}, "Begin Abort"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				decree, requests := recordedNode(t, append([]step{nil}, c.steps...)...)
				// The context has no deadline, so only the library's own bounds end the retries.
				_, _, err := client.Transact(t.Context(), decree, client.BeginOptions{Timeout: time.Second},
					func(context.Context, *client.Tx) (int, error) { return 1, c.returns })
				for _, kind := range kinds {
					if want := slices.Contains(c.want, kind); errors.Is(err, kind) != want {
						t.Errorf("errors.Is(%v, %q) is not %t", err, kind, want)
					}
				}
				if got := methods(*requests); got != c.calls || (err == nil) != (c.want == nil) {
					t.Errorf("calls %q and error %v, want calls %q", got, err, c.calls)
				}
			})
		})
	}
}

func TestTransactAbortsWhenTheContextIsCanceled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		decree, requests := recordedNode(t, nil, abort(decreev1.AbortCode_ABORT_CODE_CLIENT))
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		_, _, err := client.Transact(ctx, decree, client.BeginOptions{}, func(context.Context, *client.Tx) (int, error) {
			cancel()
			return 1, nil
		})
		if got := methods(*requests); !errors.Is(err, context.Canceled) || got != "Begin Abort" {
			t.Errorf("calls %q, error %v", got, err)
		}
	})
}

func TestBeginWaitsForAKeyInProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		decree, requests := recordedNode(t, answer(keyInProgress), answer(outcomeUnknown), answer(keyInProgress), nil, nil)
		for range 2 {
			if _, err := decree.BeginWith(t.Context(), client.BeginOptions{Key: "order-1"}); err != nil {
				t.Fatal(err)
			}
		}
		var secrets []string
		for _, req := range *requests {
			secrets = append(secrets, req.(*decreev1.BeginRequest).GetSecret())
		}
		if len(secrets) != 5 || len(slices.Compact(slices.Clone(secrets))) != 2 || secrets[3] == secrets[4] {
			t.Errorf("secrets %q, want one for the four tries of the first attempt and another for the second", secrets)
		}
	})
}

func TestBeginStopsWaitingForAKeyInProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		decree, _ := recordedNode(t, slices.Repeat([]step{answer(keyInProgress)}, 500)...)
		for _, ctx := range []context.Context{within(t, 5*time.Second), t.Context()} {
			_, err := decree.BeginWith(ctx, client.BeginOptions{Key: "order-1"})
			if !errors.Is(err, client.ErrKeyInProgress) || errors.Is(err, client.ErrOutcomeUnknown) {
				t.Errorf("got %v, want ErrKeyInProgress", err)
			}
		}
	})
}

func TestJoinRejectsAMalformedHeaderWithoutQuotingIt(t *testing.T) {
	_, decree := cluster(t, 1)
	for _, header := range []string{"", uuid.NewString(), uuid.NewString() + ".", "txid.hunter2"} {
		if _, err := decree.Join(t.Context(), header); !errors.Is(err, client.ErrInvalidRequest) || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("Join(%q) returned %v", header, err)
		}
	}
}

func TestKeysAndJoinsGoToTheirGroup(t *testing.T) {
	nodes, g := startThreeGroups(t)
	var want [3]int
	for i := range 20 {
		key, txid := fmt.Sprint("order-", i), uuid.Must(uuid.NewV7())
		if _, err := g.BeginWith(soon(t), client.BeginOptions{Key: key}); err != nil {
			t.Fatal(err)
		}
		want[group.Number(txn.KeyedID(txn.Owner{}, key, 0), 3)-1]++
		joined, err := g.Join(soon(t), txid.String()+".secret")
		if err == nil {
			_, err = joined.Enlist(soon(t), client.External("orders"))
		}
		if err != nil {
			t.Fatal(err)
		}
		want[group.Number(txid, 3)-1]++
		if got := [3]int{len(nodes[0].seen()), len(nodes[1].seen()), len(nodes[2].seen())}; got != want {
			t.Fatalf("calls per group: %v, want %v", got, want)
		}
	}
}
