package decreesql

import (
	"context"
	"database/sql"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/decree-tx/decree/transport/branch/internal/sqlblock"
	"github.com/decree-tx/decree/transport/client"
)

// Databases maps the names of registered participants to the application's connection pools
// for the same databases.
type Databases map[string]*sql.DB

// Options configures a call to [Transact]. The zero value is ready to use.
type Options struct {
	// Key is an idempotency key, such as "order-4711". If a transaction with this key has
	// committed, the function does not run and its stored value is returned.
	Key string
	// Timeout is how long the transaction can remain undecided before it aborts. Zero means
	// the server's default of one minute.
	Timeout time.Duration
	// Attempts is how often the function may run. It runs again in a new transaction after a
	// retryable abort, a deadlock, a lock timeout or a serialization failure. Zero means 1.
	Attempts int
	// Isolation is the isolation level in each database: [sql.LevelReadCommitted],
	// [sql.LevelRepeatableRead] or [sql.LevelSerializable]. The default is the connection's level.
	Isolation sql.IsolationLevel
	// LockTimeout limits each wait for a lock. Zero means the participant's lock_timeout, which
	// is 2 seconds by default. MySQL rounds it up to whole seconds.
	LockTimeout time.Duration
	// Labels are the transaction's first labels; see [client.Transaction.Labels] and [Tx.Label].
	Labels map[string]string
}

// JoinOptions configures a call to [JoinWith]. The fields are as in [Options], and apply only
// to the databases of that call.
type JoinOptions struct {
	Isolation   sql.IsolationLevel
	LockTimeout time.Duration
}

// isolationName returns the API's name for a level. The cluster rejects unsupported levels.
func isolationName(level sql.IsolationLevel) string {
	if level == sql.LevelDefault {
		return ""
	}
	return strings.ToLower(level.String())
}

// ErrNested is [client.ErrNested].
var ErrNested = client.ErrNested

// Transact calls f with an open transaction on each database, and commits all of them or
// none. When it returns nil, the changes are visible to the application's other
// connections, unless [client.Result.Delivered] is false.
//
// The transaction aborts if f returns an error or panics. It also aborts if a statement
// fails and f ignores the error, unless f then rolls back to an earlier savepoint. See
// [client.Transact] for the value and the errors. If ctx belongs to a block that is still
// open, Transact returns [ErrNested].
func Transact[T any](ctx context.Context, c client.Cluster, dbs Databases, o Options, f func(context.Context, *Tx) (T, error)) (T, client.Result, error) {
	begin := client.BeginOptions{
		Key: o.Key, Timeout: o.Timeout, External: dbs.names(),
		Attempts: o.Attempts, Isolation: isolationName(o.Isolation), LockTimeout: o.LockTimeout, Labels: o.Labels,
	}
	b := dbs.block()
	return client.TransactOn(ctx, c, begin, b, func(ctx context.Context, tx *client.Tx) (T, error) { return f(ctx, &Tx{tx, b.Conns()}) })
}

// Join is like [Transact], but takes part in a transaction that another service began.
// header is the value of the [client.JoinHeader] header.
//
// A nil error means that the branches are prepared. They commit only if the other service
// commits, so do nothing irreversible after Join returns. If f fails, Join aborts the whole
// transaction. If it fails once the branches may be prepared, and decree does not confirm the
// abort, the error is a *[client.UnknownError].
func Join(ctx context.Context, c client.Cluster, dbs Databases, header string, f func(context.Context, *Tx) error) error {
	return JoinWith(ctx, c, dbs, header, JoinOptions{}, f)
}

// JoinWith is like [Join], but takes options.
func JoinWith(ctx context.Context, c client.Cluster, dbs Databases, header string, o JoinOptions, f func(context.Context, *Tx) error) error {
	join := client.BeginOptions{External: dbs.names(), Isolation: isolationName(o.Isolation), LockTimeout: o.LockTimeout}
	b := dbs.block()
	return client.JoinOn(ctx, c, header, join, b, func(ctx context.Context, tx *client.Tx) error { return f(ctx, &Tx{tx, b.Conns()}) })
}

// names are sorted so that all blocks take connections in the same order, and cannot
// deadlock on exhausted pools.
func (dbs Databases) names() []string { return slices.Sorted(maps.Keys(dbs)) }

// A Tx is the transaction that [Transact] and [Join] pass to their function. It is safe for
// concurrent use, and is valid until the function returns.
type Tx struct {
	global *client.Tx
	conns  sqlblock.Conns[*blockConn]
}

// ID returns the txid.
func (t *Tx) ID() string { return t.global.ID }

// Header returns the value of the [client.JoinHeader] header, with which another service can
// join the transaction. It contains a secret, so do not log it.
func (t *Tx) Header() string { return t.global.Header() }

// DB returns the open transaction on a participant's database. Calling its Commit or
// Rollback method, or running such a statement, aborts the whole transaction. DB panics if
// the participant is not one of the block's [Databases].
func (t *Tx) DB(participant string) *sql.Tx { return t.conns.Of(participant).session.tx }

// Add adds a branch that decree runs at commit, such as a message. The payload is encoded
// with encoding/json. Only a broker accepts a second Add, and appends its messages. If Add fails, the
// transaction aborts even if the error is ignored. [Transact] sends the branch with the commit, and so
// reports an unknown participant or an invalid payload only at the end.
func (t *Tx) Add(ctx context.Context, participant string, payload any) error {
	return t.global.Add(ctx, client.JSON(participant, payload))
}

// Prepare is like [Tx.Add], but has decree prepare the branch now, and decodes its JSON result
// into result, unless that is nil. If the branch votes no, the error is a *[client.AbortedError].
func (t *Tx) Prepare(ctx context.Context, participant string, payload, result any) error {
	return t.global.AddPrepared(ctx, client.JSON(participant, payload), result)
}

// Label is [client.Tx.Label].
func (t *Tx) Label(name string, value any) { t.global.Label(name, value) }

// Abort is [client.Tx.AbortOnReturn].
func (t *Tx) Abort(reason string) error { return t.global.AbortOnReturn(reason) }
