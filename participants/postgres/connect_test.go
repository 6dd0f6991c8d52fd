package postgres

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/participants/participanttest/transcript"
)

// These tests check that a connection to the wrong server causes a retryable error and an alarm, never a
// heuristic outcome (R9), and that the DSN stays secret and can be rotated.

// mutableDSN is a registration whose DSN file the test can rewrite.
type mutableDSN struct {
	participants.Registration
	path string
}

func (b *testDatabase) withMutableDSN() mutableDSN {
	b.Helper()
	r := b.registered(nil)
	path := secretFile(b, b.server.DSN(b.database))
	r.Config = bytes.Replace(r.Config, fieldOf(b, r.Config, "dsn"), []byte(`"`+path+`"`), 1)
	return mutableDSN{r, strings.TrimPrefix(path, "file:")}
}

// fieldOf finds the value of a string field of a JSON object, with its quotes.
func fieldOf(t testing.TB, object []byte, name string) []byte {
	t.Helper()
	_, after, ok := bytes.Cut(object, []byte(`"`+name+`":"`))
	end := bytes.IndexByte(after, '"')
	if !ok || end < 0 {
		t.Fatalf("no field %s in %s", name, object)
	}
	return append(append([]byte{'"'}, after[:end]...), '"')
}

func (s mutableDSN) setDSN(t testing.TB, dsn string) {
	t.Helper()
	if err := os.WriteFile(s.path, []byte(dsn), 0o600); err != nil {
		t.Fatal(err)
	}
}

// openWithLog opens a participant and captures its log.
func openWithLog(t testing.TB, r participants.Registration) (*participant, *transcript.Buffer) {
	t.Helper()
	j := &transcript.Buffer{}
	p, err := Driver{}.Open(t.Context(), r, hclog.New(&hclog.LoggerOptions{Output: j}))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { p.Close() })
	return p.(*participant), j
}

// wantNoOutcome checks that every call fails with a retryable error, not a heuristic outcome.
func wantNoOutcome(t testing.TB, p participants.Participant, b participants.Branch, where string) {
	t.Helper()
	ctx := callContext(t)
	_, voted := p.Prepare(ctx, b)
	_, listed := p.Recover(ctx, b.Cluster)
	_, told := p.(participants.StatusReporter).Status(ctx, b)
	for call, err := range map[string]error{
		"prepare": voted, "commit": p.Commit(ctx, phaseTwo(b)), "abort": p.Abort(ctx, phaseTwo(b)), "recover": listed, "status": told,
	} {
		var h *participants.Heuristic
		if err == nil || errors.As(err, &h) {
			t.Errorf("%s %s: %v, want a retryable error", call, where, err)
		}
	}
}

// A branch that is missing from another database says nothing about its outcome (R9).
func TestWrongDatabaseReportsNoOutcome(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b, twin := sharedDatabase(t), sharedDatabase(t)
	twin.registered(nil) // it has marker tables, and they are empty
	s := b.withMutableDSN()
	br := branchOf(named("add", "x"))
	mustPrepare(t, mustOpen(t, s.Registration), br)

	s.setDSN(t, twin.server.DSN(twin.database))
	p, j := openWithLog(t, s.Registration)
	wantNoOutcome(t, p, br, "at another database")
	if p.Recovers() {
		t.Error("Recovers is true although the DSN leads to the wrong database")
	}
	if !strings.Contains(j.String(), "wrong database") || !strings.Contains(j.String(), "/"+twin.database) {
		t.Errorf("no alarm in the log: %s", j)
	}

	s.setDSN(t, b.server.DSN(b.database))
	mustCommit(t, p, br)
	waitUsable(t, p)
	if n := b.count("x"); n != 1 {
		t.Errorf("counter x is %d after the commit, want 1", n)
	}
}

// A standby has the primary's identity but may not have the branch yet, so it proves nothing either (R9).
func TestStandbyReportsNoOutcome(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	server := databases.ForTest(t, databases.Postgres, databases.Options{Settings: map[string]string{"hot_standby": "on"}})
	b := newTestDatabase(t, server)
	r := b.registered(nil)
	br := branchOf(named("add", "x"))
	mustPrepare(t, mustOpen(t, r), br)
	if err := server.Stop(t.Context()); err != nil {
		t.Fatal(err)
	}
	signal := filepath.Join(server.Dir(), "data", "standby.signal")
	if err := os.WriteFile(signal, nil, 0o644); err != nil {
		t.Fatal(err)
	}
	if err := server.Restart(t.Context()); err != nil {
		t.Fatal(err)
	}
	p, j := openWithLog(t, r)
	wantNoOutcome(t, p, br, "at a standby")
	if !strings.Contains(j.String(), "standby") {
		t.Errorf("no alarm in the log: %s", j)
	}
	if err := server.Stop(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := os.Remove(signal); err != nil {
		t.Fatal(err)
	}
	if err := server.Restart(t.Context()); err != nil {
		t.Fatal(err)
	}
	mustCommit(t, p, br)
}

func TestReadOnlyDatabaseReportsNoOutcome(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	r := b.registered(nil)
	br, gone := branchOf(named("add", "x")), branchOf(named("add", "y"))
	mustPrepare(t, mustOpen(t, r), br)
	b.exec("ALTER DATABASE " + b.database + " SET default_transaction_read_only = on")
	p, j := openWithLog(t, r)
	wantNoOutcome(t, p, br, "at a read-only database")
	wantNoOutcome(t, p, gone, "at a read-only database")
	if !strings.Contains(j.String(), "default_transaction_read_only") {
		t.Errorf("no alarm in the log: %s", j)
	}
	b.exec("SET default_transaction_read_only = off; ALTER DATABASE " + b.database + " RESET default_transaction_read_only")
	mustCommit(t, p, br)
}

func TestReconnectsAfterAServerCrash(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	server := databases.ForTest(t, databases.Postgres, databases.Options{})
	b := newTestDatabase(t, server)
	p := mustOpen(t, b.registered(nil))
	var waiting []participants.Branch
	for i := range 8 {
		br := branchOf(named("add", fmt.Sprint("x", i)))
		mustPrepare(t, p, br)
		waiting = append(waiting, br)
	}
	if err := server.Kill(); err != nil {
		t.Fatal(err)
	}
	wantNoOutcome(t, p, waiting[0], "at a dead server")
	if err := server.Restart(t.Context()); err != nil {
		t.Fatal(err)
	}
	for _, br := range waiting {
		mustCommit(t, p, br)
	}
	mustPrepare(t, p, branchOf(named("add", "y")))
}

// The branch stays prepared, and the error names the fix.
func TestFinishingAsTheWrongRoleExplainsTheFix(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	role := "role_" + b.database
	b.exec("CREATE ROLE " + role + " LOGIN; GRANT ALL ON ALL TABLES IN SCHEMA public TO " + role)
	r := b.registered(nil)
	br := branchOf(named("add", "x"))
	mustPrepare(t, mustOpen(t, r), br)
	b.exec("GRANT SELECT, INSERT, UPDATE, DELETE ON decree_branch, decree_fence, decree_schema TO " + role)
	other := registrationOf(t, strings.Replace(b.server.DSN(b.database), "user=postgres", "user="+role, 1), nil)
	p := mustOpen(t, other)
	for what, err := range map[string]error{"commit": p.Commit(callContext(t), phaseTwo(br)), "abort": p.Abort(callContext(t), phaseTwo(br))} {
		var h *participants.Heuristic
		if err == nil || errors.As(err, &h) || !strings.Contains(err.Error(), "use the role that prepared it") {
			t.Errorf("%s by another role: %v", what, err)
		}
	}
	waitUsable(t, p)
	mustCommit(t, mustOpen(t, r), br)
}

func TestErrorsAndLogsNeverQuoteTheDSN(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	server := databases.ForTest(t, databases.Postgres, databases.Options{})
	b := newTestDatabase(t, server)
	b.exec("CREATE ROLE app LOGIN PASSWORD 'hunter2'; GRANT ALL ON ALL TABLES IN SCHEMA public TO app; GRANT ALL ON SCHEMA public TO app")
	requirePasswords(b)
	socket := server.Dir()
	identity, err := probeOf(t, registrationOf(t, server.DSN(b.database), nil))
	if err != nil {
		t.Fatal(err)
	}
	for name, dsn := range map[string]string{
		"wrong password":        "host='" + socket + "' user=app password=marlin7 dbname=" + b.database,
		"wrong role":            "host='" + socket + "' user=marlin7 password=x dbname=" + b.database,
		"wrong database":        "host='" + socket + "' user=app password=hunter2 dbname=marlin7",
		"wrong host":            "postgres://app:p@marlin7.invalid:5432/orders",
		"slash in the password": "postgres://app:mar/lin7@localhost:1/orders",
		"wrong socket":          "host=/nowhere/marlin7 user=app password=marlin7",
		"connection refused":    "postgres://app:marlin7@127.0.0.1:1/marlin7?sslmode=disable",
		"no DSN":                "marlin7",
		"bad URL":               "postgres://app:mar%zzlin7@db/orders",
		"bad key":               "host=db marlin7=x password=marlin7",
		"bad port":              "host=db port=marlin7 password=marlin7",
		"TLS required":          "postgres://app:marlin7@127.0.0.1:1/orders?sslmode=require",
		"bad certificate":       "host=db sslmode=verify-full sslrootcert=/nowhere/marlin7 password=marlin7",
	} {
		t.Run(name, func(t *testing.T) {
			r := registrationOf(t, dsn, nil)
			r.Identity = identity
			p, j := openWithLog(t, r)
			br := branchOf(named("add", "x"))
			_, prepared := p.Prepare(callContext(t), br)
			_, probed := Driver{}.Probe(callContext(t), r, hclog.New(&hclog.LoggerOptions{Output: j}))
			if !errors.Is(probed, participants.ErrUnfit) {
				t.Errorf("probe: %v, want ErrUnfit", probed)
			}
			poll.Until(t, "the log message", func() bool { return strings.Contains(j.String(), "not usable as a participant") })
			message := fmt.Sprintf("%v\n%+v\n%v\n%#v\n%v\n%v", prepared, prepared, probed, probed.Error(), p.Commit(callContext(t), phaseTwo(br)), j)
			for _, secret := range []string{"marlin7", "lin7", "hunter2", "mar/", "mar%"} {
				if strings.Contains(message, secret) {
					t.Errorf("%q is in\n%s", secret, message)
				}
			}
			if prepared == nil || !strings.Contains(message, "file:") {
				t.Errorf("prepare: %v; want an error that names the secret reference", prepared)
			}
		})
	}
}

func mustConfig(t testing.TB, r participants.Registration) Config {
	t.Helper()
	c, err := parseConfig(r.Config)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// requirePasswords makes the server require a password from every role except the superuser.
func requirePasswords(b *testDatabase) {
	b.Helper()
	hba := filepath.Join(b.server.Dir(), "data", "pg_hba.conf")
	lines := "local all postgres trust\nlocal all all scram-sha-256\n"
	if err := os.WriteFile(hba, []byte(lines), 0o600); err != nil {
		b.Fatal(err)
	}
	b.exec("SELECT pg_reload_conf()")
}

func TestRotatedPasswordIsUsedWithoutARestart(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	server := databases.ForTest(t, databases.Postgres, databases.Options{})
	b := newTestDatabase(t, server)
	b.exec("CREATE ROLE app LOGIN PASSWORD 'first'; GRANT ALL ON ALL TABLES IN SCHEMA public TO app; GRANT ALL ON SCHEMA public TO app")
	requirePasswords(b)
	dsn := func(password string) string {
		return "host='" + server.Dir() + "' user=app password=" + password + " dbname=" + b.database
	}
	s := b.withMutableDSN()
	s.setDSN(t, dsn("first"))
	p := mustOpen(t, s.Registration)
	b.exec("GRANT ALL ON ALL TABLES IN SCHEMA public TO app")
	br := branchOf(named("add", "x"))
	mustPrepare(t, p, br)
	b.exec("ALTER ROLE app PASSWORD 'second'; SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'app'")
	if err := p.Commit(callContext(t), phaseTwo(br)); err == nil {
		t.Error("a commit succeeded with the old password")
	}
	s.setDSN(t, dsn("second"))
	mustCommit(t, p, br)
}

// A pooler could hand a branch's transaction to another client. The driver detects it by the backend process
// ID.
func TestPoolerIsRejected(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	dir := proxy(t, filepath.Join(b.server.Dir(), ".s.PGSQL.5432"), forward, rewriteBackendPID)
	r := registrationOf(t, strings.ReplaceAll(b.server.DSN(b.database), b.server.Dir(), dir), nil)
	wantNoOutcome(t, mustOpen(t, r), branchOf(named("add", "x")), "through a pooler")
	_, err := Driver{}.Probe(t.Context(), r, hclog.NewNullLogger())
	if !errors.Is(err, participants.ErrUnfit) || !strings.Contains(err.Error(), "pooler") {
		t.Errorf("probe through a pooler: %v", err)
	}
}

// Connection attempts that hang must time out and free their pool slots, so that the commit is delivered once
// the server responds again (R10, R14).
func TestHungConnectsDoNotExhaustThePool(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	r := b.registered(nil)
	var responsive atomic.Bool
	dir := proxy(t, filepath.Join(b.server.Dir(), ".s.PGSQL.5432"), func(server io.Writer, client io.Reader) {
		if responsive.Load() {
			forward(server, client)
		} else {
			loginOnly(server, client)
		}
	}, forward)
	silent := registrationOf(t, strings.ReplaceAll(b.server.DSN(b.database), b.server.Dir(), dir)+" connect_timeout=1",
		map[string]any{"max_connections": minConnections})
	silent.Identity = r.Identity
	br := branchOf(named("add", "x"))
	mustPrepare(t, mustOpen(t, r), br)
	p := mustOpen(t, silent)
	for range minConnections {
		// The pool continues each connection attempt after the call has timed out.
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		err := p.Commit(ctx, phaseTwo(br))
		cancel()
		var h *participants.Heuristic
		if err == nil || errors.As(err, &h) {
			t.Fatalf("commit: %v, want a retryable error", err)
		}
	}
	responsive.Store(true)
	poll.Until(t, "the commit to be delivered", func() bool { return p.Commit(callContext(t), phaseTwo(br)) == nil })
	if n := b.count("x"); n != 1 {
		t.Errorf("counter x is %d, want 1", n)
	}
}

// A restored copy has a new identity but keeps the marker rows. A commit that is in the copy succeeds, one that
// is missing is a heuristic abort (R9), and an abort succeeds.
func TestRestoredDatabaseReportsOutcomesFromItsMarkerRows(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	lost := b.registered(nil)
	p := mustOpen(t, lost)
	committed, prepared, aborted := branchOf(named("add", "x")), branchOf(named("add", "y")), branchOf(named("add", "z"))
	mustPrepare(t, p, committed)
	mustCommit(t, p, committed)
	if err := p.Close(); err != nil { // CREATE DATABASE needs a template without connections
		t.Fatal(err)
	}
	copied := &testDatabase{TB: t, server: b.server, database: b.database + "_restored"}
	poll.Until(t, "the database to have no connections", func() bool {
		return b.query(fmt.Sprintf("SELECT count(*) FROM pg_stat_activity WHERE datname = '%s' AND pid <> pg_backend_pid()", b.database)) == "0"
	})
	if err := b.server.Exec(t.Context(), "postgres", fmt.Sprintf("CREATE DATABASE %q TEMPLATE %q", copied.database, b.database)); err != nil {
		t.Fatal(err)
	}
	p = mustOpen(t, lost)
	mustPrepare(t, p, prepared)
	mustPrepare(t, p, aborted)

	restored := copied.registered(nil)
	if restored.Identity == lost.Identity {
		t.Fatalf("the original and the copy both have the identity %s", lost.Identity)
	}
	q := mustOpen(t, restored)
	mustCommit(t, q, committed)
	var damage *participants.Heuristic
	if err := q.Commit(callContext(t), phaseTwo(prepared)); err == nil || errors.As(err, &damage) {
		t.Errorf("commit of a branch that is still prepared in the original database: %v, want a retryable error", err)
	}
	mustAbort(t, p, prepared)
	mustAbort(t, p, aborted)

	if err := q.Commit(callContext(t), phaseTwo(prepared)); !errors.As(err, &damage) || damage.Receipt != txn.HeuristicAbort {
		t.Errorf("commit of a branch that is not in the copy: %v, want a heuristic abort", err)
	}
	mustAbort(t, q, aborted)
	if x, y := copied.count("x"), copied.count("y"); x != 1 || y != 0 {
		t.Errorf("in the copy, x is %d and y is %d, want 1 and 0", x, y)
	}
}
