package mysql

import (
	"context"
	"database/sql/driver"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/go-sql-driver/mysql"

	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/mysql/mysqlerr"
	"github.com/decree-tx/decree/participants/sqldriver"
)

// session is one connection to the server, for one goroutine at a time. It must not be used after a
// connection error or a cancellation, because the server may still be running the last query.
type session struct {
	// set once
	conn                 driver.Conn
	resettable           *resettableConn // wraps conn's socket; nil if the session cannot be reset
	login                *sqldriver.LoginAttempt
	owner                marker.MySQLOwner
	mode                 string // the session's sql_mode
	server               *server
	version              string // the value of @@version
	setup                setup  // restores the settings after a reset
	dsn                  string // a secret
	database             string // from the DSN
	serverID             string
	servers              *sqldriver.Servers // nil during registration
	generation           sqldriver.Generation
	hasSnapshotIsolation bool // the server has MariaDB's variable innodb_snapshot_isolation
	opened               time.Time
	uncount              func() // removes it from the server's budget; nil if it was not admitted

	turn            sqldriver.Turn // of the caller that took it from the pool
	used            bool           // it needs a reset, because it ran users' statements or its setup failed
	unsent          setup          // is sent with the next statement
	noWait          string         // server.noWait while a pass locks and describes its tables
	ranBranch       bool           // it has run XA START, even if it was reset since; see takeToEnd
	calledProcedure bool           // a procedure may have changed the current database
	idle            time.Time      // when it was returned to the pool
	misdirected     bool           // its server is read-only or has changed, so a new connection may lead elsewhere
	unidentified    bool           // see admitsUnidentified
	dead            bool
}

// setup is a list of statements that return no rows.
type setup []string

func (s setup) before(sql string) string {
	if len(s) == 0 {
		return sql
	}
	return strings.Join(s, ";\n") + ";\n" + sql
}

// and returns the setup with further assignments. They join its last statement, which is always a SET.
func (s setup) and(assignments string) setup {
	if len(s) == 0 {
		return setup{"SET " + assignments}
	}
	return append(slices.Clone(s[:len(s)-1]), s[len(s)-1]+", "+assignments)
}

// exec runs one or more statements and returns the number of rows that each affected. A server
// error is a *mysql.MySQLError, and the statements after the failed one do not run. A connection
// error marks the session as dead.
func (s *session) exec(ctx context.Context, sql string, args ...any) ([]int64, error) {
	first := s.unsent
	s.unsent = nil
	result, err := s.conn.(driver.ExecerContext).ExecContext(ctx, first.before(sql), named(args))
	if err != nil {
		s.used = s.used || len(first) > 0 // the setup may be incomplete
		return nil, s.failed(err)
	}
	all, ok := result.(mysql.Result)
	if !ok {
		return nil, s.failed(fmt.Errorf("unexpected result type %T from the MySQL client library", result))
	}
	return all.AllRowsAffected()[len(first):], nil
}

// query runs one or more statements and returns the first result set. Errors are as for exec.
func (s *session) query(ctx context.Context, sql string, args ...any) (rows []row, err error) {
	err = s.each(ctx, sql, args, func(r row) { rows = append(rows, r) })
	return rows, err
}

// count is like query, but returns only the number of rows.
func (s *session) count(ctx context.Context, sql string, args ...any) (n int64, err error) {
	err = s.each(ctx, sql, args, func(row) { n++ })
	return n, err
}

func (s *session) each(ctx context.Context, sql string, args []any, take func(row)) error {
	return s.read(ctx, sql, args, func(rows driver.Rows) error { return eachRow(rows, take) })
}

// queryAll is like query, but returns the rows of every statement that has a result set.
func (s *session) queryAll(ctx context.Context, sql string, args ...any) (results [][]row, err error) {
	err = s.read(ctx, sql, args, func(rows driver.Rows) error {
		for {
			var result []row
			if err := eachRow(rows, func(r row) { result = append(result, r) }); err != io.EOF {
				return err
			}
			results = append(results, result)
			if err := rows.(driver.RowsNextResultSet).NextResultSet(); err != nil {
				return err
			}
		}
	})
	return results, err
}

// eachRow reads the current result set, and returns io.EOF at its end.
func eachRow(rows driver.Rows, take func(row)) error {
	for {
		r := make(row, len(rows.Columns()))
		if err := rows.Next(r); err != nil {
			return err
		}
		for i, v := range r {
			if b, ok := v.([]byte); ok {
				r[i] = string(b) // the library reuses its buffer
			}
		}
		take(r)
	}
}

// read runs one or more statements and passes the first result set to take, which must return nil
// or the error from rows.Next.
func (s *session) read(ctx context.Context, sql string, args []any, take func(driver.Rows) error) (err error) {
	defer func() {
		// A query that times out on a metadata lock has started no transaction, so the isolation
		// level that was set for it would apply to the session's next query.
		if mysqlerr.Number(err) == mysqlerr.LockWaitTimeout && strings.Contains(sql, "SET TRANSACTION ") {
			s.close()
		}
	}()
	first := s.unsent
	s.unsent = nil
	rows, err := s.conn.(driver.QueryerContext).QueryContext(ctx, first.before(sql), named(args))
	if err != nil {
		s.used = s.used || len(first) > 0
		return s.failed(err)
	}
	if err = take(rows); err == io.EOF {
		err = nil
	}
	// Close reports the errors of the statements after the first result set.
	if err = errors.Join(err, rows.Close()); err != nil {
		return s.failed(err)
	}
	return nil
}

// row returns the first row of a query, or errNoRow.
func (s *session) row(ctx context.Context, sql string, args ...any) (row, error) {
	rows, err := s.query(ctx, sql, args...)
	if err == nil && len(rows) == 0 {
		err = errNoRow
	}
	if err != nil {
		return nil, err
	}
	return rows[0], nil
}

// number runs a query that returns a single integer.
func (s *session) number(ctx context.Context, sql string, args ...any) (n int64, err error) {
	row, err := s.row(ctx, sql, args...)
	if err == nil {
		err = row.scan(&n)
	}
	return n, err
}

var errNoRow = errors.New("the server returned no rows")

// failed updates the session's state after err, and returns err. The session is dead unless the
// error came from the server or the library sent nothing.
func (s *session) failed(err error) error {
	if err != nil && mysqlerr.Number(err) == 0 && !errors.Is(err, driver.ErrSkip) {
		s.dead = true
	}
	s.misdirected = s.misdirected || isReadOnly(err)
	return err
}

// alive reports whether the connection appears usable. It sends nothing to the server.
func (s *session) alive(ctx context.Context) bool {
	return !s.dead && s.current() && s.conn.(driver.SessionResetter).ResetSession(ctx) == nil
}

// ping checks with a round trip that the session is alive.
func (s *session) ping(ctx context.Context) error {
	if s.dead || !s.current() {
		return driver.ErrBadConn
	}
	return s.failed(s.conn.(driver.Pinger).Ping(ctx))
}

func (s *session) close() {
	if s.dead && s.servers != nil {
		s.servers.ConnectionLost(s.generation)
	}
	s.dead = true
	s.conn.Close()
	if s.uncount != nil {
		s.uncount()
	}
}

// retire closes a session whose connection still works, which says nothing about the server's health.
func (s *session) retire() {
	s.servers = nil
	s.close()
}

func named(args []any) []driver.NamedValue {
	values := make([]driver.NamedValue, len(args))
	for i, arg := range args {
		values[i] = driver.NamedValue{Ordinal: i + 1, Value: arg}
	}
	return values
}

// row is one row of a result set.
type row []driver.Value

// scan copies the columns into strings and integers. NULL becomes the zero value.
func (r row) scan(into ...any) error {
	if len(r) != len(into) {
		return fmt.Errorf("the server returned %d columns, expected %d", len(r), len(into))
	}
	for i, to := range into {
		if err := scan(r[i], to); err != nil {
			return fmt.Errorf("column %d: %w", i+1, err)
		}
	}
	return nil
}

func scan(value driver.Value, into any) (err error) {
	text := ""
	if value != nil {
		text = fmt.Sprint(value)
	}
	switch into := into.(type) {
	case *string:
		*into = text
	case *int64:
		*into = 0
		if text != "" {
			*into, err = strconv.ParseInt(text, 10, 64)
		}
	case *uint64:
		*into = 0
		if text != "" {
			*into, err = strconv.ParseUint(text, 10, 64)
		}
	default:
		err = fmt.Errorf("cannot scan into %T", into)
	}
	return err
}

// batch collects statements to send in one round trip.
type batch struct {
	session *session
	counts  bool // the server checks expect_rows, and stops the batch at a mismatch
	sql     strings.Builder
	args    []any
	checks  []func(rows int64) error // one for each statement, which may be nil
}

// add appends a statement.
func (b *batch) add(check func(rows int64) error, sql string, args ...any) {
	if b.sql.Len() > 0 {
		b.sql.WriteString(";\n")
	}
	b.sql.WriteString(sql)
	b.args = append(b.args, args...)
	b.checks = append(b.checks, check)
}

// statement appends one of the branch's statements. If the statement is a CALL, or expect_rows
// needs more than its affected-row count, it sends the batch and runs the statement immediately.
func (b *batch) statement(ctx context.Context, st statement) (refusal, err error) {
	counted := st.ExpectRows != nil && (st.rows || st.upserts && st.inserts == 0)
	if !st.calls && !counted {
		if !b.counts || st.ExpectRows == nil {
			b.add(st.expect, st.text, st.args...)
			return nil, nil
		}
		b.add(nil, st.text, st.args...)
		b.add(nil, "SET @decree_rows = "+rowCheck+st.unexpected()+"))") // A SELECT would cost a result set.
		return nil, nil
	}
	if refusal, err := b.send(ctx); refusal != nil || err != nil {
		return refusal, err
	}
	if !st.calls && !st.rows {
		return b.upsert(ctx, st)
	}
	b.session.calledProcedure = b.session.calledProcedure || st.calls
	rows, err := b.session.count(ctx, st.text, st.args...)
	if refusal, err := classify(err); refusal != nil || err != nil {
		return refusal, err
	}
	return st.expect(rows), nil
}

// rowCheck starts an expression that fails with errOutOfRange if the condition after it is true.
const rowCheck = "EXP(710 * ("

// miscounted reports whether err may have come from a rowCheck.
func miscounted(err error) bool {
	return mysqlerr.Number(err) == errOutOfRange && strings.Contains(strings.ToLower(err.Error()), "row_count()")
}

// upsert runs an upsert whose rows come from a SELECT, and checks expect_rows. FOUND_ROWS gives the
// number of rows that the SELECT produced.
func (b *batch) upsert(ctx context.Context, st statement) (refusal, err error) {
	affected, err := b.session.exec(ctx, st.text, st.args...)
	if refusal, err := classify(err); refusal != nil || err != nil {
		return refusal, err
	}
	given, err := b.session.number(ctx, "SELECT FOUND_ROWS()")
	if refusal, err := classify(err); refusal != nil || err != nil {
		return refusal, err
	}
	return st.expectOf(affected[0], given), nil
}

// send runs the batch, checks each statement's row count, and empties the batch if all is well.
func (b *batch) send(ctx context.Context) (refusal, err error) {
	if len(b.checks) == 0 {
		return nil, nil
	}
	rows, err := b.session.exec(ctx, b.sql.String(), b.args...)
	if refusal, err := classify(err); refusal != nil || err != nil {
		return refusal, err
	}
	if len(rows) != len(b.checks) {
		return fmt.Errorf("%d statements returned %d results", len(b.checks), len(rows)), nil
	}
	for i, check := range b.checks {
		if check == nil {
			continue
		}
		if refusal := check(rows[i]); refusal != nil {
			return refusal, nil
		}
	}
	b.sql.Reset()
	b.args, b.checks = nil, nil
	return nil, nil
}

// classify returns err as a refusal if the statement definitely failed, which is a reason to vote
// no. It returns a connection failure, whose outcome is unknown, as the second result.
func classify(err error) (refusal, connErr error) {
	switch {
	case err == nil:
		return nil, nil
	case mysqlerr.Number(err) != 0, isResultError(err):
		return err, nil
	case errors.Is(err, driver.ErrSkip):
		// The library sent nothing, because the query does not fit in a packet or the library found
		// a different number of placeholders.
		return errors.New("the statements and their arguments exceed the server's maximum packet size"), nil
	default:
		return nil, err
	}
}
