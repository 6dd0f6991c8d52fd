package postgres

import (
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// These tests check that a cached statement behaves like one that is parsed for each branch.

// commitRepeatedly commits the payload often enough for both connections to cache its statements and use them.
func commitRepeatedly(t *testing.T, p *participant, payload []byte) {
	t.Helper()
	for range 4 {
		br := branchOf(payload)
		mustPrepare(t, p, br)
		mustCommit(t, p, br)
	}
}

// The value is valid for both the old and the new type, but means something different for each.
func TestCachedStatementUsesTheNewColumnType(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	b.exec("CREATE TABLE visit (at timestamp)")
	p := mustOpen(t, b.registered(map[string]any{"max_connections": 2, "catalogue": map[string]any{
		"visit":         map[string]any{"sql": "INSERT INTO visit VALUES ($1)", "params": []string{"at"}},
		"visit_counted": map[string]any{"sql": "INSERT INTO visit VALUES ($1)", "params": []string{"at"}, "expect_rows": 1},
	}}))
	const at = "2026-06-01T12:00:00+05:00"
	both := payload(call{"visit", []any{at}}, call{"visit_counted", []any{at}})
	commitRepeatedly(t, p, both)
	b.exec("DELETE FROM visit; ALTER TABLE visit ALTER at TYPE timestamptz")
	commitRepeatedly(t, p, both)
	if n := b.query("SELECT count(*) FROM visit WHERE at = '2026-06-01 07:00:00+00'"); n != "8" {
		t.Errorf("%s visits have the time that was sent, want 8: %s", n, b.query("TABLE visit"))
	}
}

func TestCachedStatementDropsTheOldDomainCheck(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	b.exec("CREATE DOMAIN few AS int CHECK (VALUE < 10); CREATE TABLE guests (n few)")
	p := mustOpen(t, b.registered(map[string]any{"max_connections": 2, "catalogue": map[string]any{
		"invite": map[string]any{"sql": "INSERT INTO guests VALUES ($1)", "params": []string{"n"}, "expect_rows": 1},
	}}))
	commitRepeatedly(t, p, named("invite", 9))
	mustRefuse(t, p, branchOf(named("invite", 50)), "23514")
	commitRepeatedly(t, p, named("invite", 9))
	b.exec("ALTER TABLE guests ALTER n TYPE int")
	commitRepeatedly(t, p, named("invite", 50))
}

func TestNowLiteralIsEvaluatedForEachBranch(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	b.exec("CREATE TABLE visit (at timestamptz)")
	p := mustOpen(t, b.registered(map[string]any{"max_connections": 2, "catalogue": map[string]any{
		"visit": map[string]any{"sql": "INSERT INTO visit VALUES ('now')", "expect_rows": 1},
	}}))
	commitRepeatedly(t, p, named("visit"))
	if n := b.query("SELECT count(DISTINCT at) FROM visit"); n != "4" {
		t.Errorf("4 branches stored %s distinct times, want 4", n)
	}
}

// "make" has no checked form, because its rule does not support RETURNING. "add" has one.
func TestExpectRowsIsEnforcedWithAndWithoutACheckedForm(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	b.exec(`CREATE VIEW counters AS SELECT name FROM counter;
		CREATE RULE make AS ON INSERT TO counters DO INSTEAD INSERT INTO counter VALUES (NEW.name, 1) ON CONFLICT (name) DO UPDATE SET n = counter.n + 1`)
	p := mustOpen(t, b.registered(map[string]any{"max_connections": 2, "catalogue": map[string]any{
		"make": map[string]any{"sql": "INSERT INTO counters VALUES ($1)", "params": []string{"name"}, "expect_rows": 1},
		"add":  map[string]any{"sql": "UPDATE counter SET n = n + 1 WHERE name = $1 OR name = $2 -- both", "params": []string{"a", "b"}, "expect_rows": 2},
	}}))
	commitRepeatedly(t, p, named("make", "x"))
	commitRepeatedly(t, p, named("make", "y"))
	commitRepeatedly(t, p, named("add", "x", "y"))
	for range 3 {
		mustRefuse(t, p, branchOf(named("add", "x", "z")), `statement "add" touched 1 rows, expected 2`)
		mustRefuse(t, p, branchOf(payload(call{"add", []any{"x", "y"}}, call{"add", []any{"", ""}})), "touched 0 rows, expected 2")
	}
	if x, y := b.count("x"), b.count("y"); x != 8 || y != 8 {
		t.Errorf("the counters are %d and %d, want 8", x, y)
	}
}

func TestTimeLiteralsAreNotStable(t *testing.T) {
	for _, sql := range []string{
		"UPDATE t SET n = n + 1 WHERE id = $1 -- at 10", "UPDATE t SET state = 'paid', n = 2 WHERE id = $1",
		"INSERT INTO t VALUES ('unknown', '', 'it''s', 5)", `UPDATE "t" /* it's 10 */ SET state = 'paid'`,
	} {
		if !literalsAreStable(sql) {
			t.Errorf("%s: want stable literals", sql)
		}
	}
	for _, sql := range []string{
		"INSERT INTO t VALUES ('2026-12-24 18:00')", "INSERT INTO t VALUES ('a', 'NOW')", "INSERT INTO t VALUES ('to'\n'day')",
		`INSERT INTO t VALUES (E'no\x77')`, "INSERT INTO t VALUES ($$today$$)", "INSERT INTO t VALUES ('''', ' _today')",
		"INSERT INTO t /* it's */ VALUES ('now')", "INSERT INTO t VALUES ('to' -- it's\n'day')", "INSERT INTO t VALUES (e'now')",
	} {
		if literalsAreStable(sql) {
			t.Errorf("%s: want unstable literals", sql)
		}
	}
}
