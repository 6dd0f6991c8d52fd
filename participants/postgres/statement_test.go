package postgres

import (
	"strings"
	"testing"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// Such a statement is a no vote in a request and a configuration error in a catalogue, unless only the server
// can detect it. The connection stays usable.
func TestTransactionAndSessionCommandsAreRejected(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	p := mustOpen(t, b.registered(map[string]any{"raw_sql": true, "max_connections": 2}))
	for sql, word := range map[string]string{
		"COMMIT":                      "COMMIT",
		"-- x\rcommit -- \nselect 1":  "COMMIT",
		"/* /* */ */ ROLLBACK":        "ROLLBACK",
		"ABORT":                       "ABORT",
		"END":                         "END",
		"BEGIN":                       "BEGIN",
		"START TRANSACTION":           "START",
		"PREPARE TRANSACTION 'mine'":  "PREPARE",
		"SAVEPOINT s":                 "SAVEPOINT",
		"SET work_mem = '1MB'":        "SET LOCAL",
		"SET SESSION work_mem = 1000": "SET LOCAL",
		"SET LOCAL ROLE postgres":     "role",
		`SET LOCAL "role" = postgres`: "role",
		"RESET ALL":                   "RESET",
		"LISTEN news":                 "LISTEN",
		"COPY counter FROM STDIN":     "COPY",
		"DISCARD ALL":                 "DISCARD",
		"  ":                          "missing or empty",
		"-- nothing":                  "statement is empty",
		"SELECT 1; COMMIT":            "42601",
		"CREATE TEMP TABLE t ()":      "0A000",
		"DO $$BEGIN COMMIT; END$$":    "2D000",
		"VACUUM counter":              "25001",
	} {
		mustRefuse(t, p, branchOf(rawSQL(sql)), word)
		entry := map[string]any{"catalogue": map[string]any{"bad": map[string]any{"sql": sql}}}
		err := Driver{}.Check(registrationOf(t, "", entry).Config)
		if foundByServer := strings.ContainsAny(word, "0123456789"); (err == nil) != foundByServer {
			t.Errorf("a catalogue with %q: %v", sql, err)
		}
	}
	after := branchOf(named("add", "x"))
	mustPrepare(t, p, after)
	mustCommit(t, p, after)
	for _, fine := range []string{"SET LOCAL work_mem = '1MB'", "SET CONSTRAINTS ALL IMMEDIATE", "CREATE TABLE made ()", "CALL nothing()", "LOCK TABLE counter"} {
		if err := checkStatement(fine); err != nil {
			t.Errorf("%s: %v", fine, err)
		}
	}
}

// The server parses each argument from text, whatever its JSON type. Arguments are never spliced into the SQL.
func TestArgumentsAreSentAsTextParameters(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	b.exec(`CREATE TABLE thing (i int, big numeric, f float8, t text, b boolean, j jsonb, d date, a int[])`)
	p := mustOpen(t, b.registered(map[string]any{"raw_sql": true}))
	br := branchOf([]byte(`{"statements": [{"sql": "INSERT INTO thing VALUES ($1, $2, $3, $4, $5, $6, $7, $8)",
		"args": [42, 12345678901234567890.125, 1e3, "it's; DROP TABLE thing --", true, {"k": [1, null]}, "2026-02-28", "{1,2}"]}]}`))
	mustPrepare(t, p, br)
	mustCommit(t, p, br)
	const want = "42\t12345678901234567890.125\t1000\tit's; DROP TABLE thing --\tt\t{\"k\": [1, null]}\t2026-02-28\t{1,2}"
	if got := b.query("SELECT * FROM thing"); got != want {
		t.Errorf("the row is\n%s, want\n%s", got, want)
	}
	nulls := branchOf([]byte(`{"sql": "INSERT INTO thing (i, t) VALUES ($1, $2)", "args": [null, 17]}`))
	mustPrepare(t, p, nulls)
	mustCommit(t, p, nulls)
	if got := b.query("SELECT count(*) FROM thing WHERE i IS NULL AND t = '17'"); got != "1" {
		t.Errorf("%s rows with a null and a number as text, want 1", got)
	}
	mustRefuse(t, p, branchOf(rawSQL("INSERT INTO thing (i) VALUES ($1)", "many")), "bad value", "22P02")
	mustRefuse(t, p, branchOf(rawSQL("INSERT INTO thing (t) VALUES ($1)", "a\x00b")), "22021")
}

func TestStatementsSurviveAnAddedColumn(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	b.exec("INSERT INTO counter VALUES ('x', 5)")
	star := map[string]any{"catalogue": map[string]any{
		"all":  map[string]any{"sql": "SELECT * FROM counter"},
		"keep": map[string]any{"sql": "UPDATE counter SET n = n RETURNING *"},
	}}
	p := mustOpen(t, b.registered(star))
	for _, column := range []string{"a", "b"} {
		if v := voteOf(t, p, branchOf(named("all"))); v.Kind != txn.VoteReadOnly {
			t.Fatalf("before column %s: %s %q", column, v.Kind, v.Reason)
		}
		br := branchOf(named("keep"))
		mustPrepare(t, p, br)
		mustCommit(t, p, br)
		b.exec("ALTER TABLE counter ADD " + column + " int")
	}
	br := branchOf(named("keep"))
	mustPrepare(t, p, br)
	mustAbort(t, p, br)
}

func TestArgumentsUseTheColumnTypeAfterAConcurrentAlter(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	b.exec("CREATE TABLE visit (id int, at timestamp)")
	p := mustOpen(t, b.registered(map[string]any{"lock_timeout": "60s", "catalogue": map[string]any{
		"visit":         map[string]any{"sql": "INSERT INTO visit VALUES ($1, $2)", "params": []string{"id", "at"}},
		"visit_counted": map[string]any{"sql": "INSERT INTO visit VALUES ($1, $2)", "params": []string{"id", "at"}, "expect_rows": 1},
	}}))
	visit := func(id int) {
		t.Helper()
		for _, name := range []string{"visit", "visit_counted"} {
			br := branchOf(named(name, id, "2026-06-01T12:00:00+05:00"))
			mustPrepare(t, p, br)
			mustCommit(t, p, br)
		}
	}
	for id := range 3 {
		visit(id)
	}
	conn := b.connect()
	tx, err := conn.Begin(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := tx.Exec(t.Context(), "ALTER TABLE visit ALTER id TYPE bigint, ALTER at TYPE timestamptz"); err != nil {
		t.Fatal(err)
	}
	done := make(chan struct{})
	go func() { // runs while the ALTER is uncommitted
		defer close(done)
		visit(3_000_000_000)
	}()
	b.awaitWaiting("INSERT INTO visit%")
	if err := tx.Commit(t.Context()); err != nil {
		t.Fatal(err)
	}
	<-done
	visit(3_000_000_001)
	if n := b.query("SELECT count(*) FROM visit WHERE id >= 3000000000 AND at = '2026-06-01 07:00:00+00'"); n != "4" {
		t.Errorf("%s visits have the time that was sent, want 4: %s", n, b.query("TABLE visit"))
	}
}
