package postgres

import (
	"encoding/json"
	"errors"
	"strings"
	"sync"
	"testing"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// These tests check that registration reports every problem at once, each with its fix, and that an open
// participant logs its problems until they are fixed.

func probeOf(t testing.TB, r participants.Registration) (string, error) {
	t.Helper()
	return Driver{}.Probe(callContext(t), r, hclog.NewNullLogger())
}

func mustBeUnfit(t testing.TB, r participants.Registration, words ...string) string {
	t.Helper()
	_, err := probeOf(t, r)
	if !errors.Is(err, participants.ErrUnfit) {
		t.Fatalf("probe: %v, want ErrUnfit", err)
	}
	for _, word := range words {
		if !strings.Contains(err.Error(), word) {
			t.Errorf("the probe's error is %q, want it to contain %q", err, word)
		}
	}
	return err.Error()
}

func TestIdentityIsStableAndUniquePerDatabase(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b, other := sharedDatabase(t), sharedDatabase(t)
	first, err := probeOf(t, registrationOf(t, b.server.DSN(b.database), nil))
	if err != nil {
		t.Fatal(err)
	}
	again, err := probeOf(t, registrationOf(t, b.server.DSN(b.database)+" application_name=x connect_timeout=7", nil))
	if err != nil || again != first {
		t.Errorf("probed again: %s, %v; want %s", again, err, first)
	}
	twin, err := probeOf(t, registrationOf(t, other.server.DSN(other.database), nil))
	if err != nil || twin == first {
		t.Errorf("another database: %s, %v; want another identity", twin, err)
	}
	system := b.query("SELECT system_identifier FROM pg_control_system()")
	if want := "postgresql:" + system + "/" + b.database; first != want {
		t.Errorf("the identity is %s, want %s", first, want)
	}
}

func TestConcurrentProbesCreateTheTablesOnce(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	var all sync.WaitGroup
	for range 8 {
		all.Go(func() {
			if _, err := probeOf(t, registrationOf(t, b.server.DSN(b.database), map[string]any{"schema": "decree"})); err != nil {
				t.Error(err)
			}
		})
	}
	all.Wait()
	if n := b.query("SELECT count(*) FROM decree.decree_schema"); n != "1" {
		t.Errorf("decree_schema has %s rows", n)
	}
}

func TestProbeRejectsUnsafeServerSettings(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	server := databases.ForTest(t, databases.Postgres, databases.Options{
		Settings: map[string]string{"max_prepared_transactions": "0", "fsync": "off"},
	})
	b := newTestDatabase(t, server)
	mustBeUnfit(t, registrationOf(t, server.DSN(b.database), nil),
		"set max_prepared_transactions = 64", "restart the server", "set fsync = on")
}

// The test runs the SQL that each error suggests, and checks that it fixes the problem.
func TestProbeSuggestsSQLForMissingTablesAndPrivileges(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	role := "role_" + b.database
	b.exec("CREATE ROLE " + role + " LOGIN; REVOKE ALL ON SCHEMA public FROM PUBLIC; GRANT USAGE ON SCHEMA public TO " + role)
	b.exec("GRANT SELECT, INSERT, UPDATE ON counter TO " + role)
	r := registrationOf(t, strings.Replace(b.server.DSN(b.database), "user=postgres", "user="+role, 1), nil)

	message := mustBeUnfit(t, r, "decree_branch, decree_fence, decree_schema are missing", "run as the schema's owner: ")
	_, sql, _ := strings.Cut(message, "run as the schema's owner: ")
	b.exec(sql)
	if _, err := probeOf(t, r); err != nil {
		t.Fatalf("after running the suggested SQL: %v", err)
	}
	p := mustOpen(t, r)
	br := branchOf(named("add", "x"))
	mustPrepare(t, p, br)
	mustCommit(t, p, br)
	mustAbort(t, p, branchOf(nil))
	if _, err := p.forget(t.Context(), cluster, "decree_", 1, 1); err != nil {
		t.Errorf("deleting old rows with those privileges: %v", err)
	}

	b.exec("REVOKE INSERT, DELETE ON decree_branch FROM " + role + "; REVOKE UPDATE ON decree_fence FROM " + role)
	message = mustBeUnfit(t, r, "run as their owner: ", "GRANT DELETE, INSERT ON public.decree_branch TO "+role)
	_, sql, _ = strings.Cut(message, "run as their owner: ")
	b.exec(sql)
	if _, err := probeOf(t, r); err != nil {
		t.Fatalf("after running the suggested SQL: %v", err)
	}

	b.exec("REVOKE EXECUTE ON FUNCTION pg_control_system() FROM PUBLIC")
	mustBeUnfit(t, r, "GRANT EXECUTE ON FUNCTION pg_control_system()")
	b.exec("GRANT EXECUTE ON FUNCTION pg_control_system() TO PUBLIC")
}

// Registration names every invalid statement. A participant that is already open logs them and runs the others.
func TestProbeReportsEveryInvalidCatalogueStatement(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	b.exec("CREATE UNLOGGED TABLE journal (line text); CREATE VIEW lines AS SELECT line FROM journal")
	entry := func(sql string, params ...string) map[string]any { return map[string]any{"sql": sql, "params": params} }
	bad := map[string]any{"catalogue": map[string]any{
		"add":     entry("INSERT INTO counter VALUES ($1, 1)", "name"),
		"typo":    entry("UPDAET counter SET n = 1"),
		"gone":    entry("DELETE FROM nowhere WHERE name = $1", "name"),
		"column":  entry("UPDATE counter SET m = 1"),
		"few":     entry("UPDATE counter SET n = $2 WHERE name = $1", "name"),
		"many":    entry("DELETE FROM counter WHERE name = $1", "name", "much"),
		"two":     entry("SELECT 1; SELECT 2"),
		"fleeing": entry("INSERT INTO journal VALUES ($1)", "line"),
		"view":    entry("DELETE FROM lines"),
		"reads":   entry("SELECT line FROM journal"),
		"rowless": map[string]any{"sql": "UPDATE counter SET n = 1", "returns": "counters"},
		"twins":   map[string]any{"sql": "UPDATE counter SET n = 1 RETURNING n, n", "returns": "counters"},
	}}
	message := mustBeUnfit(t, registrationOf(t, b.server.DSN(b.database), bad),
		`"typo": syntax error`, `"gone": relation "nowhere" does not exist`, `"column": column "m"`,
		`"few": the statement has 2 parameters, but "params" has 1`, `"many": the statement has 1 parameters, but "params" has 2`,
		`"two": cannot insert multiple commands`, `"fleeing": table public.journal is UNLOGGED`, `"view": table public.journal is UNLOGGED`,
		`the statement produces no result set to return as "counters"`, `duplicate column name "n"`)
	if strings.Contains(message, `"add"`) || strings.Contains(message, `"reads"`) {
		t.Errorf("a valid statement was rejected: %s", message)
	}
	r := registrationOf(t, b.server.DSN(b.database), bad)
	r.Identity, _ = probeOf(t, registrationOf(t, b.server.DSN(b.database), nil))
	p, j := openWithLog(t, r)
	waitUsable(t, p)
	poll.Until(t, "the log message", func() bool { return strings.Contains(j.String(), "nowhere") })
	br := branchOf(named("add", "x"))
	mustPrepare(t, p, br)
	mustCommit(t, p, br)
}

func TestMarkerTablesIgnoreTheSearchPath(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	r := b.registered(map[string]any{"schema": "books"})
	b.exec("CREATE SCHEMA astray; CREATE TABLE astray.decree_branch (); ALTER DATABASE " + b.database + " SET search_path = astray, public")
	p := mustOpen(t, r)
	br := branchOf(named("add", "x"))
	mustPrepare(t, p, br)
	mustCommit(t, p, br)
	mustCommit(t, p, br)
	if n := b.query("SELECT count(*) FROM books.decree_branch"); n != "1" {
		t.Errorf("the schema's table has %s rows, want 1", n)
	}
}

func TestProbeRejectsUnloggedMarkerTables(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	r := b.registered(nil)
	b.exec("ALTER TABLE decree_branch SET UNLOGGED")
	_, sql, _ := strings.Cut(mustBeUnfit(t, r, "crash"), "run as their owner: ")
	b.exec(sql)
	if _, err := probeOf(t, r); err != nil {
		t.Fatalf("after running the suggested SQL: %v", err)
	}
}

func TestProbeRejectsAnUnknownTableVersion(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	r := b.registered(nil)
	b.exec("UPDATE decree_schema SET version = 2")
	mustBeUnfit(t, r, "version 2", "newer release")
}

// Open succeeds while the server is down and logs the problem. Recovers becomes true after the first
// inspection.
func TestOpenInspectsTheDatabaseInTheBackground(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	server := databases.ForTest(t, databases.Postgres, databases.Options{})
	b := newTestDatabase(t, server)
	r := registrationOf(t, server.DSN(b.database), nil)
	if err := server.Kill(); err != nil {
		t.Fatal(err)
	}
	p, j := openWithLog(t, r)
	poll.Until(t, "the log message", func() bool { return strings.Contains(j.String(), "not usable as a participant") })
	if p.Recovers() {
		t.Error("Recovers is true before any inspection has succeeded")
	}
	if err := server.Restart(t.Context()); err != nil {
		t.Fatal(err)
	}
	waitUsable(t, p)
	poll.Until(t, "the log message", func() bool { return strings.Contains(j.String(), "usable again") })
	br := branchOf(named("add", "x")) // the inspection created the tables
	mustPrepare(t, p, br)
	mustCommit(t, p, br)
}

func TestCheckReportsEveryConfigProblem(t *testing.T) {
	err := Driver{}.Check([]byte(`{"dsn": "postgres://bob:hunter2@db/orders", "catalogue": {"a b": {"sql": "COMMIT"}},
		"schema": "a\"b", "isolation": "none", "max_connections": 1, "lock_timeout": "1h", "statement_timeout": "0s"}`))
	for _, word := range []string{
		"dsn: expected a secret reference", `invalid statement name "a b"`, "COMMIT is not allowed in a branch", "schema:", "isolation:", "max_connections:", "lock_timeout:", "statement_timeout:",
	} {
		if err == nil || !strings.Contains(err.Error(), word) {
			t.Errorf("Check: %v, want %q in it", err, word)
		}
	}
	if err != nil && strings.Contains(err.Error(), "hunter2") {
		t.Errorf("Check quotes the secret: %v", err)
	}
	for name, config := range map[string]string{
		"empty":         ``,
		"unknown field": `{"dsn": "env:X", "raw_sql": true, "host": "db"}`,
		"trailing data": `{"dsn": "env:X", "raw_sql": true} {}`,
		"no statements": `{"dsn": "env:X"}`,
		"no DSN":        `{"raw_sql": true}`,
		"a number":      `{"dsn": "env:X", "raw_sql": true, "lock_timeout": 2}`,
	} {
		if (Driver{}).Check([]byte(config)) == nil {
			t.Errorf("%s: %s was accepted", name, config)
		}
	}
	good := []byte(`{"dsn": "env:ORDERS_DSN", "raw_sql": true}`)
	c, err := parseConfig(good)
	if err != nil {
		t.Fatal(err)
	}
	again, err := json.Marshal(c)
	if err != nil {
		t.Fatal(err)
	}
	if d, err := parseConfig(again); err != nil || d.LockTimeout != c.LockTimeout || d.MaxConnections != defaultConnections {
		t.Errorf("after a JSON round trip: %+v, %v; want %+v", d, err, c)
	}
}
