package postgres

import (
	"cmp"
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/decree-tx/decree/participants/input"
	"github.com/decree-tx/decree/participants/sqldriver"
)

// session is one connection to the server, used by one goroutine at a time.
type session struct {
	conn   *pgconn.PgConn // set once
	opened time.Time      // set once

	// parsed maps SQL to the name of its cached statement on the server, for the driver's own statements, those of
	// members, and checked forms. The name is empty if the server could not parse a checked form.
	parsed       map[string]string
	nameCount    int      // statement names are never reused
	toDeallocate []string // statements to drop with the next batch
	// paramTypes has the parameter types of the cached statements other than checked forms, by SQL.
	paramTypes map[string][]uint32
	// guarded has the parameter kinds that a guard has confirmed, by the name of the cached statement.
	guarded map[string]kinds
	// proofs has the statements that may share a transaction, by their keys in [sqldriver.Sharing].
	proofs map[string]proof
	// batchStatements has the SQL of the members and sentinels that may be in parsed.
	batchStatements map[string]bool
	// The statements that begin a branch, and the user and role that it runs as; set by identify.
	begin, beginReadOnly    string
	isolation               string
	serializable            bool
	user, role              string
	databaseOID, databaseID string // its OID and its identity; set by identify
	loginLimit              int    // the consecutive failed logins that lock the role; set by identify
	deadlockTimeout         int64  // in nanoseconds; set by identify
	// The configured timeouts, for error messages; set by setUp.
	lockTimeout, statementTimeout input.Duration
	// The server, and the period in which it is the primary; set by admit. Only a survey sets host.
	instance, location, host string
	name, dsn                string // what the server calls itself, and the secret that led there
	timeline                 uint64
	generation               sqldriver.Generation
	server                   sqldriver.ServerInfo
	uncount                  func()         // removes it from the server's budget; set by admit
	turn                     sqldriver.Turn // of the caller that took it from the pool
	// used is true if a branch's SQL has run since the last successful reset.
	used bool
	// noUnlogged is true if the session is known not to have opened any unlogged table that still exists; see
	// unlogged.go. Sending a user's SQL clears it.
	noUnlogged bool
	// suspect is the first error of the current attempt that the session itself may have caused; see plans.go.
	suspect errorKind
	// notified is set when the server reports a NOTIFY; see traceNotifications.
	notified bool
	// caughtError is set when the server reports that a function has caught an error; see traceNotifications.
	caughtError bool
	// unreplicated is set when the server warns that it stopped waiting for its synchronous standbys, so a
	// write is durable only locally.
	unreplicated bool
}

// sessionKey is the key of the session in a connection's CustomData.
const sessionKey = "decree"

func newSession(conn *pgconn.PgConn) *session {
	s := &session{conn: conn, opened: time.Now(), parsed: map[string]string{}, paramTypes: map[string][]uint32{}, guarded: map[string]kinds{}, proofs: map[string]proof{}, batchStatements: map[string]bool{}, uncount: func() {}}
	conn.CustomData()[sessionKey] = s
	return s
}

func sessionOf(conn *pgconn.PgConn) *session {
	s, _ := conn.CustomData()[sessionKey].(*session)
	return s
}

func (s *session) close(ctx context.Context) {
	s.conn.Close(context.WithoutCancel(ctx))
	s.uncount()
}

// onNotice records the server notices that affect a vote.
func onNotice(conn *pgconn.PgConn, n *pgconn.Notice) {
	s := sessionOf(conn)
	switch {
	case s == nil:
	case n.Routine == "SyncRepWaitForLSN":
		s.unreplicated = true
	case n.Routine == "Async_Notify":
		s.notified = true
	case n.Routine == "ShowTransactionStateRec" && strings.HasPrefix(n.Message, "AbortSubTransaction") && n.Where != "": // The driver's own are outside functions.
		s.caughtError = true
	}
}

// command runs one statement with the simple query protocol and returns its command tag.
func (s *session) command(ctx context.Context, sql string) (string, error) {
	results, err := s.conn.Exec(ctx, sql).ReadAll()
	if err != nil || len(results) == 0 {
		return "", err
	}
	return results[0].CommandTag.String(), nil
}

// query runs one of the driver's own statements in its own round trip.
func (s *session) query(ctx context.Context, sql string, args ...any) (response, error) {
	b := s.batch(ctx)
	b.query(sql, args...)
	responses, err := b.send()
	if err == nil {
		err = responses[0].err
	}
	if err != nil {
		return response{}, err
	}
	return responses[0], nil
}

// batch is a pipeline of statements that takes one round trip. Sync messages divide it into parts. Each part is
// an implicit transaction unless it has a BEGIN, and an error skips the rest of its part.
type batch struct {
	s        *session
	ctx      context.Context
	pipeline *pgconn.Pipeline
	steps    []step
	parsing  map[string]string // the names of the statements that the current part caches, by SQL
	returned *returned         // nil if no statement returns rows to the client
}

type stepKind uint8

const (
	queryStep      stepKind = iota // runs a statement and keeps its rows
	execStep                       // runs a statement and discards its rows
	returnStep                     // runs a statement whose rows go to the client
	checkedStep                    // runs a checked form
	parseStep                      // parses and caches the statement that follows
	parseOnceStep                  // parses the statement that follows, without caching it
	guardStep                      // checks the parameter types of the statement that follows
	settingStep                    // changes a setting or a savepoint, and has no response
	cacheStep                      // parses a checked form for later batches
	deallocateStep                 // drops a cached statement
	describeStep                   // describes a statement without running it
	endPartStep                    // ends a part with a Sync message
)

type step struct {
	kind  stepKind
	sql   string
	name  string // the statement that is parsed, or the checked form that is guarded
	kinds kinds  // what a guard expects

	returned *returned // where a returnStep puts its rows
}

// response is the server's response to one statement of a batch.
type response struct {
	rows []row
	tag  pgconn.CommandTag
	err  error // a *pgconn.PgError, or errSkipped

	checked   bool                         // the statement was a checked form
	guard     bool                         // err comes from the statement's guard
	described *pgconn.StatementDescription // set by a describeStep
}

// row has the text of each value, nil for NULL.
type row [][]byte

// errSkipped is the error of a statement that came after one that failed.
var errSkipped = errors.New("skipped because an earlier statement failed")

func (s *session) batch(ctx context.Context) *batch {
	b := &batch{s: s, ctx: ctx, pipeline: s.conn.StartPipeline(ctx)}
	for _, name := range s.toDeallocate {
		b.pipeline.SendDeallocate(name)
		b.steps = append(b.steps, step{kind: deallocateStep})
	}
	s.toDeallocate = nil
	return b
}

// deallocate removes a statement from the cache. The next batch drops it on the server.
func (s *session) deallocate(sql string) {
	s.toDeallocate = append(s.toDeallocate, s.parsed[sql])
	delete(s.guarded, s.parsed[sql])
	delete(s.parsed, sql)
	delete(s.paramTypes, sql)
	delete(s.batchStatements, sql)
}

// query adds a statement and keeps its rows. Each connection parses it only once.
func (b *batch) query(sql string, args ...any) { b.cached(queryStep, sql, args) }

// exec is like query, but discards the rows.
func (b *batch) exec(sql string, args ...any) { b.cached(execStep, sql, args) }

func (b *batch) cached(kind stepKind, sql string, args []any) {
	b.pipeline.SendQueryPrepared(b.cachedName(sql), texts(args), nil, nil)
	b.steps = append(b.steps, step{kind: kind})
}

// cachedName returns the name of a cached statement, and parses it first if necessary. That is repeated in each
// part, because an earlier part may be skipped.
func (b *batch) cachedName(sql string) string {
	name := cmp.Or(b.s.parsed[sql], b.parsing[sql])
	if name == "" {
		if b.parsing == nil {
			b.parsing = map[string]string{}
		}
		name = b.parse(parseStep, sql)
		b.parsing[sql] = name
	}
	return name
}

// cacheChecked parses a checked form for later batches.
func (b *batch) cacheChecked(form string) {
	b.parse(cacheStep, form)
	b.s.parsed[form] = ""
}

func (b *batch) parse(kind stepKind, sql string) (name string) {
	b.s.nameCount++
	name = "decree_" + strconv.Itoa(b.s.nameCount)
	b.pipeline.SendPrepare(name, sql, nil)
	b.steps = append(b.steps, step{kind: kind, sql: sql, name: name})
	return name
}

// execOnce is like exec, but does not cache the statement.
func (b *batch) execOnce(sql string, args ...any) {
	b.pipeline.SendQueryParams(sql, texts(args), nil, nil, nil)
	b.steps = append(b.steps, step{kind: execStep})
}

// describe adds a statement that is parsed and not run.
func (b *batch) describe(sql string) {
	b.s.noUnlogged = false
	b.pipeline.SendPrepare("", sql, nil)
	b.steps = append(b.steps, step{kind: describeStep})
}

// set adds a statement that has no response. Its failure is reported as that of the next statement.
func (b *batch) set(sql string, args ...any) { b.cached(settingStep, sql, args) }

// readCatalogs adds the statements of add, which must only read, and then releases the locks that they took. A prepared
// branch would keep those. VACUUM FULL would then wait for a system catalog, and no connection could start to commit it.
//
// A subtransaction that only reads gets no transaction ID. The release keeps later writes out of it.
func (b *batch) readCatalogs(add func()) {
	b.set("SAVEPOINT decree_catalogs")
	add()
	b.set("ROLLBACK TO decree_catalogs")
	b.set("RELEASE decree_catalogs")
}

// endPart sends a Sync message, which commits an implicit transaction and stops the skipping after an error.
func (b *batch) endPart() {
	clear(b.parsing)
	b.pipeline.SendPipelineSync()
	b.steps = append(b.steps, step{kind: endPartStep})
}

// send sends the batch and returns one response for each statement. An error means that the connection failed
// and is closed.
func (b *batch) send() ([]response, error) {
	b.endPart()
	err := b.pipeline.Flush()
	var responses []response
	if err == nil {
		responses, err = b.readResponses()
	}
	closeErr := b.pipeline.Close()
	if statementsOutOfSync(err) {
		b.s.conn.Close(b.ctx)
		return nil, err
	}
	if err == nil {
		var pgErr *pgconn.PgError // already reported in the responses
		if !errors.As(closeErr, &pgErr) {
			err = closeErr
		}
	}
	return responses, err
}

func (b *batch) readResponses() ([]response, error) {
	var (
		responses  = make([]response, 0, len(b.steps))
		failure    error // the error in the current part
		unreported bool  // failure came from a parse or guard, and belongs to the next statement
		guard      bool  // the unreported failure came from a guard
	)
	for _, st := range b.steps {
		switch {
		case st.kind == endPartStep:
			if _, err := b.pipeline.GetResults(); err != nil {
				return nil, err
			}
			failure, unreported = nil, false
		case failure != nil && st.kind == cacheStep:
			delete(b.s.parsed, st.sql)
		case failure != nil && (st.kind == parseStep || st.kind == parseOnceStep || st.kind == guardStep || st.kind == settingStep):
		case failure != nil && unreported:
			responses, unreported = append(responses, response{err: failure, guard: guard, checked: st.kind == checkedStep}), false
		case failure != nil:
			responses = append(responses, response{err: errSkipped})
		default:
			a, err := b.readResponse(st)
			if err != nil {
				return nil, err
			}
			switch st.kind {
			case parseStep, parseOnceStep, guardStep, settingStep:
				failure, unreported, guard = a.err, a.err != nil, st.kind == guardStep
				continue
			case cacheStep:
				failure = a.err
				continue
			case deallocateStep:
				continue
			}
			responses, failure = append(responses, a), a.err
		}
	}
	return responses, nil
}

// readResponse reads the result of one step. An ordinary SQL error goes in the response. Any other error,
// including a FATAL one, is returned and fails the whole batch.
func (b *batch) readResponse(st step) (response, error) {
	result, err := b.pipeline.GetResults()
	a := response{checked: st.kind == checkedStep}
	if d, ok := result.(*pgconn.StatementDescription); err == nil && ok {
		a.described = d
	}
	if r, ok := result.(*pgconn.ResultReader); err == nil && ok {
		for st.kind == queryStep && r.NextRow() {
			a.rows = append(a.rows, copyRow(r.Values()))
		}
		if st.kind == returnStep {
			b.returnRows(st.returned, r)
		}
		a.tag, err = r.Close()
	}
	switch pgErr := serverError(err); {
	case err == nil:
		if st.kind == parseStep {
			b.s.paramTypes[st.sql] = a.described.ParamOIDs
		}
		if st.kind == parseStep || st.kind == cacheStep {
			b.s.parsed[st.sql] = st.name
		}
		if st.kind == guardStep && st.name != "" {
			b.s.guarded[st.name] = st.kinds
		}
	case pgErr != nil && !endsSession(pgErr) && !statementsOutOfSync(pgErr):
		a.err = pgErr
		if st.kind != cacheStep {
			b.s.suspect = cmp.Or(b.s.suspect, suspectKind(pgErr))
		}
	default:
		return response{}, err
	}
	return a, nil
}

// copyRow copies a row out of the connection's buffer.
func copyRow(values [][]byte) row {
	r := make(row, len(values))
	for i, v := range values {
		r[i] = slices.Clone(v)
	}
	return r
}

// texts encodes arguments in text format. The server infers their types from the statement.
func texts(args []any) [][]byte {
	values := make([][]byte, len(args))
	for i, a := range args {
		values[i] = text(a)
	}
	return values
}

func text(arg any) []byte {
	switch v := arg.(type) {
	case nil:
		return nil
	case string:
		return []byte(v)
	case json.Number:
		return []byte(v)
	case []byte:
		return append([]byte(`\x`), hex.EncodeToString(v)...)
	case bool:
		return strconv.AppendBool(nil, v)
	case int:
		return strconv.AppendInt(nil, int64(v), 10)
	case int64:
		return strconv.AppendInt(nil, v, 10)
	case *int64:
		if v == nil {
			return nil
		}
		return strconv.AppendInt(nil, *v, 10)
	default:
		return fmt.Append(nil, v)
	}
}

func (r row) text(i int) string { return string(r[i]) }

func (r row) bool(i int) bool { return string(r[i]) == "t" }

func (r row) number(i int) (int64, error) {
	if r[i] == nil {
		return 0, nil
	}
	return strconv.ParseInt(string(r[i]), 10, 64)
}
