package client

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"sync"
)

// ErrNested means that a transaction was submitted, begun or joined inside another one, whose
// abort would not undo it. The enclosing block aborts even if its function ignores the error.
var ErrNested = errors.New("decree: a transaction inside another one would commit on its own; " +
	"use the open transaction, with its Add method or by joining it, or pass client.OutsideTransaction(ctx) to commit separately")

// OutsideTransaction returns a context that belongs to no block. A transaction that runs with it
// commits on its own, even if the enclosing block aborts. The context keeps its deadline and is
// canceled when the block ends; use [context.WithoutCancel] for work that outlives the block.
func OutsideTransaction(ctx context.Context) context.Context {
	return context.WithValue(ctx, enclosingKey{}, nil)
}

// enclosingKey is the context key of the *enclosingBlock.
type enclosingKey struct{}

// An enclosingBlock is one run of a block's function, as the code that it calls sees it.
type enclosingBlock struct {
	txid string

	mu      sync.Mutex
	ended   bool  // guarded by mu
	refusal error // guarded by mu
}

// enclose calls f with a context that belongs to the transaction until f returns.
func (t *Tx) enclose(ctx context.Context, f func(context.Context) error) (err error) {
	b := &enclosingBlock{txid: t.ID}
	defer func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.ended, err = true, cmp.Or(err, b.refusal)
	}()
	return f(context.WithValue(ctx, enclosingKey{}, b))
}

// refuseNested returns ErrNested if ctx belongs to an open block, unless that block's txid is joined.
func refuseNested(ctx context.Context, joined string) error {
	b, ok := ctx.Value(enclosingKey{}).(*enclosingBlock)
	if !ok || strings.EqualFold(b.txid, joined) {
		return nil
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.ended {
		return nil
	}
	b.refusal = ErrNested
	return ErrNested
}
