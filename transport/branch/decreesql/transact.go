package decreesql

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/decree-tx/decree/participants/mysql/mysqlerr"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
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
}

// ErrNested means that a transaction block was opened inside another transaction. The inner
// block would commit even if the outer transaction rolled back.
var ErrNested = errors.New("decree: cannot open a transaction block inside another transaction; pass the open transaction to the inner code instead")

// Transact calls f with an open transaction on each database, and commits all of them or
// none. It makes two calls to decree. When it returns nil, the changes are visible to the
// application's other connections, unless [client.Result.Delivered] is false.
//
// The transaction aborts if f returns an error or panics. It also aborts if a statement
// fails and f ignores the error, unless f then rolls back to an earlier savepoint. See
// [client.Transact] for the value and the errors. If ctx belongs to a block that is still
// open, Transact returns [ErrNested].
func Transact[T any](ctx context.Context, c client.Cluster, dbs Databases, o Options, f func(context.Context, *Tx) (T, error)) (T, client.Result, error) {
	var value T
	if outer, ok := ctx.Value(blockKey{}).(*Tx); ok && !outer.closed.Load() {
		return value, client.Result{}, ErrNested
	}
	begin := client.BeginOptions{Key: o.Key, Timeout: o.Timeout, External: dbs.names()}
	return client.Transact(ctx, c, begin, func(ctx context.Context, global *client.Tx) (T, error) {
		err := runBlock(ctx, global, dbs, func(ctx context.Context, tx *Tx) (err error) {
			value, err = f(ctx, tx)
			return err
		})
		return value, err
	})
}

// Join is like [Transact], but takes part in a transaction that another service began.
// header is the value of the [client.JoinHeader] header.
//
// A nil error means that the branches are prepared. They commit only if the other service
// commits, so do nothing irreversible after Join returns. If f fails, Join aborts the whole
// transaction.
func Join(ctx context.Context, c client.Cluster, dbs Databases, header string, f func(context.Context, *Tx) error) error {
	global, err := c.Join(ctx, header)
	if err != nil {
		return err
	}
	return global.Do(ctx, func(ctx context.Context) error {
		for _, name := range dbs.names() {
			if _, err := global.Enlist(ctx, client.External(name)); err != nil {
				return err
			}
		}
		return runBlock(ctx, global, dbs, f)
	})
}

// names are sorted so that all blocks take connections in the same order, and cannot
// deadlock on exhausted pools.
func (dbs Databases) names() []string { return slices.Sorted(maps.Keys(dbs)) }

// blockKey is the context key of the enclosing block's *Tx.
type blockKey struct{}

// A Tx is the transaction that [Transact] and [Join] pass to their function. It is safe for
// concurrent use, and is valid until the function returns.
type Tx struct {
	global   *client.Tx
	branches map[string]*blockBranch // not modified once the function has started
	closed   atomic.Bool
}

// ID returns the txid.
func (t *Tx) ID() string { return t.global.ID }

// Header returns the value of the [client.JoinHeader] header, with which another service can
// join the transaction. It contains a secret, so do not log it.
func (t *Tx) Header() string { return t.global.Header() }

// DB returns the open transaction on a participant's database. Calling its Commit or
// Rollback method aborts the whole transaction. DB panics if the participant is not one of
// the block's [Databases].
func (t *Tx) DB(participant string) *sql.Tx {
	b, ok := t.branches[participant]
	if !ok {
		panic(fmt.Sprintf("decree: %q is not one of the databases of this transaction block", participant))
	}
	return b.session.tx
}

// Add adds a branch that decree runs at commit, such as a message. The payload is encoded
// with encoding/json.
func (t *Tx) Add(ctx context.Context, participant string, payload any) error {
	_, err := t.global.Enlist(ctx, client.JSON(participant, payload))
	return err
}

// Prepare adds a branch that decree prepares now, and decodes its JSON result into result,
// unless that is nil. If the branch votes no, the error is a *[client.AbortedError].
func (t *Tx) Prepare(ctx context.Context, participant string, payload, result any) error {
	_, value, err := t.global.Prepare(ctx, client.JSON(participant, payload))
	switch {
	case err != nil || result == nil:
		return err
	case value == "":
		return fmt.Errorf("decree: %q returned no result", participant)
	}
	return value.Decode(result)
}

// runBlock begins the external branches of global, calls f and prepares them. It returns the
// connections to their pools, because a prepared branch no longer needs its session.
func runBlock(ctx context.Context, global *client.Tx, dbs Databases, f func(context.Context, *Tx) error) error {
	tx := &Tx{global: global, branches: map[string]*blockBranch{}}
	defer tx.closed.Store(true)
	var branches []*blockBranch
	for _, external := range global.External() {
		if external.SQL == nil {
			return fmt.Errorf("decree: the cluster supplied no SQL for branch %d (%q); register the participant with the postgres or mysql driver, and upgrade all nodes",
				external.Branch, external.Participant)
		}
		conn, err := dbs[external.Participant].Conn(ctx)
		if err != nil {
			return fmt.Errorf("decree: connect to %q: %w", external.Participant, err)
		}
		b := &blockBranch{participant: external.Participant, sql: external.SQL, conn: conn}
		defer b.release(ctx)
		if err := b.begin(ctx); err != nil {
			return fmt.Errorf("decree: begin the branch on %q: %w", b.participant, err)
		}
		tx.branches[b.participant], branches = b, append(branches, b)
	}
	if err := f(context.WithValue(ctx, blockKey{}, tx), tx); err != nil {
		return err
	}
	for _, b := range branches {
		if err := b.session.finish(); err != nil {
			return fmt.Errorf("decree: the transaction on %q failed, but the function returned no error: %w", b.participant, err)
		}
	}
	// Each prepare waits for a disk flush, so they run in parallel.
	errs := make([]error, len(branches))
	var preparing sync.WaitGroup
	for i, b := range branches {
		preparing.Go(func() { errs[i] = b.prepare(ctx) })
	}
	preparing.Wait()
	return errors.Join(errs...)
}

// A blockBranch runs the statements that decree supplied for one branch.
type blockBranch struct {
	participant string
	sql         *decreev1.BranchSQL
	conn        *sql.Conn
	session     *session // nil until begin has succeeded
	prepared    bool
}

func (b *blockBranch) begin(ctx context.Context) (err error) {
	if err := b.exec(ctx, append([]string{"BEGIN"}, b.sql.GetBegin()...)); err != nil {
		return err
	}
	if b.session, err = openSession(ctx, b.conn, mysqlerr.EndsTransaction); err != nil {
		return err
	}
	b.session.savepoints = true
	return nil
}

func (b *blockBranch) prepare(ctx context.Context) error {
	if err := b.exec(ctx, b.sql.GetPrepare()); err != nil {
		return fmt.Errorf("decree: prepare the branch on %q: %w", b.participant, err)
	}
	b.prepared = true
	return nil
}

// exec runs statements until one fails. PostgreSQL accepts all of them in one round trip.
func (b *blockBranch) exec(ctx context.Context, statements []string) error {
	if b.sql.GetDialect() == "postgres" {
		statements = []string{strings.Join(statements, ";\n")}
	}
	for _, statement := range statements {
		if _, err := b.conn.ExecContext(ctx, statement); err != nil {
			return err
		}
	}
	return nil
}

// release ends the session's transaction and returns the connection to its pool, even if ctx
// is done. After prepare that transaction is empty, so a failure here cannot change the
// outcome and only costs the connection.
func (b *blockBranch) release(ctx context.Context) {
	if b.session != nil {
		_ = b.session.finish()
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), rollbackPatience)
	defer cancel()
	if !b.prepared {
		for _, statement := range b.sql.GetRollback() {
			_, _ = b.conn.ExecContext(ctx, statement) // Which ones apply depends on how far the branch got.
		}
	}
	if _, err := b.conn.ExecContext(ctx, "ROLLBACK"); err != nil {
		discard(b.conn)
	}
	_ = b.conn.Close()
}
