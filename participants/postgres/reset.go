package postgres

import (
	"context"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/decree-tx/decree/participants"
)

// A branch's SQL, and whatever functions, triggers and procedures are behind it, can
// change the session that it runs in. This file takes such changes back. Most of it goes
// before the prepare, in the branch's own transaction: some would weaken its yes, and a
// transaction more would cost more than all the rest.

const (
	// forceSyncCommit makes a session wait for its own commits, on synchronous standbys too
	// where there are any; more than "on" is left as it is. Looking costs less than setting.
	forceSyncCommit = `CASE WHEN current_setting('synchronous_commit') IN ('off', 'local', 'remote_write')` +
		` THEN set_config('synchronous_commit', 'on', false) END`

	// sessionSettings are for every session. Without forceSyncCommit, a tombstone could be
	// gone after a crash. And our own statements are read committed, whatever the level
	// of branches: under a higher one they would fail beside each other.
	sessionSettings = `CASE WHEN current_setting('default_transaction_isolation') <> 'read committed'` +
		` THEN set_config('default_transaction_isolation', 'read committed', false) END, ` + forceSyncCommit
	applySettings = `SELECT ` + sessionSettings

	// runDeferred runs the deferred constraints and triggers, so that nothing but the
	// prepare comes after what follows here.
	runDeferred = `SET CONSTRAINTS ALL IMMEDIATE`

	// resetRest takes back what outlives a transaction, after RESET ALL. It answers whether
	// SQL has left parsed statements of its own, which no statement takes back.
	resetRest = `SELECT EXISTS (SELECT FROM pg_prepared_statement() WHERE from_sql), pg_advisory_unlock_all(), ` + sessionSettings
	// restoreRole gives a session its user and role again, because only the role that
	// prepares a branch may end it.
	restoreRole = `CASE WHEN session_user <> $1 OR current_setting('role') <> $2 THEN` +
		` set_config('session_authorization', $1, false) || set_config('role', $2, false) END`
	// resetAll makes a session as new, except for what DISCARD ALL would not reset either,
	// and for our own parsed statements.
	resetAll = `CLOSE ALL; RESET SESSION AUTHORIZATION; RESET ROLE; UNLISTEN *; DISCARD TEMP; DISCARD SEQUENCES; RESET ALL; ` + resetRest

	// unloggedWritten names the tables that the transaction has locked for writing and that
	// a crash of the server empties.
	unloggedWritten = `SELECT string_agg(relation::regclass::text, ', ') FROM pg_locks` +
		` WHERE pid = pg_backend_pid() AND locktype = 'relation' AND mode IN ('RowExclusiveLock', 'AccessExclusiveLock')` +
		` AND (SELECT relpersistence = 'u' AND relkind = 'r' FROM pg_class WHERE oid = relation)`
	// refuseUnlogged fails where there are any, with their names in its message: no
	// number begins like that.
	refuseUnlogged = `SELECT ('` + unloggedMark + `' || (` + unloggedWritten + `) || ']')::int`
	unloggedMark   = `unlogged tables [`
)

// resetTimeout bounds a rollback, or the cleaning of a session, that no caller
// waits for. After it the connection is closed, which does both.
const resetTimeout = time.Second

// finalChecks adds what makes a transaction fit to be prepared, and returns how many
// statements that takes.
func (b *batch) finalChecks(w work) int {
	b.exec(runDeferred)
	if !w.hasRawSQL() {
		return 1 + b.resetSession()
	}
	b.exec(refuseUnlogged)
	return 2 + b.resetSession()
}

// reset adds what makes a session as new after a rollback or before a prepare, which
// refuses whatever else resetAll is for. It returns how many statements that takes.
func (b *batch) resetSession() int {
	b.exec("RESET ALL")
	b.exec("DISCARD SEQUENCES")
	b.query(resetRest+", "+restoreRole, b.s.user, b.s.role)
	return 3
}

// isClean reports whether the answer to the last statement of reset says that the session is
// as new.
func (a response) isClean() bool { return a.err == nil && !a.rows[0].bool(0) }

// finalCheckVote is the vote for a transaction that has failed one of the final checks.
func finalCheckVote(e *pgconn.PgError) participants.Vote {
	if _, tables, ok := strings.Cut(e.Message, unloggedMark); ok {
		tables, _, _ = strings.Cut(tables, "]")
		return participants.No("%s", tables+": "+unloggedAdvice)
	}
	return abortVote("prepare", e)
}

// unloggedAdvice says what is wrong with an unlogged table.
const unloggedAdvice = "the table is UNLOGGED, so a server crash would empty it even after the branch voted yes: run ALTER TABLE ... SET LOGGED"

// idle is a session that is in no transaction, as the server says it.
const idle = 'I'

// rollback ends a transaction that has not prepared. Where it cannot, the
// connection is closed and the server does.
func (s *session) rollback(ctx context.Context) {
	if s.conn.IsClosed() || s.conn.TxStatus() == idle {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), resetTimeout)
	defer cancel()
	s.command(ctx, "ROLLBACK") //nolint:errcheck // see above
}

// reset makes a session as new where a branch's SQL has run in it. False means that
// that failed, and the session is to be closed.
func (s *session) reset() bool {
	if !s.used {
		return true
	}
	ctx, cancel := context.WithTimeout(context.Background(), resetTimeout)
	defer cancel()
	results, err := s.conn.Exec(ctx, resetAll).ReadAll()
	if err != nil {
		return false
	}
	s.used = false
	last := results[len(results)-1]
	return len(last.Rows) == 1 && !row(last.Rows[0]).bool(0)
}
