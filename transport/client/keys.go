package client

import (
	"context"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// KeyOptions are the options of [Client.AbortKey] and [Client.InquireKey]. The zero value is
// ready to use.
type KeyOptions struct {
	// Owner is the identity that uses the key, such as "client/shop". The default is the
	// caller. Only an operator may name another identity.
	Owner string
	// Reason is recorded with the abort. InquireKey ignores it.
	Reason string
	// Wait is what AbortKey waits for. InquireKey ignores it.
	Wait Wait
}

// AbortKey aborts the request that has an idempotency key, even if that request has not
// reached the cluster yet. If the error is nil, nothing has committed with the key, and nothing
// will for as long as the cluster retains it. To try the work again, use a new key.
//
// AbortKey returns [ErrCommitted] if the key has committed, and [ErrKeysLost] or [ErrLost] if a
// restore may have lost its outcome. After any other error, the request may still commit.
func (c *Client) AbortKey(ctx context.Context, key string, o KeyOptions) (Result, error) {
	if key == "" {
		return Result{}, errEmptyKey
	}
	req := &decreev1.AbortRequest{Key: text(key), Owner: text(o.Owner), Reason: text(o.Reason), Wait: o.Wait.proto()}
	answer, err := do(ctx, c, &call{key: key}, rpc(decreev1.NewTransactionsClient, decreev1.TransactionsClient.Abort, req))
	return resultOf(answer.GetResult()), err
}

// InquireKey returns the final outcome of the request that has an idempotency key, or Undecided
// if it is still in progress. If nothing has committed and nothing is in progress, InquireKey
// aborts the key first, as [Client.AbortKey] does. To look without changing anything, use
// [Client.List].
func (c *Client) InquireKey(ctx context.Context, key string, o KeyOptions) (Result, error) {
	if key == "" {
		return Result{}, errEmptyKey
	}
	req := &decreev1.InquireRequest{Key: text(key), Owner: text(o.Owner)}
	answer, err := do(ctx, c, &call{key: key}, rpc(decreev1.NewTransactionsClient, decreev1.TransactionsClient.Inquire, req))
	return resultOf(answer.GetResult()), err
}

var errEmptyKey = &Error{Reason: ErrInvalidRequest, Message: "the idempotency key is empty"}

// AbortKey calls [Client.AbortKey] on the cluster that owns key.
func (g *Groups) AbortKey(ctx context.Context, key string, o KeyOptions) (Result, error) {
	c, err := g.OfKey(ctx, key)
	if err != nil {
		return Result{}, err
	}
	return c.AbortKey(ctx, key, o)
}

// InquireKey calls [Client.InquireKey] on the cluster that owns key.
func (g *Groups) InquireKey(ctx context.Context, key string, o KeyOptions) (Result, error) {
	c, err := g.OfKey(ctx, key)
	if err != nil {
		return Result{}, err
	}
	return c.InquireKey(ctx, key, o)
}
