package postgres

import (
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/decree-tx/decree/participants/sqldriver"
)

// session is one connection to the server, used by one goroutine at a time.
type session struct {
	conn *pgconn.PgConn // set once

	// parsed holds the names under which the server has parsed statements of our own, and
	// checked forms, by their SQL. The name of a form is empty where it could not.
	parsed       map[string]string
	nameCount    int      // given so far; a name is never given twice
	toDeallocate []string // names that the server still knows
	// guarded has the kinds that a guard has confirmed for checked forms, by their names.
	guarded map[string]kinds
	// How branches begin, and as whom they run; set by identify.
	begin, beginReadOnly string
	serializable         bool
	user, role           string
	// The registration's, for whoever meets them; set by identify.
	lockTimeout, statementTimeout Duration
	// The server's timeline, and the period in which it is the primary; set by setUp.
	timeline   uint64
	generation sqldriver.Generation
	// used says that a branch's SQL has run here.
	used bool
	// notified is set when the server says that it has been given a notification to
	// send.
	notified bool
	// unreplicated is set when the server says that it has made something durable
	// that its synchronous standbys have not confirmed.
	unreplicated bool
}

// sessionKey is where a connection keeps its session.
const sessionKey = "decree"

func newSession(conn *pgconn.PgConn) *session {
	s := &session{conn: conn, parsed: map[string]string{}, guarded: map[string]kinds{}}
	conn.CustomData()[sessionKey] = s
	return s
}

func sessionOf(conn *pgconn.PgConn) *session {
	s, _ := conn.CustomData()[sessionKey].(*session)
	return s
}

func (s *session) close(ctx context.Context) {
	s.conn.Close(context.WithoutCancel(ctx)) //nolint:errcheck // the server notices in any case
}

// notice hears what the server says beside its answers.
func onNotice(conn *pgconn.PgConn, n *pgconn.Notice) {
	s := sessionOf(conn)
	switch {
	case s == nil:
	case n.Routine == "SyncRepWaitForLSN":
		s.unreplicated = true
	case n.Routine == "Async_Notify":
		s.notified = true
	}
}

// command runs one statement by the simple protocol, which those that end
// prepared transactions need, and returns its tag.
func (s *session) command(ctx context.Context, sql string) (string, error) {
	results, err := s.conn.Exec(ctx, sql).ReadAll()
	if err != nil || len(results) == 0 {
		return "", err
	}
	return results[0].CommandTag.String(), nil
}

// query runs one statement of our own by itself.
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

// batch is what is sent to the server in one go. Its parts are transactions of
// their own unless they say BEGIN: an error skips the rest of its part.
type batch struct {
	s        *session
	ctx      context.Context
	pipeline *pgconn.Pipeline
	steps    []step
	returned *returned // nil where no statement returns its rows
}

type stepKind uint8

const (
	queryStep      stepKind = iota // keeps its rows
	execStep                       // drops them
	returnStep                     // has them for the client
	checkedStep                    // runs a checked form
	parseStep                      // of the query or exec that follows
	parseOnceStep                  // the same, for this batch only
	guardStep                      // checks the parameter types of the statement that follows
	cacheStep                      // parses for another batch
	deallocateStep                 // the opposite
	describeStep                   // counts its parameters
	endPartStep                    // what follows is a part of its own
)

type step struct {
	kind  stepKind
	sql   string
	name  string // of a parse, or of the checked form that is guarded
	kinds kinds  // that a guard expects
}

// answer is what the server answers to one statement of a batch.
type response struct {
	rows []row
	tag  pgconn.CommandTag
	err  error // a *pgconn.PgError, or errSkipped

	checked   bool                         // by the server, for its rows
	guard     bool                         // err comes from the statement's guard
	described *pgconn.StatementDescription // of a statement that was described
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

// forget has the server forget a parsed statement with the next batch.
func (s *session) deallocate(sql string) {
	s.toDeallocate = append(s.toDeallocate, s.parsed[sql])
	delete(s.guarded, s.parsed[sql])
	delete(s.parsed, sql)
}

// query adds a statement whose rows matter. The server parses it once for each
// connection.
func (b *batch) query(sql string, args ...any) { b.cached(queryStep, sql, args) }

// exec adds a statement whose rows do not.
func (b *batch) exec(sql string, args ...any) { b.cached(execStep, sql, args) }

func (b *batch) cached(kind stepKind, sql string, args []any) {
	name, ok := b.s.parsed[sql]
	if !ok {
		name = b.parse(parseStep, sql) // twice in one batch, twice: the first may fail
	}
	b.pipeline.SendQueryPrepared(name, texts(args), nil, nil)
	b.steps = append(b.steps, step{kind: kind})
}

// keep has the server parse a checked form, for other batches.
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

// execOnce adds a statement whose parsing is not kept, and whose rows do not matter.
func (b *batch) execOnce(sql string, args ...any) {
	b.pipeline.SendQueryParams(sql, texts(args), nil, nil, nil)
	b.steps = append(b.steps, step{kind: execStep})
}

// describe adds a statement that is parsed and not run.
func (b *batch) describe(sql string) {
	b.pipeline.SendPrepare("", sql, nil)
	b.steps = append(b.steps, step{kind: describeStep})
}

// endPart ends a transaction.
func (b *batch) endPart() {
	b.pipeline.SendPipelineSync()
	b.steps = append(b.steps, step{kind: endPartStep})
}

// send sends what was added and waits for all answers. The error is that of the
// connection, which is closed then.
func (b *batch) send() ([]response, error) {
	b.endPart()
	err := b.pipeline.Flush()
	var responses []response
	if err == nil {
		responses, err = b.readResponses()
	}
	closeErr := b.pipeline.Close()
	if statementsOutOfSync(err) {
		b.s.conn.Close(b.ctx) //nolint:errcheck // it is of no use any more
		return nil, err
	}
	if err == nil {
		var pgErr *pgconn.PgError // was met in the answers
		if !errors.As(closeErr, &pgErr) {
			err = closeErr
		}
	}
	return responses, err
}

func (b *batch) readResponses() ([]response, error) {
	var (
		responses  []response
		failure    error // of the part that is being read
		unreported bool  // it is of a parse, and not yet in the answers
		guard      bool  // the unheard failure is of a guard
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
		case failure != nil && (st.kind == parseStep || st.kind == parseOnceStep || st.kind == guardStep):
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
			case parseStep, parseOnceStep, guardStep:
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

// answer reads what one step came to. An error that is not the server's word about
// the statement, or its last word, is the connection's.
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
			b.returnRows(r)
		}
		a.tag, err = r.Close()
	}
	var pgErr *pgconn.PgError
	switch {
	case err == nil:
		if st.kind == parseStep || st.kind == cacheStep {
			b.s.parsed[st.sql] = st.name
		}
		if st.kind == guardStep && st.name != "" {
			b.s.guarded[st.name] = st.kinds
		}
	case errors.As(err, &pgErr) && !endsSession(pgErr) && !statementsOutOfSync(pgErr):
		a.err = pgErr
	default:
		return response{}, err
	}
	return a, nil
}

// copyRow takes a row out of the connection's buffer.
func copyRow(values [][]byte) row {
	r := make(row, len(values))
	for i, v := range values {
		r[i] = slices.Clone(v)
	}
	return r
}

// texts are arguments as the server reads them: what an argument is, the
// statement says.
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
