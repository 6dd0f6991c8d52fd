package postgres

import (
	"context"
	"encoding/json"
	"strings"
	"testing"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/participants/sqldriver"
)

// returning returns the payload for one statement whose rows are returned as "r".
func returning(sql string, args ...any) []byte {
	raw, err := json.Marshal(map[string]any{"sql": sql, "args": append([]any{}, args...), "returns": "r"})
	if err != nil {
		panic(err)
	}
	return raw
}

func TestReturnedValuesAreEncodedWithoutLoss(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	b.exec(`CREATE TYPE mood AS ENUM ('glad'); CREATE DOMAIN small AS int`)
	p := mustOpen(t, b.registered(map[string]any{"raw_sql": true}))
	for sql, want := range map[string]string{
		"9223372036854775807::int8 a, 1::small b, -2::int2 c":                                   `{"a":"9223372036854775807","b":1,"c":-2}`,
		"12345678901234567890.10::numeric a, 'NaN'::numeric b":                                  `{"a":"12345678901234567890.10","b":"NaN"}`,
		"0.1::float8 a, 'Infinity'::float8 b, 1e300::float8 c, 'NaN'::float4 d, 0.1::float4 e":  `{"a":0.1,"b":"Infinity","c":1e+300,"d":"NaN","e":0.1}`,
		"true a, false b, NULL::bool c":                                                         `{"a":true,"b":false,"c":null}`,
		`'<a href="x">é' a, 'glad'::mood b, ''::text c, E'\n' d`:                                `{"a":"<a href=\"x\">é","b":"glad","c":"","d":"\n"}`,
		`'{"n": 1.10, "m": [null]}'::json a, '{"b": 12345678901234567890.10}'::jsonb b`:         `{"a":{"n": 1.10, "m": [null]},"b":{"b": 12345678901234567890.10}}`,
		`'{"n": 1, "n": 2}'::json a, 'null'::json b, NULL::json c`:                              `{"a":"{\"n\": 1, \"n\": 2}","b":null,"c":null}`,
		`'\x00ff5c'::bytea a, ''::bytea b`:                                                      `{"a":"AP9c","b":""}`,
		"'2026-12-24 18:00:00.5+00'::timestamptz AT TIME ZONE 'UTC' a, '2026-12-24'::date b":    `{"a":"2026-12-24T18:00:00.5","b":"2026-12-24"}`,
		"'infinity'::timestamptz a, '0044-03-15 12:00:00'::timestamp - interval '1000 years' b": `{"a":"infinity","b":"0957-03-15T12:00:00 BC"}`,
		"'{1,2}'::int[] a, '1 day'::interval b":                                                 `{"a":"{1,2}","b":"1 day"}`,
		`1 AS "q""'"`:                                                                           `{"q\"'":1}`,
	} {
		v := voteOf(t, p, branchOf(returning("SELECT "+sql)))
		if want = `{"r":[` + want + `]}`; v.Kind != txn.VoteReadOnly || v.Result != want {
			t.Errorf("%s: %s %q\n%s, want\n%s", sql, v.Kind, v.Reason, v.Result, want)
		}
	}
	set := func(what string) { b.exec("ALTER DATABASE " + b.database + " " + what) }
	set("SET bytea_output = 'escape'")
	set("SET timezone = 'Asia/Kolkata'")
	set("SET datestyle = 'German'")
	p = mustOpen(t, b.registered(map[string]any{"raw_sql": true}))
	if v := voteOf(t, p, branchOf(returning(`SELECT '\x00ff5c41'::bytea a`))); v.Result != `{"r":[{"a":"AP9cQQ=="}]}` {
		t.Errorf("bytea_output = escape: %+v", v)
	}
	mustRefuse(t, p, branchOf(returning("SELECT now()")), "DateStyle is German")
	set("RESET datestyle")
	p = mustOpen(t, b.registered(map[string]any{"raw_sql": true}))
	if v := voteOf(t, p, branchOf(returning(`SELECT '2026-12-24 18:00:00Z'::timestamptz a, '2026-12-24 18:00:00-05'::timestamptz b`))); v.Result != `{"r":[{"a":"2026-12-24T23:30:00+05:30","b":"2026-12-25T04:30:00+05:30"}]}` {
		t.Errorf("times with a zone: %+v", v)
	}
}

func TestVoteCarriesTheReturnedRows(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	b.exec("INSERT INTO counter VALUES ('x', 7)")
	p := mustOpen(t, b.registered(map[string]any{"raw_sql": true}))
	const two = `{"statements": [
		{"sql": "INSERT INTO counter VALUES ('a', 1), ('b', 2) RETURNING *", "returns": "made", "expect_rows": 2},
		{"sql": "UPDATE counter SET n = n + 1 WHERE name = 'x' RETURNING n", "returns": "x"},
		{"sql": "DELETE FROM counter WHERE name = 'nobody' RETURNING n", "returns": "gone"},
		{"sql": "SELECT 1"}]}`
	br := branchOf([]byte(two))
	if v := voteOf(t, p, br); v.Kind != txn.VoteCommit || v.Result != `{"made":[{"name":"a","n":1},{"name":"b","n":2}],"x":[{"n":8}],"gone":[]}` {
		t.Errorf("%+v", v)
	}
	mustCommit(t, p, br)
	mustRefuse(t, p, branchOf(returning("UPDATE counter SET n = 9")), "no result set to return", "RETURNING")
	mustRefuse(t, p, branchOf(returning("SELECT n, n FROM counter")), `duplicate column name "n"`)
	mustRefuse(t, p, branchOf(returning("SELECT 1 / (n - 8) FROM counter ORDER BY n")), "22012")
	if n := b.count("x"); n != 8 {
		t.Errorf("x is %d after refusals, want 8", n)
	}
}

// Some of these statements would run for hours unless they are cancelled.
func TestOversizedResultCancelsTheStatement(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	b.exec("INSERT INTO counter VALUES ('x', 1); CREATE SEQUENCE numbers")
	p := mustOpen(t, b.registered(map[string]any{"raw_sql": true, "statement_timeout": "1h"}))
	for _, sql := range []string{
		"SELECT generate_series(1, 1e12)",
		"SELECT generate_series(1, 1e12), nextval('numbers')", // it writes
		"INSERT INTO counter SELECT n, 1 FROM generate_series(1, 1e4) n RETURNING *",
		"SELECT repeat('x', 5000)",
		"SELECT repeat('\"', 3000)",
	} {
		br := branchOf(returning(sql))
		mustRefuse(t, p, br, "limit of 4096 bytes", "return fewer rows")
		mustRefuse(t, p, br, "limit of 4096 bytes")
	}
	mustPrepare(t, p, branchOf(named("add", "x"))) // the row is not locked
}

// The sequence gives each run a new ID, so an unchanged result must have been stored.
func TestRepeatedPrepareReturnsTheSameResult(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := newTestDatabase(t, databases.ForTest(t, databases.Postgres, databases.Options{}))
	b.exec("CREATE TABLE orders (id serial PRIMARY KEY, item text)")
	r := b.registered(map[string]any{"raw_sql": true})
	first, second := mustOpen(t, r), mustOpen(t, r)
	br := branchOf(returning("INSERT INTO orders (item) VALUES ('tea') RETURNING id"))
	// Earlier attempts stored their results and failed before the prepare.
	for _, lost := range []string{`{"r":[{"id":-1}]}`, `{"r":[{"id":-2}]}`} {
		name, err := sqldriver.NameOf(br)
		if err != nil {
			t.Fatal(err)
		}
		if err := first.storeResult(t.Context(), work{branch: branch{br, name}, result: lost}); err != nil {
			t.Fatal(err)
		}
	}
	want := voteOf(t, first, br)
	if want.Kind != txn.VoteCommit || want.Result != `{"r":[{"id":1}]}` {
		t.Fatalf("%+v", want)
	}
	again := func(when string, p participants.Participant) {
		t.Helper()
		br.Epoch++
		if v := voteOf(t, p, br); v != want {
			t.Errorf("prepared again %s: %+v, want %+v", when, v, want)
		}
	}
	again("by the same node", first)
	first.Close() // simulates a node failure
	again("after the first driver was closed", second)
	if err := b.server.Kill(); err != nil {
		t.Fatal(err)
	}
	if err := b.server.Restart(context.Background()); err != nil {
		t.Fatal(err)
	}
	again("after the server was killed", second)
	mustCommit(t, second, br)
	if n := b.query("SELECT count(*) FROM orders"); n != "1" {
		t.Errorf("%s orders", n)
	}
	if v := voteOf(t, second, br); v.Kind != txn.VoteCommit {
		t.Errorf("prepared again after the commit: %+v", v)
	}
}

func TestOnlyTransientFailuresAreRetryable(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	p := mustOpen(t, b.registered(map[string]any{"raw_sql": true, "lock_timeout": "100ms"}))
	holder := branchOf(named("add", "x"))
	mustPrepare(t, p, holder)
	aborted := branchOf(named("add", "y"))
	mustAbort(t, p, aborted)
	long := strings.Repeat("é", 400)
	for _, tt := range []struct {
		what  string
		retry bool
		br    participants.Branch
	}{
		{"a lock timeout", true, branchOf(named("add", "x"))},
		{"a cancelled statement, which has the code of one that timed out", true, branchOf(rawSQL("SELECT pg_cancel_backend(pg_backend_pid()), pg_sleep(10)"))},
		{"an abort that came first", true, aborted},
		{"a serialization failure with a long message", true, branchOf(rawSQL("DO $$BEGIN RAISE SQLSTATE '40001' USING MESSAGE = '" + long + "'; END$$"))},
		{"an exception with a long message", false, branchOf(rawSQL("DO $$BEGIN RAISE '" + long + "'; END$$"))},
		{"a constraint", false, branchOf(rawSQL("INSERT INTO counter VALUES ('z', -1)"))},
		{"an unexpected row count", false, branchOf(named("take", "nobody", 1))},
		{"bad SQL", false, branchOf(rawSQL("SELEC"))},
	} {
		first := voteOf(t, p, tt.br)
		if first.Kind != txn.VoteAbort || first.Retry != tt.retry {
			t.Errorf("%s: %+v, want a no vote with retry %t", tt.what, first, tt.retry)
		}
		if again := voteOf(t, p, tt.br); again != first {
			t.Errorf("%s again: %+v, want %+v", tt.what, again, first)
		}
	}
}
