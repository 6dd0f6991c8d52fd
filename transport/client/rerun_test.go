package client_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/google/uuid"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

const declineValues = `{"secret":"pi_secret"}`

func prepareCard(ctx context.Context, tx *client.Tx) error {
	return tx.AddPrepared(ctx, client.JSON("card", 1), nil)
}

// failing returns a fault that answers Enlist and Abort with these errors, unless they are nil.
func failing(enlist, abort error) func(context.Context, any) error {
	return func(_ context.Context, req any) error {
		switch req.(type) {
		case *decreev1.EnlistRequest:
			return enlist
		case *decreev1.AbortRequest:
			return abort
		}
		return nil
	}
}

func TestBlockIsNotRerunIfALastBranchMayHaveTakenEffect(t *testing.T) {
	shareHeader := func(_ context.Context, tx *client.Tx) error { tx.Header(); return nil }
	for name, c := range map[string]struct {
		work     func(context.Context, *client.Tx) error
		noRerun  bool
		abortErr error
		runs     int
	}{
		"the abort forbids it":             {prepareCard, true, nil, 1},
		"the abort allows it":              {prepareCard, false, nil, 3},
		"lost abort after a prepare":       {prepareCard, false, outcomeUnknown, 1},
		"lost abort after a possible join": {shareHeader, false, outcomeUnknown, 1},
		"lost abort with neither of these": {addEvent, false, outcomeUnknown, 3},
	} {
		testBlocks(t, func(b *blockTest) {
			b.fault = failing(nil, c.abortErr)
			b.abortedWith = &decreev1.AbortReason{Code: decreev1.AbortCode_ABORT_CODE_CLIENT, NoRerun: c.noRerun}
			runs := 0
			err := b.transact(b.Context(), client.BeginOptions{Attempts: 3}, func(ctx context.Context, tx *client.Tx) error {
				runs++
				b.want(c.work(ctx, tx), nil)
				return sqlState("40001")
			})
			b.want(err, sqlState("40001"))
			aborted, ok := errors.AsType[*client.AbortedError](err)
			explained := ok && aborted.Reason.NoRerun && !aborted.Reason.Retry && strings.Contains(err.Error(), "prepare_last")
			if runs != c.runs || explained != (c.runs == 1) {
				b.Errorf("%s: got %v after %d runs, want %d runs", name, err, runs, c.runs)
			}
		})
	}
}

func TestOuterBlockDoesNotRerunAnInnerBlockThatMustNotRunAgain(t *testing.T) {
	inner := fmt.Errorf("%w: %w", &client.AbortedError{TxID: "inner", Reason: client.AbortReason{NoRerun: true}}, sqlState("40001"))
	testBlocks(t, func(b *blockTest) {
		runs := 0
		b.want(b.transact(b.Context(), client.BeginOptions{Attempts: 3}, func(context.Context, *client.Tx) error { runs++; return inner }), inner)
		if runs != 1 {
			b.Errorf("the block ran %d times", runs)
		}
	})
}

func TestRunIgnoresItsPolicyAfterNoRerun(t *testing.T) {
	nodes, decree := cluster(t, 1)
	nodes[0].script(func(context.Context, *node) (*decreev1.Result, error) {
		why := &decreev1.AbortReason{Code: decreev1.AbortCode_ABORT_CODE_TIMEOUT, NoRerun: true, Values: []byte(declineValues)}
		return &decreev1.Result{Outcome: decreev1.Outcome_OUTCOME_ABORTED, Reason: why}, nil
	})
	r, err := decree.Run(soon(t), client.Policy{Retry: client.OnCodes(client.AbortTimeout)}, func() client.Transaction {
		return client.Transaction{Branches: []client.Branch{client.JSON("card", 1)}}
	})
	if want := (client.AbortReason{Code: client.AbortTimeout, NoRerun: true, Values: declineValues}); r.Reason != want {
		t.Errorf("got %#v and %v", r.Reason, err)
	}
}

func TestEarlyPrepareReturnsTheValuesOfItsNoVote(t *testing.T) {
	declined, err := status.New(codes.FailedPrecondition, "aborted").WithDetails(&errdetails.ErrorInfo{
		Domain: "decree", Reason: "TRANSACTION_ABORTED", Metadata: map[string]string{"values": declineValues},
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, abortErr := range []error{nil, outcomeUnknown} {
		testBlocks(t, func(b *blockTest) {
			b.fault = failing(declined.Err(), abortErr)
			b.abortedWith = &decreev1.AbortReason{Code: decreev1.AbortCode_ABORT_CODE_VOTE}
			for _, err := range []error{
				b.transact(b.Context(), client.BeginOptions{}, prepareCard),
				client.JoinOn(b.Context(), b.decree, uuid.NewString()+".secret", client.BeginOptions{}, b, prepareCard),
			} {
				aborted, ok := errors.AsType[*client.AbortedError](err)
				if !ok || aborted.Reason.Values != declineValues || strings.Contains(fmt.Sprintf("%+v %+v", err, aborted.Reason), "pi_secret") {
					b.Errorf("after Abort returned %v, got %#v", abortErr, err)
				}
			}
		})
	}
}
