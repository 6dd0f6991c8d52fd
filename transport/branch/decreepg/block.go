package decreepg

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/decree-tx/decree/participants/postgres/pgerr"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/branch/internal/sqlblock"
	"github.com/decree-tx/decree/transport/client"
)

const inFailedTransaction = "25P02"

func (dbs Databases) block() *sqlblock.Block[*blockConn] {
	return &sqlblock.Block[*blockConn]{
		Connect: func(ctx context.Context, participant string, sql *decreev1.BranchSQL) (*blockConn, error) {
			if sql.GetDialect() != "postgres" && sql.GetDialect() != client.SimulatedDialect {
				return nil, fmt.Errorf("it is registered as %s, which pgx does not support; use package decreesql", sql.GetDialect())
			}
			if dbs[participant] == nil {
				return nil, errors.New("its pool is nil")
			}
			conn, err := dbs[participant].Acquire(ctx)
			return &blockConn{sql: sql, conn: conn}, err
		},
		// An ignored conflict makes the next statement fail. The client recognizes the others.
		IsConflict: func(err error, ignored []error) bool {
			conflicts := []string{pgerr.SerializationFailure, pgerr.DeadlockDetected, pgerr.LockNotAvailable}
			return pgerr.Code(err) == inFailedTransaction &&
				slices.ContainsFunc(ignored, func(err error) bool { return slices.Contains(conflicts, pgerr.Code(err)) })
		},
	}
}

// A blockConn implements [sqlblock.Conn].
type blockConn struct {
	sql    *decreev1.BranchSQL
	conn   *pgxpool.Conn // nil once Finish has closed it
	handle *blockTx      // nil until Begin has succeeded
}

func (b *blockConn) Begin(ctx context.Context) error {
	tx, err := b.conn.BeginTx(ctx, pgx.TxOptions{
		BeginQuery:  "BEGIN;\n" + strings.Join(b.sql.GetBegin(), ";\n"),
		CommitQuery: strings.Join(sqlblock.PrepareSQL(b.sql, false), ";\n"),
	})
	if err == nil {
		b.handle = &blockTx{Tx: tx, state: &blockState{}}
	}
	return err
}

func (b *blockConn) Finish(ctx context.Context) error {
	switch {
	case b.handle == nil || b.conn == nil:
		return nil
	case ctx.Err() == nil:
		return b.handle.finish()
	}
	// The function may be using the connection, of which only the socket is safe for concurrent use.
	b.handle.state.finished.Store(true)
	_ = b.conn.Hijack().PgConn().Conn().Close()
	b.conn = nil
	return nil
}

func (b *blockConn) Prepare(ctx context.Context) (err error) {
	if b.handle.state.closedAll.Load() {
		if _, err = b.conn.Exec(ctx, strings.Join(sqlblock.PrepareSQL(b.sql, true), ";\n")); err == nil {
			_ = b.handle.Tx.Rollback(ctx) // This only closes the pgx.Tx.
		}
	} else {
		err = b.handle.Tx.Commit(ctx)
	}
	if err == nil {
		b.conn.Release()
	}
	return err
}

func (b *blockConn) CheckDeferred(ctx context.Context) error {
	_, err := b.conn.Exec(ctx, sqlblock.CheckDeferredSQL)
	return err
}

// RollBack ignores errors, because the pool closes a connection that is still in a transaction.
func (b *blockConn) RollBack(ctx context.Context, statements []string) {
	if b.conn == nil {
		return
	}
	defer b.conn.Release()
	for _, statement := range statements {
		_, _ = b.conn.Exec(ctx, statement)
	}
	if b.handle != nil {
		_ = b.handle.Tx.Rollback(ctx)
	} else if b.conn.Conn().PgConn().TxStatus() != idle {
		_, _ = b.conn.Exec(ctx, "ROLLBACK")
	}
}
