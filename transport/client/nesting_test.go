package client_test

import (
	"context"
	"errors"
	"testing"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

const otherTxID = "01900000-0000-7000-8000-000000000001"

// separateTransactions are the calls that start work which the enclosing block's abort would not undo.
var separateTransactions = map[string]func(context.Context, *blockTest) error{
	"Submit": func(ctx context.Context, b *blockTest) error {
		b.fault = func(_ context.Context, req any) error {
			if _, ok := req.(*decreev1.SubmitRequest); ok {
				return alreadyCommitted // Any answer shows that the request was sent.
			}
			return nil
		}
		_, err := b.decree.Submit(ctx, client.Transaction{Branches: []client.Branch{client.JSON("events", 1)}})
		if errors.Is(err, client.ErrCommitted) {
			return nil
		}
		return err
	},
	"Transact": func(ctx context.Context, b *blockTest) error { return b.transact(ctx, client.BeginOptions{}, noWork) },
	"Begin": func(ctx context.Context, b *blockTest) error {
		_, err := b.decree.Begin(ctx, 0)
		return err
	},
	"BeginAs": func(ctx context.Context, b *blockTest) error {
		_, err := b.decree.BeginAs(ctx, otherTxID, 0)
		return err
	},
	"Join": func(ctx context.Context, b *blockTest) error {
		_, err := b.decree.Join(ctx, otherTxID+".0123456789abcdef")
		return err
	},
}

func TestSeparateTransactionAbortsTheBlockEvenIfItsErrorIsIgnored(t *testing.T) {
	for name, start := range separateTransactions {
		t.Run(name, func(t *testing.T) {
			testBlocks(t, func(b *blockTest) {
				b.want(b.transact(b.Context(), client.BeginOptions{Attempts: 2}, func(ctx context.Context, _ *client.Tx) error {
					b.want(start(context.WithoutCancel(ctx), b), client.ErrNested)
					return nil
				}), client.ErrNested)
				if begins := len(sent[decreev1.BeginRequest](b)); b.prepared > 0 || begins != 1 || len(b.requests) != 2 {
					b.Errorf("%d blocks were prepared, and the requests were %v; want one Begin and one Abort", b.prepared, b.requests)
				}
			})
		})
	}
}

func TestSeparateTransactionRunsOutsideOrAfterABlock(t *testing.T) {
	for name, start := range separateTransactions {
		t.Run(name, func(t *testing.T) {
			testBlocks(t, func(b *blockTest) {
				for _, ending := range []error{nil, errors.New("declined")} {
					var later context.Context
					b.want(b.transact(b.Context(), client.BeginOptions{}, func(ctx context.Context, _ *client.Tx) error {
						later = context.WithoutCancel(ctx)
						b.want(start(client.OutsideTransaction(ctx), b), nil)
						b.want(start(b.Context(), b), nil)
						return ending
					}), ending)
					b.want(start(later, b), nil)
				}
			})
		})
	}
}

func TestJoinedPartOfABlockRefusesASeparateTransaction(t *testing.T) {
	testBlocks(t, func(b *blockTest) {
		b.want(b.transact(b.Context(), client.BeginOptions{}, func(ctx context.Context, tx *client.Tx) error {
			joined, err := b.decree.Join(ctx, tx.Header())
			b.want(err, nil)
			b.want(joined.Do(b.Context(), func(ctx context.Context) error {
				b.want(separateTransactions["Submit"](ctx, b), client.ErrNested)
				return nil
			}), client.ErrNested)
			return nil
		}), nil)
	})
}
