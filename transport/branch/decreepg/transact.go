package decreepg

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/decree-tx/decree/transport/branch/internal/sqlblock"
	"github.com/decree-tx/decree/transport/client"
)

// Databases maps the names of registered participants to the application's connection pools
// for the same databases.
type Databases map[string]*pgxpool.Pool

// Options configures a call to [Transact]. The zero value is ready to use.
// [client.BeginOptions] describes the fields.
type Options struct {
	Key         string
	Timeout     time.Duration
	Attempts    int
	Isolation   pgx.TxIsoLevel
	LockTimeout time.Duration
	Labels      map[string]string
}

// JoinOptions configures a call to [JoinWith]. It applies only to the databases of that call.
type JoinOptions struct {
	Isolation   pgx.TxIsoLevel
	LockTimeout time.Duration
}

// ErrNested is [client.ErrNested].
var ErrNested = client.ErrNested

// Transact calls f with an open transaction on each database, and commits all of them or none.
// The transaction aborts if f returns an error or panics, or if it ignores an error from the
// server outside a nested transaction. See [client.Transact] for the value and the errors.
// If ctx belongs to a block that is still open, Transact returns [ErrNested].
func Transact[T any](ctx context.Context, c client.Cluster, dbs Databases, o Options, f func(context.Context, *Tx) (T, error)) (T, client.Result, error) {
	begin := client.BeginOptions{
		Key: o.Key, Timeout: o.Timeout, External: slices.Sorted(maps.Keys(dbs)),
		Attempts: o.Attempts, Isolation: string(o.Isolation), LockTimeout: o.LockTimeout, Labels: o.Labels,
	}
	b := dbs.block()
	return client.TransactOn(ctx, c, begin, b, func(ctx context.Context, tx *client.Tx) (T, error) {
		value, err := f(ctx, &Tx{tx, b.Conns()})
		return value, withContextError(ctx, err)
	})
}

// Join is like [Transact], but takes part in a transaction that another service began.
// header is the value of the [client.JoinHeader] header. A nil error means that the branches
// are prepared. They commit only if the other service commits.
func Join(ctx context.Context, c client.Cluster, dbs Databases, header string, f func(context.Context, *Tx) error) error {
	return JoinWith(ctx, c, dbs, header, JoinOptions{}, f)
}

// JoinWith is like [Join], but takes options.
func JoinWith(ctx context.Context, c client.Cluster, dbs Databases, header string, o JoinOptions, f func(context.Context, *Tx) error) error {
	join := client.BeginOptions{External: slices.Sorted(maps.Keys(dbs)), Isolation: string(o.Isolation), LockTimeout: o.LockTimeout}
	b := dbs.block()
	return client.JoinOn(ctx, c, header, join, b, func(ctx context.Context, tx *client.Tx) error {
		return withContextError(ctx, f(ctx, &Tx{tx, b.Conns()}))
	})
}

// withContextError explains a function's error after its context has ended. The block then closes
// the connections, and pgx may notice that first.
func withContextError(ctx context.Context, err error) error {
	if err == nil || ctx.Err() == nil || errors.Is(err, ctx.Err()) {
		return err
	}
	return fmt.Errorf("%w: %w", ctx.Err(), err)
}

// A Tx is the transaction that [Transact] and [Join] pass to their function. It is valid until
// the function returns.
type Tx struct {
	global *client.Tx
	conns  sqlblock.Conns[*blockConn]
}

// DB returns the open transaction on a participant's database, which sqlc's New and WithTx
// accept. Like any pgx.Tx, it is for one goroutine at a time, and its Begin method sets a
// savepoint. Calling its Commit or Rollback method, or running such a statement, aborts the
// whole transaction. DB panics if the participant is not one of the block's [Databases].
func (t *Tx) DB(participant string) pgx.Tx { return t.conns.Of(participant).handle }

// ID returns the txid.
func (t *Tx) ID() string { return t.global.ID }

// Header is [client.Tx.Header].
func (t *Tx) Header() string { return t.global.Header() }

// Add is [client.Tx.Add] for a payload that is encoded with encoding/json.
func (t *Tx) Add(ctx context.Context, participant string, payload any) error {
	return t.global.Add(ctx, client.JSON(participant, payload))
}

// Prepare is [client.Tx.AddPrepared] for a payload that is encoded with encoding/json.
func (t *Tx) Prepare(ctx context.Context, participant string, payload, result any) error {
	return t.global.AddPrepared(ctx, client.JSON(participant, payload), result)
}

// Label is [client.Tx.Label].
func (t *Tx) Label(name string, value any) { t.global.Label(name, value) }

// Abort is [client.Tx.AbortOnReturn].
func (t *Tx) Abort(reason string) error { return t.global.AbortOnReturn(reason) }
