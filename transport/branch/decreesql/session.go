package decreesql

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"io"
	"reflect"
	"regexp"
	"sync"
	"sync/atomic"

	"github.com/decree-tx/decree/participants/mysql/mysqlerr"
	"github.com/decree-tx/decree/transport/branch/internal/sqlblock"
)

// A session lets the application's function use a connection that has an open transaction. The
// function gets a real *sql.Tx with two differences: it cannot end the transaction, and the session
// sees the error of every statement.
//
// The errors matter on MariaDB and MySQL. In PostgreSQL, a failed statement fails the whole
// transaction. In MariaDB and MySQL, the transaction continues without that statement's changes,
// and XA END and XA PREPARE succeed. A function that ignored the error would prepare only part of
// its work.
//
// The session is implemented as a database/sql driver. The *sql.Tx belongs to a private sql.DB
// whose only connection is the session, which forwards each call to the real driver's connection.
// It uses that connection only inside Raw, as database/sql requires.
type session struct {
	conn *sql.Conn // pinned by the caller, who ends the transaction
	// fatal reports whether an error means that the server rolled the transaction back. Later
	// statements are then rejected, because each would autocommit. It is nil if the connection
	// cannot leave the transaction in this way.
	fatal func(error) bool
	db    *sql.DB
	tx    *sql.Tx
	// savepoints lets ROLLBACK TO SAVEPOINT undo a failure. It is set before the first statement.
	savepoints bool
	// postgres makes the session refuse statements that end the transaction, as MySQL itself
	// does in an XA transaction. It is set before the first statement.
	postgres bool
	// closedAll records that the function has run CLOSE ALL.
	closedAll atomic.Bool

	mu       sync.Mutex
	failed   error // the first statement error or attempt to end the transaction
	ended    error // why the server or the function ended the transaction
	finished bool
	// failedEarlier is set once a savepoint follows the failure. Rolling back to that
	// savepoint would not undo the work that the failed statement belongs to.
	failedEarlier bool
	// timedOut is a lock timeout on MySQL, which ends the transaction if the server runs with
	// innodb_rollback_on_timeout. Statements are refused until a rollback to a savepoint
	// proves that the transaction still exists.
	timedOut  error
	connected bool // db has taken its only connection
}

// openSession opens a session on conn. The caller must call finish before it ends the transaction.
func openSession(ctx context.Context, conn *sql.Conn, fatal func(error) bool) (*session, error) {
	s := &session{conn: conn, fatal: fatal}
	s.db = sql.OpenDB(s)
	var err error
	if s.tx, err = s.db.BeginTx(ctx, nil); err != nil {
		s.finish()
		return nil, err
	}
	return s, nil
}

// finish stops the function from using the session, and returns the first error from its
// statements. It waits for statements in progress and closes any open result sets, which can reveal
// a further error.
func (s *session) finish() error {
	s.mu.Lock()
	s.finished = true
	s.mu.Unlock()
	if s.tx != nil {
		_ = s.tx.Rollback() // This sends nothing to the server; see guardedTx.
	}
	_ = s.db.Close()
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.failed
}

var errFinished = errors.New("the transaction was used after its function returned")

// onConn makes one call on the driver's connection.
func (s *session) onConn(call func(driver.Conn) error) error {
	// The check is under the connection's lock, so that no call can pass it and then run
	// after the transaction has been ended.
	err := s.conn.Raw(func(c any) error {
		if err := s.refused(); err != nil {
			return err
		}
		return call(c.(driver.Conn))
	})
	if !errors.Is(err, errFinished) {
		s.note(err)
	}
	return err
}

func (s *session) refused() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.finished {
		return errFinished
	}
	return s.ended
}

// onStatement is onConn for a call that runs the statement in query.
func (s *session) onStatement(query string, call func(driver.Conn) error) error {
	if s.postgres && sqlblock.EndsTransaction(query) {
		_ = guardedTx{s}.refuse(sqlblock.ErrEndStatement) // onConn returns it.
	}
	if s.postgres && sqlblock.ClosesAllCursors(query) {
		s.closedAll.Store(true)
	}
	s.mu.Lock()
	timedOut := s.timedOut
	s.mu.Unlock()
	if timedOut != nil && !rollsBackToSavepoint.MatchString(query) {
		return timedOut
	}
	return s.onConn(call)
}

// note records the error of a driver call. It ignores the sentinel errors that do not indicate a
// failure.
func (s *session) note(err error) {
	if err == nil || errors.Is(err, driver.ErrSkip) || errors.Is(err, driver.ErrRemoveArgument) || errors.Is(err, io.EOF) {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.failed == nil {
		s.failed = err
	}
	if s.ended == nil && s.fatal != nil && s.fatal(err) {
		s.ended = err
	}
	if s.fatal != nil && is(err, mysqlerr.LockWaitTimeout) {
		s.timedOut = err
	}
}

// Connect, Driver and Close make the session the connector of its own sql.DB.
func (s *session) Connect(context.Context) (driver.Conn, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.connected { // GORM's DB and Connection methods find the pool behind a *sql.Tx.
		return nil, errors.New("a branch's transaction has no connection pool; run the statement on the transaction itself")
	}
	s.connected = true
	return s, nil
}

func (s *session) Driver() driver.Driver { return nil }
func (s *session) Close() error          { return nil }

// Begin is required by driver.Conn, but database/sql calls BeginTx.
func (s *session) Begin() (driver.Tx, error) { return guardedTx{s}, nil }

func (s *session) BeginTx(context.Context, driver.TxOptions) (driver.Tx, error) {
	return guardedTx{s}, nil
}

// guardedTx is the driver.Tx behind the function's *sql.Tx. Its Commit and Rollback methods send
// nothing to the server, and mark an unfinished session as failed.
type guardedTx struct{ s *session }

func (e guardedTx) Commit() error { return e.refuse(errNotCommitted) }

func (e guardedTx) Rollback() error { return e.refuse(errRolledBack) }

func (e guardedTx) refuse(why error) error {
	e.s.mu.Lock()
	defer e.s.mu.Unlock()
	if e.s.finished {
		return nil
	}
	if e.s.failed == nil {
		e.s.failed = why
	}
	if e.s.ended == nil {
		e.s.ended = why
	}
	return why
}

var (
	errNotCommitted = errors.New("do not call Commit on a branch's transaction; decree ends it")
	errRolledBack   = errors.New("the function rolled its transaction back, or its context ended")
)

func (s *session) CheckNamedValue(v *driver.NamedValue) error {
	return s.onConn(func(c driver.Conn) error {
		if checker, ok := c.(driver.NamedValueChecker); ok {
			return checker.CheckNamedValue(v)
		}
		return driver.ErrSkip
	})
}

func (s *session) ExecContext(ctx context.Context, query string, args []driver.NamedValue) (result driver.Result, err error) {
	err = s.onStatement(query, func(c driver.Conn) (err error) {
		if e, ok := c.(driver.ExecerContext); ok {
			result, err = e.ExecContext(ctx, query, args)
			return err
		}
		return driver.ErrSkip
	})
	if err == nil && s.savepoints {
		s.noteSavepoint(query)
	}
	return result, err
}

var (
	setsSavepoint        = regexp.MustCompile(`(?i)^\s*SAVEPOINT\s`)
	rollsBackToSavepoint = regexp.MustCompile(`(?i)^\s*ROLLBACK\s+((WORK|TRANSACTION)\s+)?TO\s`)
)

// noteSavepoint forgets a failure if the statement that just succeeded rolled back to a
// savepoint from before it. This is how nested transactions handle an expected error.
func (s *session) noteSavepoint(query string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.failed == nil || s.ended != nil || s.failedEarlier:
	case setsSavepoint.MatchString(query):
		s.failedEarlier = true
	case rollsBackToSavepoint.MatchString(query):
		s.failed, s.timedOut = nil, nil
	}
}

func (s *session) QueryContext(ctx context.Context, query string, args []driver.NamedValue) (result driver.Rows, err error) {
	err = s.onStatement(query, func(c driver.Conn) error {
		q, ok := c.(driver.QueryerContext)
		if !ok {
			return driver.ErrSkip
		}
		rows, err := q.QueryContext(ctx, query, args)
		result = watchedRows{rows, s}
		return err
	})
	return result, err
}

// Prepare is required by driver.Conn, but database/sql calls PrepareContext.
func (s *session) Prepare(query string) (driver.Stmt, error) {
	return s.PrepareContext(context.Background(), query)
}

func (s *session) PrepareContext(ctx context.Context, query string) (result driver.Stmt, err error) {
	err = s.onConn(func(c driver.Conn) error {
		prepare := func(_ context.Context, query string) (driver.Stmt, error) { return c.Prepare(query) }
		if p, ok := c.(driver.ConnPrepareContext); ok {
			prepare = p.PrepareContext
		}
		stmt, err := prepare(ctx, query)
		result = watchedStmt{stmt, s, query}
		return err
	})
	return result, err
}

// watchedStmt is a prepared statement that reports its errors to the session.
type watchedStmt struct {
	driver.Stmt
	s     *session
	query string
}

var errOldDriver = errors.New("the database driver does not support contexts in statements; upgrade it")

func (w watchedStmt) Close() error {
	return w.s.conn.Raw(func(any) error { return w.Stmt.Close() }) // Unlike onConn, this works after finish.
}

func (w watchedStmt) CheckNamedValue(v *driver.NamedValue) error {
	if checker, ok := w.Stmt.(driver.NamedValueChecker); ok {
		return w.s.onConn(func(driver.Conn) error { return checker.CheckNamedValue(v) })
	}
	return w.s.CheckNamedValue(v)
}

func (w watchedStmt) ExecContext(ctx context.Context, args []driver.NamedValue) (result driver.Result, err error) {
	err = w.s.onStatement(w.query, func(driver.Conn) (err error) {
		if e, ok := w.Stmt.(driver.StmtExecContext); ok {
			result, err = e.ExecContext(ctx, args)
			return err
		}
		return errOldDriver
	})
	return result, err
}

func (w watchedStmt) QueryContext(ctx context.Context, args []driver.NamedValue) (result driver.Rows, err error) {
	err = w.s.onStatement(w.query, func(driver.Conn) error {
		q, ok := w.Stmt.(driver.StmtQueryContext)
		if !ok {
			return errOldDriver
		}
		rows, err := q.QueryContext(ctx, args)
		result = watchedRows{rows, w.s}
		return err
	})
	return result, err
}

// watchedRows is a result set that reports its errors to the session, because a statement can fail
// after it has returned some rows.
type watchedRows struct {
	driver.Rows
	s *session
}

func (w watchedRows) Next(dest []driver.Value) error {
	return w.s.onConn(func(driver.Conn) error { return w.Rows.Next(dest) })
}

func (w watchedRows) Close() error {
	err := w.s.conn.Raw(func(any) error { return w.Rows.Close() }) // Unlike onConn, this works after finish.
	w.s.note(err)
	return err
}

func (w watchedRows) HasNextResultSet() bool {
	more, ok := w.Rows.(driver.RowsNextResultSet)
	return ok && more.HasNextResultSet()
}

func (w watchedRows) NextResultSet() error {
	more, ok := w.Rows.(driver.RowsNextResultSet)
	if !ok {
		return io.EOF
	}
	return w.s.onConn(func(driver.Conn) error { return more.NextResultSet() })
}

// The ColumnType methods forward to the driver if it implements them, and otherwise return the
// defaults of database/sql.

func (w watchedRows) ColumnTypeScanType(i int) reflect.Type {
	if c, ok := w.Rows.(driver.RowsColumnTypeScanType); ok {
		return c.ColumnTypeScanType(i)
	}
	return reflect.TypeFor[any]()
}

func (w watchedRows) ColumnTypeDatabaseTypeName(i int) string {
	if c, ok := w.Rows.(driver.RowsColumnTypeDatabaseTypeName); ok {
		return c.ColumnTypeDatabaseTypeName(i)
	}
	return ""
}

func (w watchedRows) ColumnTypeNullable(i int) (nullable, ok bool) {
	if c, has := w.Rows.(driver.RowsColumnTypeNullable); has {
		return c.ColumnTypeNullable(i)
	}
	return false, false
}

func (w watchedRows) ColumnTypePrecisionScale(i int) (precision, scale int64, ok bool) {
	if c, has := w.Rows.(driver.RowsColumnTypePrecisionScale); has {
		return c.ColumnTypePrecisionScale(i)
	}
	return 0, 0, false
}

func (w watchedRows) ColumnTypeLength(i int) (length int64, ok bool) {
	if c, has := w.Rows.(driver.RowsColumnTypeLength); has {
		return c.ColumnTypeLength(i)
	}
	return 0, false
}
