package mysql

import (
	"database/sql"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// refusedBranch is neither a constraint violation nor a conflict that a library retries.
const refusedBranch = "1231 (42000): Variable 'completion_type' can't be set to the value of 'decree has aborted this branch"

const insertTea = "INSERT INTO counter VALUES ('tea', 1)"

// application is a connection on which a test runs a branch as a client library does.
type application struct {
	*testing.T
	conn *sql.Conn
}

func (b *testDatabase) application(t *testing.T) application {
	t.Helper()
	conn, err := b.db.Conn(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return application{t, conn}
}

func (a application) try(statements ...string) error {
	for _, statement := range statements {
		if _, err := a.conn.ExecContext(callContext(a.T), statement); err != nil {
			return err
		}
	}
	return nil
}

func (a application) run(statements ...string) {
	a.Helper()
	if err := a.try(statements...); err != nil {
		a.Fatal(err)
	}
}

func (a application) fail(words string, statements ...string) {
	a.Helper()
	if err := a.try(statements...); err == nil || !strings.Contains(err.Error(), words) {
		a.Fatalf("got %v, want an error with %q", err, words)
	}
}

func (a application) rollBack(branch participants.BranchSQL) {
	a.Helper()
	for _, statement := range branch.Rollback {
		_ = a.try(statement)
	}
	a.fail("READ ONLY", "INSERT INTO counter VALUES ('late', 1)")
	a.run("ROLLBACK")
}

// state describes everything that a branch changes in its session.
func (a application) state() (state string) {
	a.Helper()
	const ask = `SELECT CONCAT_WS(' ', @@innodb_lock_wait_timeout, @@lock_wait_timeout, @decree_metadata_wait, @@completion_type, @decree_owner, @decree_lock_wait /*!80000 , @@transaction_isolation, @decree_isolation, RELEASE_ALL_LOCKS() */)`
	if err := a.conn.QueryRowContext(a.Context(), ask).Scan(&state); err != nil {
		a.Fatal(err)
	}
	return state
}

func applicationBranch(t *testing.T, r participants.Registration) (participants.Branch, participants.BranchSQL) {
	t.Helper()
	b := branchOf("")
	template, err := Driver{}.BranchTemplate(r, b.Cluster, b.Number, participants.BranchOptions{})
	if err != nil {
		t.Fatal(err)
	}
	return b, template.Fill(b.TxID).BranchSQL
}

func isXAPrepare(statement string) bool { return strings.HasPrefix(statement, "XA PREPARE") }

// wantConfirmation expects a yes vote if words is empty, and otherwise a no vote with them.
func wantConfirmation(t *testing.T, p *participant, b participants.Branch, words string) {
	t.Helper()
	v, err := p.ConfirmPrepared(callContext(t), b)
	if err != nil || (v.Kind == txn.VoteCommit) != (words == "") || !strings.Contains(v.Reason, words) {
		t.Fatalf("confirm: %s %q, %v; want %q", v.Kind, v.Reason, err, words)
	}
}

func TestBranchSQL(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	server := borrowServer(t)
	db, other := newTestDatabase(t, server), newTestDatabase(t, server)
	other.registered(t, server.DSN(other.database), "")
	r := db.registered(t, server.DSN(db.database), "")
	p, app := openAs(t, r), db.application(t)
	app.run("SET innodb_lock_wait_timeout = 17, lock_wait_timeout = 18")
	before := app.state()
	unchanged := func() {
		t.Helper()
		if after := app.state(); after != before {
			t.Fatalf("the session is %q, and was %q", after, before)
		}
	}
	b, branch := applicationBranch(t, r)
	if !db.isMySQL() {
		app.fail("MariaDB cannot run a decree branch", branch.Begin...)
		app.rollBack(branch)
		unchanged()
		return
	}

	for _, begin := range [][]string{{"START TRANSACTION"}, {"SET autocommit = 0", "SET SESSION TRANSACTION ISOLATION LEVEL SERIALIZABLE"}} {
		db.exec(t, "DELETE FROM counter")
		b, branch = applicationBranch(t, r)
		app.run(begin...)
		before = app.state()
		app.run(append(branch.Begin, insertTea)...)
		if err := app.try("DO IF(@@innodb_lock_wait_timeout = 600 AND @@lock_wait_timeout = 600, 0, (SELECT 1 UNION SELECT 2))"); err != nil {
			t.Fatalf("the registration's lock timeout is not set: %v", err)
		}
		wantConfirmation(t, p, b, "started but is not prepared")
		app.run(branch.Prepare...)
		app.fail("READ ONLY", "INSERT INTO counter VALUES ('late', 1)")
		app.run("COMMIT")
		unchanged()

		// A second copy of the branch fails, and its rollback spares the prepared one.
		app.fail("XAER_DUPID", branch.Begin...)
		app.rollBack(branch)
		unchanged()
		wantConfirmation(t, p, b, "")
		b.Epoch++ // raising the fence must not wait for the branch
		mustCommit(t, p, b)
		mustCommit(t, p, b)
		if n := db.count(t, "tea"); n != 1 {
			t.Fatalf("count %d, want 1", n)
		}
	}

	b, branch = applicationBranch(t, r)
	app.run(append(branch.Begin, "DELETE FROM counter")...)
	app.rollBack(branch)
	unchanged()
	wantConfirmation(t, p, b, "not prepared in the registered database")

	// The abort arrives after the checks and before the marker row.
	app.run(branch.Begin[:3]...)
	b.Epoch++
	mustAbort(t, p, b)
	app.fail(refusedBranch, branch.Begin[3:]...)
	app.rollBack(branch)
	app.fail(refusedBranch, branch.Begin...)
	app.rollBack(branch)
	unchanged()
	wantConfirmation(t, p, b, "already aborted")

	other.application(t).fail("does not point at the database", branch.Begin...)
}

func TestConfirmRequiresTheMarkerRow(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	server := borrowServer(t)
	db, other := newTestDatabase(t, server), newTestDatabase(t, server)
	p, elsewhere := db.open(t, ""), other.open(t, "")
	b := branchOf(add("tea"))
	mustPrepare(t, elsewhere, b)
	defer mustAbort(t, elsewhere, b)
	wantConfirmation(t, elsewhere, b, "")
	wantConfirmation(t, p, b, "points at another database")

	var damage *participants.Heuristic
	if err := p.Commit(callContext(t), b); !errors.As(err, &damage) || damage.Receipt != txn.HeuristicHazard {
		t.Fatalf("commit: %v, want a hazard because the branch is still prepared", err)
	}
}

func TestAdoptTurnsALocalTransactionIntoABranch(t *testing.T) {
	t.Parallel()
	server := borrowServer(t)
	db := newTestDatabase(t, server)
	r := db.registered(t, server.DSN(db.database), "")
	p, app, b := openAs(t, r), db.application(t), branchOf("")
	template, err := Driver{}.BranchTemplate(r, b.Cluster, b.Number, participants.BranchOptions{})
	if err != nil {
		t.Fatal(err)
	}
	template.Begin = append([]string{"XA START " + template.XID, insertTea}, template.Adopt...)
	branch := template.Fill(b.TxID)
	if !db.isMySQL() {
		app.fail("MariaDB cannot run a decree branch", branch.Begin...)
		app.rollBack(branch.BranchSQL)
		return
	}
	before := app.state()
	app.run(slices.Concat(branch.Begin, branch.Prepare, []string{"ROLLBACK"})...)
	wantConfirmation(t, p, b, "")
	app.run("SELECT 1 FROM decree_fence FOR UPDATE NOWAIT") // The branch must not keep the fence locked.
	if err := p.Abort(callContext(t), b); err != nil {
		t.Fatal(err)
	}
	app.fail(refusedBranch, branch.Begin...)
	app.rollBack(branch.BranchSQL)
	if after := app.state(); after != before {
		t.Errorf("the session is %q, and was %q", after, before)
	}
}

func TestTemplateOptionsEndWithTheBranch(t *testing.T) {
	t.Parallel()
	server := borrowServer(t)
	db := newTestDatabase(t, server)
	r := db.registered(t, server.DSN(db.database), "")
	p, app, b := openAs(t, r), db.application(t), branchOf("")
	template, err := Driver{}.BranchTemplate(r, b.Cluster, b.Number, participants.BranchOptions{Isolation: "READ COMMITTED", LockTimeout: 6*time.Second + 1})
	if err != nil {
		t.Fatal(err)
	}
	branch := template.Fill(b.TxID)
	if !db.isMySQL() {
		app.fail("MariaDB cannot run a decree branch", branch.Begin...)
		return
	}
	db.exec(t, insertTea)
	seesNewCommits := func() bool {
		var n [2]int
		for i := range n {
			db.exec(t, "UPDATE counter SET n = n + 1")
			if err := app.conn.QueryRowContext(t.Context(), "SELECT n FROM counter").Scan(&n[i]); err != nil {
				t.Fatal(err)
			}
		}
		return n[0] != n[1]
	}
	before := app.state()
	unchanged := func() {
		t.Helper()
		app.run("START TRANSACTION")
		if after := app.state(); after != before || seesNewCommits() {
			t.Fatalf("the session is %q or not at REPEATABLE READ, and was %q", after, before)
		}
	}
	for _, autocommit := range []string{"1", "0"} {
		app.run("SET autocommit = "+autocommit, "START TRANSACTION")
		app.run(branch.Begin...)
		app.run("DO IF(@@innodb_lock_wait_timeout = 7, 0, (SELECT 1 UNION SELECT 2))")
		if !seesNewCommits() {
			t.Fatal("the branch does not run at READ COMMITTED")
		}
		app.run(branch.Prepare...)
		wantConfirmation(t, p, b, "")
		app.run(branch.Discard...)
		app.fail("READ ONLY", "DELETE FROM counter")
		app.run("ROLLBACK")
		wantConfirmation(t, p, b, "not prepared")
		unchanged()

		// Some libraries use the binary protocol, which must preserve ROW_COUNT().
		app.run(branch.Begin[:3]...)
		for _, text := range branch.Begin[3:] {
			statement, err := app.conn.PrepareContext(t.Context(), text)
			if err != nil {
				t.Fatal(err)
			}
			if _, err := statement.ExecContext(t.Context()); err != nil {
				t.Fatal(err)
			}
			statement.Close()
		}
		app.rollBack(branch.BranchSQL)

		// The block fails after each statement in turn.
		all := slices.Concat(branch.Begin, branch.Prepare)
		for n := range len(all) + 1 {
			app.run(all[:n]...)
			app.rollBack(branch.BranchSQL)
			unchanged()
			if prepared := slices.ContainsFunc(all[:n], isXAPrepare); prepared {
				app.run(branch.Discard...)
			}
		}
	}
}

func TestConfirmationDoesNotProveTheOutcome(t *testing.T) {
	t.Parallel()
	db := sharedDatabase(t)
	if !db.isMySQL() {
		return // TestBranchSQL shows that MariaDB refuses these branches
	}
	r := db.registered(t, db.server.DSN(db.database), "")
	p, other, app := openAs(t, r), openAs(t, r), db.application(t)
	confirmed := func() participants.Branch {
		b, branch := applicationBranch(t, r)
		wantDetached := func(want bool) {
			t.Helper()
			seen, err := p.readPrepared(callContext(t), marker.Branch{Cluster: b.Cluster, TxID: b.TxID, Number: b.Number})
			if err != nil || seen.detached != want {
				t.Fatalf("state: %+v, %v; want detached = %t", seen, err, want)
			}
		}
		prepared := 1 + slices.IndexFunc(branch.Prepare, isXAPrepare)
		app.run(append(branch.Begin, branch.Prepare[:prepared]...)...)
		wantDetached(false) // while the session holds its lock, XA PREPARE may be running
		app.run(branch.Prepare[prepared:]...)
		wantDetached(true)
		wantConfirmation(t, p, b, "")
		return b
	}
	b := confirmed()
	mustCommit(t, other, b)
	mustCommit(t, p, b)

	b = confirmed()
	mustAbort(t, p, b)
	wantConfirmation(t, p, b, "already aborted")

	b = confirmed()
	mustAbort(t, other, b)
	var damage *participants.Heuristic
	if err := p.Commit(callContext(t), b); !errors.As(err, &damage) || damage.Receipt != txn.HeuristicAbort {
		t.Fatalf("commit: %v, want a report of the rollback", err)
	}
}
