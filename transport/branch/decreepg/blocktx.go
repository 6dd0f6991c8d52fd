package decreepg

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/decree-tx/decree/participants/postgres/pgerr"
	"github.com/decree-tx/decree/transport/branch/internal/sqlblock"
	"github.com/decree-tx/decree/transport/branch/internal/sqlbranch"
)

// A blockTx is the pgx.Tx of a block's function, or a savepoint in it. It refuses everything that
// would end the transaction or run outside it.
type blockTx struct {
	pgx.Tx
	state  *blockState
	nested bool
}

// blockState is shared by a transaction and its savepoints.
type blockState struct {
	finished  atomic.Bool // the function may no longer use the connection
	closedAll atomic.Bool // the function has run CLOSE ALL

	mu      sync.Mutex // held during each call, so that none can start during the prepare
	refused error      // guarded by mu; the function tried to end the transaction
	failure error      // guarded by mu; the last call's error, in case the function ignores it
}

// guard makes a call that sends these statements, unless it must be refused.
func guard[T any](t *blockTx, call func() (T, error), statements ...string) (result T, err error) {
	s := t.state
	if !s.mu.TryLock() {
		return result, errors.New("conn busy: a pgx.Tx runs one call at a time")
	}
	defer s.mu.Unlock()
	switch {
	case s.finished.Load():
		return result, pgx.ErrTxClosed
	case s.refused != nil:
	case slices.ContainsFunc(statements, sqlblock.EndsTransaction):
		s.refused = sqlblock.ErrEndStatement
	case t.Conn().PgConn().TxStatus() == idle: // The function has used Conn.
		s.refused = sqlbranch.ErrEnded
	default:
		if slices.ContainsFunc(statements, sqlblock.ClosesAllCursors) {
			s.closedAll.Store(true)
		}
		if result, err = call(); pgerr.Code(err) != inFailedTransaction {
			s.failure = err
		}
		return result, err
	}
	return result, s.refused
}

// finish refuses all further calls, and returns an error if the transaction cannot be prepared.
func (t *blockTx) finish() error {
	s := t.state
	s.mu.Lock()
	defer s.mu.Unlock()
	s.finished.Store(true)
	if t.Conn().PgConn().TxStatus() == failed {
		return cmp.Or(s.refused, s.failure, pgx.ErrTxCommitRollback)
	}
	return s.refused
}

func (t *blockTx) Begin(ctx context.Context) (pgx.Tx, error) {
	savepoint, err := guard(t, func() (pgx.Tx, error) { return t.Tx.Begin(ctx) })
	if err != nil {
		return nil, err
	}
	return &blockTx{Tx: savepoint, state: t.state, nested: true}, nil
}

func (t *blockTx) Commit(ctx context.Context) error   { return t.end(ctx, t.Tx.Commit) }
func (t *blockTx) Rollback(ctx context.Context) error { return t.end(ctx, t.Tx.Rollback) }

func (t *blockTx) end(ctx context.Context, endSavepoint func(context.Context) error) error {
	_, err := guard(t, func() (any, error) {
		if t.nested {
			return nil, endSavepoint(ctx)
		}
		t.state.refused = ErrNotYours
		return nil, ErrNotYours
	})
	return err
}

func (t *blockTx) Exec(ctx context.Context, sql string, args ...any) (pgconn.CommandTag, error) {
	return guard(t, func() (pgconn.CommandTag, error) { return t.Tx.Exec(ctx, sql, args...) }, sql)
}

func (t *blockTx) Prepare(ctx context.Context, name, sql string) (*pgconn.StatementDescription, error) {
	return guard(t, func() (*pgconn.StatementDescription, error) { return t.Tx.Prepare(ctx, name, sql) }, sql)
}

func (t *blockTx) CopyFrom(ctx context.Context, table pgx.Identifier, columns []string, rows pgx.CopyFromSource) (int64, error) {
	return guard(t, func() (int64, error) { return t.Tx.CopyFrom(ctx, table, columns, rows) })
}

// Query never returns nil rows, because pgx lets callers check only the error of the rows.
func (t *blockTx) Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error) {
	rows, err := guard(t, func() (pgx.Rows, error) { return t.Tx.Query(ctx, sql, args...) }, sql)
	if rows == nil {
		return pgx.FailedBatchResults(&pgx.Batch{}, err).Query()
	}
	return rows, err
}

func (t *blockTx) QueryRow(ctx context.Context, sql string, args ...any) pgx.Row {
	row, err := guard(t, func() (pgx.Row, error) { return t.Tx.QueryRow(ctx, sql, args...), nil }, sql)
	if err != nil {
		return pgx.FailedBatchResults(&pgx.Batch{}, err).QueryRow()
	}
	return row
}

func (t *blockTx) SendBatch(ctx context.Context, b *pgx.Batch) pgx.BatchResults {
	var statements []string
	for _, query := range b.QueuedQueries {
		statements = append(statements, query.SQL)
	}
	results, err := guard(t, func() (pgx.BatchResults, error) { return t.Tx.SendBatch(ctx, b), nil }, statements...)
	if err != nil {
		return pgx.FailedBatchResults(b, err)
	}
	return results
}
