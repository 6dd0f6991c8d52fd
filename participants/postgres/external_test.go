package postgres

import (
	"errors"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
)

const insertTea = "INSERT INTO counter VALUES ('tea', 1)"

// runAll runs statements by the extended protocol, which accepts only one at a time,
// and stops at the first error.
func runAll(t *testing.T, conn *pgx.Conn, statements ...string) error {
	t.Helper()
	for _, statement := range statements {
		if _, err := conn.PgConn().ExecParams(callContext(t), statement, nil, nil, nil, nil).Close(); err != nil {
			return err
		}
	}
	return nil
}

func mustRun(t *testing.T, conn *pgx.Conn, statements ...string) {
	t.Helper()
	if err := runAll(t, conn, statements...); err != nil {
		t.Fatal(err)
	}
}

func mustFail(t *testing.T, conn *pgx.Conn, words string, statements ...string) {
	t.Helper()
	if err := runAll(t, conn, statements...); err == nil || !strings.Contains(err.Error(), words) {
		t.Fatalf("got %v, want an error with %q", err, words)
	}
}

func applicationBranch(t *testing.T, p *participant) (participants.Branch, participants.BranchSQL) {
	t.Helper()
	b := phaseTwo(branchOf(nil))
	sql, err := Driver{}.BranchSQL(p.registration, b)
	if err != nil {
		t.Fatal(err)
	}
	return b, sql
}

// wantConfirmation expects a yes vote if words is empty, and otherwise a no vote with them.
func wantConfirmation(t *testing.T, p *participant, b participants.Branch, words string) {
	t.Helper()
	v, err := p.ConfirmPrepared(callContext(t), b)
	if err != nil || (v.Kind == txn.VoteCommit) != (words == "") || !strings.Contains(v.Reason, words) {
		t.Fatalf("confirm: %s %q, %v; want %q", v.Kind, v.Reason, err, words)
	}
}

// prepareUnmarked prepares a branch without a marker row.
func prepareUnmarked(t *testing.T, conn *pgx.Conn, statement string) (participants.Branch, string) {
	t.Helper()
	b := phaseTwo(branchOf(nil))
	gid := "'" + marker.Branch{Cluster: b.Cluster, TxID: b.TxID, Number: b.Number}.GID() + "'"
	mustRun(t, conn, "BEGIN", statement, "PREPARE TRANSACTION "+gid)
	return b, gid
}

func TestBranchSQLCommitsAndLeavesTheSessionUnchanged(t *testing.T) {
	db := sharedDatabase(t)
	db.exec(`CREATE SCHEMA "Books"`)
	p := mustOpen(t, db.registered(map[string]any{"schema": "Books", "lock_timeout": "7s", "max_connections": 2}))
	b, sql := applicationBranch(t, p)
	conn := db.connect()
	wantSettings := func(want string) {
		t.Helper()
		var got string
		const query = `SELECT concat_ws(' ', current_setting('lock_timeout'), current_setting('transaction_read_only'), current_setting('synchronous_commit'))`
		if err := conn.QueryRow(t.Context(), query).Scan(&got); err != nil || got != want {
			t.Fatalf("settings: %q, %v; want %q", got, err, want)
		}
	}
	mustRun(t, conn, "SET synchronous_commit = off", "BEGIN")
	mustRun(t, conn, sql.Begin...)
	mustRun(t, conn, insertTea, sql.Prepare[0])
	wantSettings("7s off on")
	wantConfirmation(t, p, b, "not prepared")
	mustRun(t, conn, sql.Prepare[1:]...)
	mustFail(t, conn, "read-only", "INSERT INTO counter VALUES ('late', 1)")
	mustRun(t, conn, "COMMIT")
	wantSettings("0 off off")

	wantConfirmation(t, p, b, "")
	mustCommit(t, p, b)
	mustCommit(t, p, b)
	if got := db.query(`SELECT string_agg(state, ' ') FROM "Books".decree_branch`); got != marker.Prepared || db.count("tea") != 1 {
		t.Fatalf("marker rows %q and count %d, want one marker and 1", got, db.count("tea"))
	}
}

func TestBranchSQLFailsOnMistakes(t *testing.T) {
	db := sharedDatabase(t)
	p := db.participant()
	begun := func(t *testing.T) (*pgx.Conn, participants.Branch, participants.BranchSQL) {
		b, sql := applicationBranch(t, p)
		conn := db.connect()
		mustRun(t, conn, append([]string{"BEGIN"}, sql.Begin...)...)
		return conn, b, sql
	}
	t.Run("swallowed error", func(t *testing.T) {
		conn, b, sql := begun(t)
		mustFail(t, conn, "duplicate key", insertTea, insertTea)
		mustFail(t, conn, "25P02", sql.Prepare...)
		mustRun(t, conn, sql.Prepare[1])
		wantConfirmation(t, p, b, "caught an SQL error")
	})
	t.Run("commit inside the block", func(t *testing.T) {
		conn, b, sql := begun(t)
		mustRun(t, conn, "COMMIT", "BEGIN")
		mustFail(t, conn, "ended the database transaction", sql.Prepare...)
		wantConfirmation(t, p, b, "committed the branch itself")
	})
	t.Run("aborted first", func(t *testing.T) {
		b, sql := applicationBranch(t, p)
		mustAbort(t, p, b)
		mustFail(t, db.connect(), "aborted this branch", append([]string{"BEGIN"}, sql.Begin...)...)
		wantConfirmation(t, p, b, "already aborted")
	})
	t.Run("another database", func(t *testing.T) {
		other := sharedDatabase(t)
		other.registered(nil)
		_, sql := applicationBranch(t, p)
		mustFail(t, other.connect(), "does not point at the database", append([]string{"BEGIN"}, sql.Begin...)...)

		b, gid := prepareUnmarked(t, other.connect(), insertTea)
		defer other.exec("ROLLBACK PREPARED " + gid)
		wantConfirmation(t, p, b, other.database)
	})
}

func TestConfirmRejectsABranchOfAnotherRole(t *testing.T) {
	db := sharedDatabase(t)
	r := db.registered(nil)
	role := "confirm_" + db.database
	db.exec("CREATE ROLE " + role + " LOGIN; GRANT ALL ON ALL TABLES IN SCHEMA public TO " + role)
	limited := registrationOf(t, strings.Replace(db.server.DSN(db.database), "user=postgres", "user="+role, 1), nil)
	limited.Identity = r.Identity
	p := mustOpen(t, limited)
	b, gid := prepareUnmarked(t, db.connect(), insertTea)
	defer db.exec("ROLLBACK PREPARED " + gid)
	wantConfirmation(t, p, b, "cannot end it")
}

func TestBranchWithoutMarkerIsNeverMistakenForRolledBack(t *testing.T) {
	db := sharedDatabase(t)
	first, next := db.participant(), db.participant()
	confirmed := func(counter string) (participants.Branch, string) {
		b, gid := prepareUnmarked(t, db.connect(), "INSERT INTO counter VALUES ('"+counter+"', 1)")
		wantConfirmation(t, first, b, "")
		wantConfirmation(t, first, b, "")
		return b, gid
	}
	wantDamage := func(b participants.Branch, want txn.Receipt) {
		t.Helper()
		var damage *participants.Heuristic
		if err := next.Commit(callContext(t), b); !errors.As(err, &damage) || damage.Receipt != want {
			t.Fatalf("commit: %v, want %s", err, want)
		}
	}
	b, _ := confirmed("tea")
	mustCommit(t, first, b)
	mustCommit(t, next, b)
	if n := db.count("tea"); n != 1 {
		t.Fatalf("count %d, want 1", n)
	}

	// After pg_upgrade or a logical restore, the noted ID is that of another server.
	db.exec("UPDATE decree_branch SET reason = '1' || reason WHERE state = 'note'")
	wantDamage(b, txn.HeuristicHazard)

	b, gid := confirmed("coffee")
	db.exec("ROLLBACK PREPARED " + gid)
	wantDamage(b, txn.HeuristicAbort)
}

func TestAbortLetsTheApplicationRollBackBeforeItIsDisconnected(t *testing.T) {
	db := sharedDatabase(t)
	p := mustOpen(t, db.registered(nil))
	b, sql := applicationBranch(t, p)
	conn := db.connect()
	mustRun(t, conn, "BEGIN")
	mustRun(t, conn, sql.Begin...)

	// This is a try within the grace period.
	name := marker.Branch{Cluster: b.Cluster, TxID: b.TxID, Number: b.Number}
	err := p.withSession(callContext(t), func(s *session) error {
		done, err := p.tryAbort(callContext(t), s, branch{b, name}, p.sql.EndOwn)
		if done {
			t.Error("the abort finished although the branch is still open")
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	mustRun(t, conn, insertTea)

	// An application that never rolls back must not keep its locks.
	if err := p.Abort(callContext(t), b); err != nil {
		t.Fatal(err)
	}
	if runAll(t, conn, "SELECT 1") == nil {
		t.Error("the application's session survived the abort")
	}
}
