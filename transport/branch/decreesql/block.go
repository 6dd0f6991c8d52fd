package decreesql

import (
	"context"
	"database/sql"
	"slices"
	"strings"

	"github.com/decree-tx/decree/participants/mysql/mysqlerr"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/branch/internal/sqlblock"
	"github.com/decree-tx/decree/transport/client"
)

func (dbs Databases) block() *sqlblock.Block[*blockConn] {
	return &sqlblock.Block[*blockConn]{
		Connect: func(ctx context.Context, participant string, sql *decreev1.BranchSQL) (*blockConn, error) {
			conn, err := dbs[participant].Conn(ctx)
			return &blockConn{sql: sql, conn: conn}, err
		},
		// An ignored conflict makes the next statement fail.
		IsConflict: func(err error, ignored []error) bool {
			return isConflict(err) || (sqlState(err) == inFailedTransaction || is(err, savepointGone)) && slices.ContainsFunc(ignored, isConflict)
		},
	}
}

// A blockConn implements [sqlblock.Conn].
type blockConn struct {
	sql     *decreev1.BranchSQL
	conn    *sql.Conn
	session *session // nil until Begin has succeeded
}

func (b *blockConn) postgres() bool { return b.sql.GetDialect() == "postgres" }

func (b *blockConn) Begin(ctx context.Context) error {
	err := b.exec(ctx, append([]string{"BEGIN"}, b.sql.GetBegin()...))
	if err != nil {
		return err
	}
	if b.session, err = openSession(context.WithoutCancel(ctx), b.conn, mysqlerr.EndsTransaction); err == nil {
		// A simulated branch is not an XA transaction, so MySQL would accept a COMMIT in it too.
		b.session.savepoints, b.session.postgres = true, b.postgres() || b.sql.GetDialect() == client.SimulatedDialect
	}
	return err
}

func (b *blockConn) Finish(context.Context) error {
	if b.session == nil {
		return nil
	}
	return b.session.finish()
}

func (b *blockConn) Prepare(ctx context.Context) error {
	err := b.exec(ctx, sqlblock.PrepareSQL(b.sql, b.session.closedAll.Load()))
	if err == nil {
		_ = b.conn.Close()
	}
	return err
}

// CheckDeferred does not know the kind of database. The others reject the statement without harm
// to the transaction, and only the errors of PostgreSQL's drivers have a SQLState method.
func (b *blockConn) CheckDeferred(ctx context.Context) error {
	if _, err := b.conn.ExecContext(ctx, sqlblock.CheckDeferredSQL); sqlState(err) != "" {
		return err
	}
	return nil
}

// exec runs statements until one fails. PostgreSQL accepts all of them in one round trip.
func (b *blockConn) exec(ctx context.Context, statements []string) error {
	if b.postgres() {
		statements = []string{strings.Join(statements, ";\n")}
	}
	for _, statement := range statements {
		if _, err := b.conn.ExecContext(ctx, statement); err != nil {
			return err
		}
	}
	return nil
}

// RollBack expects some errors, because which statements apply depends on how far the branch got.
// After any other error the session may have kept a lock or a setting, so it is closed.
func (b *blockConn) RollBack(ctx context.Context, statements []string) {
	clean := true
	for _, statement := range statements {
		_, err := b.conn.ExecContext(ctx, statement)
		clean = clean && (err == nil || sqlState(err) == undefinedObject ||
			is(err, xaUnknown, xaWrongState, xaOutside, mysqlerr.XARolledBack, xaTimeout, xaDeadlock))
	}
	if _, err := b.conn.ExecContext(ctx, "ROLLBACK"); err != nil || !clean {
		discard(b.conn)
	}
	_ = b.conn.Close()
}
