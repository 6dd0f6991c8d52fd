package postgres

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/postgres/pgerr"
	"github.com/decree-tx/decree/participants/sqldriver"
	"github.com/decree-tx/decree/participants/statements"
)

var _ participants.Snapshotter = (*participant)(nil)

const (
	// BEGIN alone takes no snapshot. The first SELECT after it does.
	beginSnapshot = `BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; `
	// The savepoint lets the statements run again in the same snapshot.
	startRead   = traceNotifications + `; SAVEPOINT decree_read`
	openRead    = beginSnapshot + startRead
	restartRead = `ROLLBACK TO SAVEPOINT decree_read`
	// An export outlasts transaction_timeout, which exists since PostgreSQL 17. The idle timeout
	// stays in force, so that the server frees the snapshot of a leader that has vanished.
	openExport = beginSnapshot + `SELECT pg_export_snapshot(),` +
		` set_config('idle_in_transaction_session_timeout', '1min', true),` +
		` CASE WHEN current_setting('transaction_timeout', true) <> '0' THEN set_config('transaction_timeout', '0', true) END`
	// exportHeartbeat is how often an export restarts the server's idle timer.
	exportHeartbeat = 2 * time.Second

	// examineRead follows the statements, whose locks show what they have used. Each of its three columns is NULL or a
	// reason to discard their result:
	//
	//  1. What they did although the transaction is read-only. Before PostgreSQL 16, a function can write large
	//     objects and reset the transaction's mode.
	//  2. A foreign table, which is read outside the snapshot.
	//  3. A table that was replaced after the snapshot and before its lock, as by TRUNCATE, a rewriting ALTER TABLE or
	//     a rename. The snapshot cannot see the rows of its new file. A query of pg_class shows the table as of the
	//     snapshot, whereas the two functions show it as it is now. Objects with an OID below 16384 are built in.
	examineRead = `WITH locks AS (SELECT locktype, relation, mode FROM pg_catalog.pg_locks WHERE pid = pg_backend_pid()),
used AS (SELECT relation, o.* FROM locks, pg_identify_object('pg_catalog.pg_class'::regclass, relation, 0) o WHERE relation >= 16384)
SELECT CASE
	WHEN current_setting('transaction_isolation') <> 'repeatable read' OR current_setting('transaction_read_only') <> 'on'
		THEN 'changed the mode of the transaction'
	WHEN txid_current_if_assigned() IS NOT NULL THEN 'wrote data, locked a table or took a transaction ID'
	ELSE (SELECT min(CASE locktype WHEN 'advisory' THEN 'took an advisory lock' ELSE 'locked a table' END) FROM locks
		WHERE locktype = 'advisory' OR locktype = 'relation' AND mode NOT IN ('AccessShareLock', 'RowShareLock', 'RowExclusiveLock')) END,
	(SELECT min(identity) FROM used WHERE type = 'foreign table'),
	(SELECT min(identity) FROM used WHERE type IN ('table', 'materialized view') AND (SELECT quote_ident(relname) = name
		AND relfilenode = coalesce(pg_relation_filenode(oid), 0) FROM pg_catalog.pg_class WHERE oid = relation) IS NOT TRUE)`

	mustOnlyRead = "a consistent read must not write or lock anything"
)

// reader implements participants.Reader.
type reader struct {
	// set once by BeginRead
	p          *participant
	s          *session
	gate       *sqldriver.Gate
	turn       sqldriver.Turn
	refusals   uint64      // see readerPool.refusals
	statements []statement // nil for an export
	lost       func(error) // may be nil

	exported      string // the snapshot's identifier, set by Snapshot
	stopHeartbeat func() // set by the Run of an export
}

// BeginRead implements participants.Snapshotter.
func (p *participant) BeginRead(ctx context.Context, request participants.ReadRequest) (_ participants.Reader, err error) {
	p.share.Touch()
	if err := p.servers.Ready(ctx); err != nil {
		return nil, err
	}
	r := &reader{p: p, gate: p.readers.exports, lost: request.Lost}
	kind, limit := "exports", maxExports
	if !request.Export {
		r.gate, kind, limit = p.readers.reads, "consistent reads", maxReaders
		if r.statements, err = p.parseRead(request.Payload); err != nil {
			return nil, rejectRead("%v", err)
		}
	}
	if !r.gate.Enter(ctx) {
		return nil, fmt.Errorf("all %d connections for %s are in use: %w", limit, kind, context.Cause(ctx))
	}
	r.refusals = p.readers.refusals.Load()
	if r.s, err = p.readerSession(ctx); err != nil {
		r.gate.Leave()
		return nil, err
	}
	r.turn, _ = p.share.Enter(ctx, sqldriver.ForRead, txn.TxID{}) // It does not wait.
	return r, nil
}

func rejectRead(format string, args ...any) error {
	return &participants.ReadRejected{Reason: fmt.Sprintf(format, args...)}
}

// parseRead parses a payload and rejects statements that are evidently not reads.
func (p *participant) parseRead(payload []byte) ([]statement, error) {
	parsed, err := p.parse(payload)
	if err != nil {
		return nil, err
	}
	for _, st := range parsed {
		if err := checkRead(st.SQL); err != nil {
			return nil, fmt.Errorf("%s: %w", st, err)
		}
	}
	if !slices.ContainsFunc(parsed, func(st statement) bool { return st.Returns != "" }) {
		return nil, errors.New(`no statement has "returns", so the read would return nothing: add it to the statement or its catalogue entry`)
	}
	return parsed, nil
}

var advisoryCall = regexp.MustCompile(`(?i)\bpg_(try_)?advisory_\w+"?\s*\(`)

// checkRead accepts only queries and SET LOCAL, because a read-only transaction would still allow
// LOCK, ANALYZE, REINDEX and others. The statement has passed checkStatement.
func checkRead(sql string) error {
	switch first, rest := firstWord(sql); first {
	case "SELECT", "WITH", "VALUES", "TABLE", "SHOW":
		if advisoryCall.MatchString(sql) {
			return errors.New("advisory locks are not allowed: " + mustOnlyRead)
		}
	case "SET":
		_, rest = firstWord(rest)
		if what, _ := firstWord(rest); slices.Contains([]string{"TRANSACTION", "TRANSACTION_ISOLATION", "TRANSACTION_READ_ONLY"}, what) {
			return errors.New("a consistent read cannot change the mode of its transaction")
		}
	default:
		return fmt.Errorf("%s is not allowed: %s; use SELECT, WITH, VALUES, TABLE, SHOW or SET LOCAL", first, mustOnlyRead)
	}
	return nil
}

// Snapshot implements participants.Reader.
func (r *reader) Snapshot(ctx context.Context) error {
	open := openRead
	if r.statements == nil {
		open = openExport
	}
	results, err := r.s.conn.Exec(ctx, open).ReadAll()
	switch code := pgerr.Code(err); {
	case !r.p.servers.Current(r.s.generation):
		return errFailedOver
	case code == permissionDenied, code == featureNotSupported:
		return rejectRead("cannot take a snapshot: %v", err)
	case err != nil:
		return fmt.Errorf("take a snapshot: %w", err)
	case r.statements == nil:
		r.exported = string(results[1].Rows[0][0])
	}
	return nil
}

// Run implements participants.Reader.
func (r *reader) Run(ctx context.Context) (string, error) {
	if r.statements == nil {
		r.startHeartbeat()
		return r.exported, nil
	}
	var d doubt
	for {
		result, err := r.runStatements(ctx)
		if _, rejected := errors.AsType[*participants.ReadRejected](err); err != nil && !rejected {
			return "", err
		}
		if r.p.checkAnswer(r.s, &d) == nil || err == nil {
			return result, err
		}
		if failure := r.moveToNewSession(ctx, d); failure != nil {
			return "", fmt.Errorf("%s; %w", err.Error(), failure) // It must not wrap the rejection, which is final.
		}
	}
}

func (r *reader) runStatements(ctx context.Context) (string, error) {
	// Each try can correct the parameter types of one statement.
	for range len(r.statements) + maxTries {
		result, err := r.try(ctx)
		if !errors.Is(err, errStaleStatement) {
			return result, err
		}
		if _, err := r.s.command(ctx, restartRead); err != nil {
			return "", fmt.Errorf("restart the statements: %w", err)
		}
	}
	return "", errStaleStatement
}

// try runs the statements in one round trip.
func (r *reader) try(ctx context.Context) (string, error) {
	s := r.s
	s.used, s.notified, s.suspect = true, false, ""
	b := s.batch(ctx)
	b.returned = &returned{results: statements.Results{Limit: participants.MaxReadResult}}
	for _, st := range r.statements {
		b.plain(st)
		b.returns(st.Statement)
	}
	b.query(examineRead)
	responses, err := b.send()
	if err != nil {
		return "", fmt.Errorf("run the statements: %w", err)
	}
	executed, effects := responses[:len(r.statements)], responses[len(r.statements)]
	for i, a := range executed {
		var pgErr *pgconn.PgError
		if errors.As(a.err, &pgErr) && pgErr.Code == readOnlyTransaction {
			return "", rejectRead("%s: %s (SQLSTATE %s): %s", r.statements[i], mustOnlyRead, pgErr.Code, pgErr.Message)
		}
	}
	result, resultErr := b.returned.result()
	if resultErr != nil {
		s.close(ctx) // a cancel request may still be on its way, and must not hit the next read
		return "", rejectRead("%v", resultErr)
	}
	switch vote, err := s.checkResponses(nil, executed, r.statements); {
	case err != nil:
		return "", err
	case len(effects.rows) > 0 && effects.rows[0][2] != nil: // This would also explain a wrong number of rows.
		return "", fmt.Errorf("the table %s was truncated, rewritten or replaced after the snapshot was taken: repeat the read", effects.rows[0].text(2))
	case vote.Retry:
		return "", errors.New(vote.Reason)
	case vote.Kind != txn.VoteNone:
		return "", rejectRead("%s", vote.Reason)
	case s.notified:
		return "", rejectRead("a statement sent a notification: %s", mustOnlyRead)
	case effects.err != nil:
		return "", fmt.Errorf("check that the statements only read: %w", effects.err)
	case effects.rows[0][0] != nil:
		return "", rejectRead("a statement %s: %s", effects.rows[0].text(0), mustOnlyRead)
	case effects.rows[0][1] != nil:
		return "", rejectRead("the foreign table %s is not part of the snapshot: register its database as a participant, and read the table in a branch for that participant",
			effects.rows[0].text(1))
	}
	return result, nil
}

// startHeartbeat keeps the transaction of an export open. It owns the session until stopHeartbeat
// returns.
func (r *reader) startHeartbeat() {
	ctx, cancel := context.WithCancel(r.p.ctx)
	var beating sync.WaitGroup
	r.stopHeartbeat = func() {
		cancel()
		beating.Wait()
	}
	beating.Go(func() {
		for async.Sleep(ctx, exportHeartbeat) {
			if err := r.s.conn.Ping(ctx); err != nil {
				if ctx.Err() == nil && r.lost != nil {
					r.lost(fmt.Errorf("the connection that held the snapshot broke: %w", err))
				}
				return
			}
		}
	})
}

// Close implements participants.Reader.
func (r *reader) Close() {
	defer r.gate.Leave()
	defer r.turn.Leave()
	if r.stopHeartbeat != nil {
		r.stopHeartbeat()
	}
	ctx := context.Background()
	r.s.rollback(ctx)
	clean := !r.s.conn.IsClosed() && r.s.conn.TxStatus() == idle && r.s.reset()
	if !clean || !r.p.readers.put(r.s, r.refusals) {
		r.s.close(ctx)
	}
}
