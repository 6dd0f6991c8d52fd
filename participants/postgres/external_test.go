package postgres

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// refusedBranch is neither a constraint violation nor a conflict that a library retries.
const refusedBranch = `aborted this branch, or it was already started" (SQLSTATE 42704)`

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

func applicationBranch(t testing.TB, p *participant) (participants.Branch, participants.BranchSQL) {
	t.Helper()
	b := phaseTwo(branchOf(nil))
	template, err := Driver{}.BranchTemplate(p.registration, b.Cluster, b.Number, participants.BranchOptions{})
	if err != nil {
		t.Fatal(err)
	}
	return b, template.Fill(b.TxID).BranchSQL
}

// wantConfirmation expects a yes vote if words is empty, and otherwise a no vote with them.
func wantConfirmation(t testing.TB, p *participant, b participants.Branch, words string) {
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
	tier.From(t, tier.CI)
	t.Parallel()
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
	mustRun(t, conn, insertTea, "SET CONSTRAINTS ALL IMMEDIATE", "SAVEPOINT a")
	mustFail(t, conn, "duplicate key", insertTea)
	mustRun(t, conn, "ROLLBACK TO a", "RELEASE a", "SAVEPOINT b")
	mustRun(t, conn, sql.Prepare[:2]...)
	wantSettings("7s off on")
	wantConfirmation(t, p, b, "not prepared")
	mustRun(t, conn, sql.Prepare[2:]...)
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

func TestBranchSQLWorksWithTheApplicationsCursors(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	db.exec(`CREATE SCHEMA "Books"`)
	p, conn := mustOpen(t, db.registered(map[string]any{"schema": "Books"})), db.connect()
	mustRun(t, conn, "DECLARE earlier CURSOR WITH HOLD FOR SELECT 1")
	for _, statement := range []string{"RESET ALL", "FETCH earlier"} {
		b, sql := applicationBranch(t, p)
		mustRun(t, conn, slices.Concat([]string{"BEGIN"}, sql.Begin, []string{statement}, sql.Prepare, []string{"COMMIT"})...)
		wantConfirmation(t, p, b, "")
		mustCommit(t, p, b)
	}
}

func TestBranchSQLFailsOnMistakes(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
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
		mustRun(t, conn, sql.Prepare[2])
		wantConfirmation(t, p, b, "caught an SQL error")
	})
	for _, end := range []string{"COMMIT", "COMMIT AND CHAIN", "ROLLBACK", "ROLLBACK AND CHAIN"} {
		t.Run(end, func(t *testing.T) {
			conn, b, sql := begun(t)
			mustRun(t, conn, insertTea, "SAVEPOINT a", "ROLLBACK TO a")
			if strings.HasPrefix(end, "COMMIT") {
				mustFail(t, conn, "refused a COMMIT", end)
			} else {
				mustRun(t, conn, end)
			}
			mustRun(t, conn, "BEGIN")
			mustFail(t, conn, "do not commit or roll back inside the block", sql.Prepare...)
			wantConfirmation(t, p, b, "not prepared")
		})
	}
	t.Run("commit without the guard", func(t *testing.T) {
		conn, b, _ := begun(t)
		mustRun(t, conn, "CLOSE ALL", "COMMIT")
		wantConfirmation(t, p, b, "committed the branch itself")
	})
	t.Run("autocommit", func(t *testing.T) {
		b, sql := applicationBranch(t, p)
		mustFail(t, db.connect(), "refused a COMMIT", sql.Begin...)
		wantConfirmation(t, p, b, "not prepared")
	})
	t.Run("started twice", func(t *testing.T) {
		_, _, sql := begun(t)
		mustFail(t, db.connect(), refusedBranch, append([]string{"BEGIN"}, sql.Begin...)...)
	})
	t.Run("older than the horizon", func(t *testing.T) {
		db := sharedDatabase(t)
		p := db.participant()
		b, sql := applicationBranch(t, p)
		begin := append([]string{"BEGIN"}, sql.Begin...)
		setHorizon := func(horizon txn.Time) {
			if _, err := p.raiseFence(callContext(t), b.Cluster, participants.Fence{Epoch: b.Epoch, Horizon: horizon}); err != nil {
				t.Fatal(err)
			}
		}
		setHorizon(b.TxID.Time())
		mustRun(t, db.connect(), append(begin, "ROLLBACK")...)
		setHorizon(b.TxID.Time() + 1)
		mustFail(t, db.connect(), refusedBranch, begin...)
	})
	t.Run("aborted first", func(t *testing.T) {
		b, sql := applicationBranch(t, p)
		mustAbort(t, p, b)
		mustFail(t, db.connect(), refusedBranch, append([]string{"BEGIN"}, sql.Begin...)...)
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
	tier.From(t, tier.CI)
	t.Parallel()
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
	tier.From(t, tier.CI)
	t.Parallel()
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
	tier.From(t, tier.CI)
	t.Parallel()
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

func TestTemplateAppliesOptionsAndDiscards(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	p := db.participant()
	for _, level := range []string{"READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"} {
		branches := []participants.Branch{phaseTwo(branchOf(nil)), phaseTwo(branchOf(nil)), phaseTwo(branchOf(nil))}
		options := participants.BranchOptions{Isolation: level, LockTimeout: 7*time.Second + 1}
		template, err := Driver{}.BranchTemplate(p.registration, branches[0].Cluster, branches[0].Number, options)
		if err != nil {
			t.Fatal(err)
		}
		// The branches overlap, to show that decree's statements cause no serialization failure.
		conns := []*pgx.Conn{db.connect(), db.connect(), db.connect()}
		for i, conn := range conns {
			if _, err := conn.Exec(t.Context(), "BEGIN;"+strings.Join(template.Fill(branches[i].TxID).Begin, ";")); err != nil {
				t.Fatal(err)
			}
			var got string
			err := conn.QueryRow(t.Context(), `SELECT upper(current_setting('transaction_isolation')) || ' ' || current_setting('lock_timeout')`).Scan(&got)
			if want := level + " 7001ms"; err != nil || got != want {
				t.Fatalf("settings: %q, %v; want %q", got, err, want)
			}
		}
		for i, conn := range conns {
			mustRun(t, conn, template.Fill(branches[i].TxID).Prepare...)
			wantConfirmation(t, p, branches[i], "")
		}
		for i, conn := range conns {
			sql := template.Fill(branches[i].TxID)
			mustRun(t, conn, sql.Discard...)
			mustFail(t, conn, "read-only", insertTea)
			wantConfirmation(t, p, branches[i], "not prepared")
			mustAbort(t, p, branches[i])
			mustFail(t, conn, refusedBranch, append([]string{"ROLLBACK", "BEGIN"}, sql.Begin...)...)
		}
	}
}

func TestBranchSQLAcceptsAnyDatabaseName(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	odd := db.database + "%?:{txid}é"
	db.exec(`CREATE DATABASE "` + odd + `"`)
	r := registrationOf(t, db.server.DSN(odd), map[string]any{"catalogue": map[string]any{}, "raw_sql": true})
	var err error
	if r.Identity, err = probeOf(t, r); err != nil {
		t.Fatal(err)
	}
	_, sql := applicationBranch(t, mustOpen(t, r))
	conn, err := pgx.Connect(t.Context(), db.server.DSN(odd))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(t.Context())
	mustRun(t, conn, append([]string{"BEGIN"}, sql.Begin...)...)
}
