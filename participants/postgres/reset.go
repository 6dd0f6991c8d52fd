package postgres

import (
	"context"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/decree-tx/decree/participants"
)

// A branch's SQL, including the functions and triggers that it calls, can change its session. This file undoes
// those changes. Most of the reset runs inside the branch's transaction, before the prepare, because some
// settings would weaken a yes vote and a separate transaction would cost more than the reset itself.

const (
	// forceSyncCommit raises synchronous_commit to "on", so that commits wait for the disk and for any
	// synchronous standbys. It keeps a stronger setting. Reading the setting first is cheaper than always
	// setting it.
	forceSyncCommit = `CASE WHEN current_setting('synchronous_commit') IN ('off', 'local', 'remote_write')` +
		` THEN set_config('synchronous_commit', 'on', false) END`

	// sessionSettings apply to every session. Without forceSyncCommit, a crash could lose a tombstone. The
	// driver's own statements always use READ COMMITTED, because at a higher level they would fail with
	// serialization errors.
	sessionSettings = `CASE WHEN current_setting('default_transaction_isolation') <> 'read committed'` +
		` THEN set_config('default_transaction_isolation', 'read committed', false) END, ` + forceSyncCommit
	applySettings = `SELECT ` + sessionSettings

	// runDeferred runs deferred constraints and triggers now, so that no user code runs between the reset and
	// the prepare.
	runDeferred = `SET CONSTRAINTS ALL IMMEDIATE`

	// discardSequences clears currval and lastval, which even a rollback keeps.
	discardSequences = `DISCARD SEQUENCES`

	// resetRest undoes what RESET ALL does not. Its first column is true if the SQL left prepared statements
	// behind. Those cannot be dropped in bulk without dropping the driver's own, so the connection is closed.
	resetRest = `SELECT EXISTS (SELECT FROM pg_prepared_statement() WHERE from_sql), pg_advisory_unlock_all(), ` + sessionSettings
	// restoreRole restores the session's user and role, because only the role that prepared a branch may finish
	// it.
	restoreRole = `CASE WHEN session_user <> $1 OR current_setting('role') <> $2 THEN` +
		` set_config('session_authorization', $1, false) || set_config('role', $2, false) END`
	// resetAll is like DISCARD ALL, but keeps the driver's cached statements.
	resetAll = `CLOSE ALL; RESET SESSION AUTHORIZATION; RESET ROLE; UNLISTEN *; DISCARD TEMP; DISCARD SEQUENCES; RESET ALL; ` + resetRest
)

// resetTimeout limits a rollback or reset that no caller waits for. After it, the connection is closed instead.
const resetTimeout = time.Second

// resetSession adds the statements that reset a session after a rollback or before a prepare, and returns their
// number. It can do less than resetAll, because a rollback undoes cursors, LISTEN and temporary tables, and a
// prepare rejects them.
func (b *batch) resetSession() int {
	b.exec("RESET ALL")
	b.exec(discardSequences)
	b.query(resetRest+", "+restoreRole, b.s.user, b.s.role)
	return 3
}

// isClean reports whether the reset succeeded, given the response to the last statement of resetSession.
func (a response) isClean() bool { return a.err == nil && !a.rows[0].bool(0) }

// finalCheckVote is the vote for a transaction that has failed one of the final checks.
func finalCheckVote(e *pgconn.PgError) (participants.Vote, error) {
	if table, ok := refusedTable(e); ok {
		return participants.No("%s", unloggedRefusal(table)), nil
	}
	if e.Code == invalidText && e.Where == "" && strings.Contains(e.Message, runAgainMark) {
		return participants.Vote{}, errStaleStatement
	}
	return abortVote("prepare", e), nil
}

// The server's status for a session.
const (
	idle          = 'I' // not in a transaction
	inTransaction = 'T' // in a transaction that has not failed
)

// rollback rolls back the session's open transaction, if any. If that fails, the connection is closed later and
// the server rolls back.
func (s *session) rollback(ctx context.Context) {
	if s.conn.IsClosed() || s.conn.TxStatus() == idle {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), resetTimeout)
	defer cancel()
	s.command(ctx, "ROLLBACK")
}

// reset resets a session that has run a branch's SQL. If it returns false, the caller must close the session.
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
