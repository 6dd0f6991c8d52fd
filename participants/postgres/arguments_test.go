package postgres

import (
	"encoding/json"
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest/testseed"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

var valuesSeed = flag.Uint64("values-seed", testseed.Get(), "the seed of TestValuesSurviveARoundTrip")

func commitPayload(t *testing.T, p *participant, payload []byte) {
	t.Helper()
	br := branchOf(payload)
	if v := voteOf(t, p, br); v.Kind != txn.VoteCommit {
		t.Fatalf("%s: got %s %q, want a yes vote", payload, v.Kind, v.Reason)
	}
	mustCommit(t, p, br)
}

// columnType is a type of column with a generator of SQL expressions for it.
type columnType struct {
	name, argumentType string
	random             func() string
}

func columnTypes(r *rand.Rand) []columnType {
	pick := func(from ...string) string { return from[r.IntN(len(from))] }
	repeat := func(most int, from ...string) (s string) {
		for range r.IntN(most + 1) {
			s += pick(from...)
		}
		return s
	}
	quote := func(s string) string { return "'" + strings.ReplaceAll(s, "'", "''") + "'" }
	oneOf := func(from ...string) func() string { return func() string { return quote(pick(from...)) } }
	or := func(f func() string, edges ...string) func() string {
		return func() string { return pick(f(), oneOf(edges...)()) }
	}
	format := func(form string, bounds ...int64) func() string {
		return func() string {
			var args []any
			for _, n := range bounds {
				args = append(args, 1+r.Int64N(n))
			}
			return quote(fmt.Sprintf(form, args...))
		}
	}
	text := func() string {
		return quote(repeat(5, "abcd", "NULL", "null", "1", `"`, `\`, `\x`, "'", ",", "{", "}", "[", "]", " ", "\n", "é", "🙂"))
	}
	binary := func() string { return quote(`\x` + repeat(7, "00", "ff", "5c", "22", "41", "d7")) }
	document := func() string {
		return pick("to_json("+text()+"::text)", "json_build_array("+text()+"::text, json_build_object('k', "+text()+"::text))",
			oneOf("null", `"null"`, `"12"`, "true", "12345678901234567890.10", "[]", "{}", "[[1], [2, null]]")())
	}
	instant := or(format("%04d-%02d-%02d 12:34:56.%06d+05:30", 9999, 12, 28, 999999), "infinity", "-infinity", "0044-03-15 12:00:00 BC", "1800-01-01", "20000-01-01")
	floats := []string{"NaN", "Infinity", "-Infinity", "-0", "1e-7"}
	return []columnType{
		{"bool", "", oneOf("t", "f")},
		{"int2", "", or(format("%d", math.MaxInt16), "-32768")},
		{"int4", "", format("-%d", math.MaxInt32)},
		{"int8", "", or(format("%d", math.MaxInt64), "-9223372036854775808", "9007199254740991")},
		{"oid", "", format("%d", math.MaxUint32)},
		{"numeric", "", or(format("-%d%d.%d0", 1e18, 1e18, 1e18), "NaN", "1e-40", "1234")},
		{"float4", "", or(func() string { return quote(fmt.Sprint(math.Float32frombits(r.Uint32()))) }, floats...)},
		{"float8", "", or(func() string { return quote(fmt.Sprint(math.Float64frombits(r.Uint64()))) }, floats...)},
		{"money", "", format("-%d.%02d", 1e15, 99)},
		{"text", "", text}, {"varchar(40)", "", text}, {"char(24)", "", text}, {"name", "", text},
		{"bytea", "bytes", binary}, {"blob", "bytes", binary},
		{"json", "json", document}, {"jsonb", "json", document},
		{"bit(4)", "", oneOf("0000", "0101", "1111")},
		{"varbit", "", func() string { return quote(repeat(70, "0", "1")) }},
		{"date", "", instant}, {"timestamp", "", instant}, {"timestamptz", "", instant},
		{"time", "", or(format("%d:%d:01.%d", 23, 59, 999999), "24:00")},
		{"timetz", "", format("%d:%d:01-%d", 23, 59, 12)},
		{"interval", "", format("-%d months %d days -%d microseconds", 999, 999, 1e12)},
		{"int4range", "", or(format("[-%d,%d]", 1e9, 1e9), "empty", "(,)")},
		{"tstzrange", "", or(format("[%04d-01-01,infinity)", 9999), "empty")},
		{"mood", "", oneOf("glad", `so "so"`, "NULL")},
		{"positive", "", format("%d", 1e9)},
		{"pair", "", func() string { return "ROW(1, " + text() + ")" }},
		{"uuid", "", format("%08x-0000-4000-8000-%012x", 1<<31, 1<<47)},
		{"inet", "", or(format("10.0.%d.1/%d", 255, 32), "::1")},
		{"cidr", "", format("10.%d.0.0/16", 255)},
		{"macaddr", "", format("08:00:2b:01:02:%02x", 255)},
		{"point", "", format("(%d.1,-%d)", 1e9, 1e9)},
		{"box", "", format("((0,0),(%d,%d))", 99, 99)},
		{"tsvector", "", oneOf("a:1 'b c':2", "")},
		{"pg_lsn", "", format("%X/%X", 1<<31, 1<<31)},
	}
}

// Each value is written by a request, returned, and written back: alone, in an array as the server
// formats it, and in a JSON list. The server compares the stored rows.
func TestValuesSurviveARoundTrip(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	seed := *valuesSeed
	t.Logf("repeat with -values-seed=%d", seed)
	types := columnTypes(rand.New(rand.NewPCG(seed, 0)))
	b := sharedDatabase(t)
	schema := `CREATE TYPE mood AS ENUM ('glad', 'so "so"', 'NULL'); CREATE TYPE pair AS (n int, s text);
		CREATE DOMAIN positive AS int CHECK (VALUE > 0); CREATE DOMAIN blob AS bytea;
		ALTER DATABASE ` + b.database + ` SET timezone = 'Europe/Berlin';`
	entries := map[string]any{}
	for i, c := range types {
		schema += fmt.Sprintf("CREATE TABLE t%d (round int, v %s, a %[2]s[], l %[2]s[]);", i, c.name)
		entries[fmt.Sprint("t", i)] = map[string]any{
			"sql": fmt.Sprintf("INSERT INTO t%d VALUES ($1, $2, $3, $4)", i), "params": []string{"round", "v", "a", "l"},
			"types": map[string]string{"v": c.argumentType}, "expect_rows": 1,
		}
	}
	b.exec(schema)
	p := mustOpen(t, b.registered(map[string]any{"raw_sql": true, "catalogue": entries, "max_connections": 2}))
	conn := b.connect()
	const rounds = 5 // more than the connections, so that checked forms run too
	for i, c := range types {
		for round := range rounds {
			value := "(" + c.random() + ")::" + c.name
			if c.name == "json" { // a JSON argument loses the whitespace between its tokens
				value = "json_strip_nulls(" + value + ")"
			}
			list := "ARRAY[v, NULL]"
			if c.argumentType == "json" { // in a list, null is SQL NULL
				list = "ARRAY[CASE WHEN v::text <> 'null' THEN v END, NULL]"
			}
			br := branchOf(returning(fmt.Sprintf("INSERT INTO t%d SELECT $1, v, ARRAY[[v, NULL], [v, v]], %s FROM (SELECT %s v) s RETURNING v, a", i, list, value), round))
			vote := voteOf(t, p, br)
			var result struct {
				R []struct{ V, A json.RawMessage }
			}
			if err := json.Unmarshal([]byte(vote.Result), &result); err != nil {
				t.Fatalf("%s: got %+v: %v", value, vote, err)
			}
			mustCommit(t, p, br)
			v := result.R[0].V
			args := []any{round, v, result.R[0].A, []any{v, nil}}
			raw, err := json.Marshal(map[string]any{"sql": fmt.Sprintf("INSERT INTO t%d VALUES ($1, $2, $3, $4)", i), "args": args, "types": []any{nil, c.argumentType}})
			if err != nil {
				t.Fatal(err)
			}
			commitPayload(t, p, raw)
			commitPayload(t, p, named(fmt.Sprint("t", i), args...))
			var rows, distinct int
			var stored string
			compare := fmt.Sprintf("SELECT count(*), count(DISTINCT t::text), string_agg(t::text, ' ') FROM t%d t WHERE round = $1", i)
			if err := conn.QueryRow(t.Context(), compare, round).Scan(&rows, &distinct, &stored); err != nil || rows != 3 || distinct != 1 {
				t.Errorf("%s was returned as %s, and the rows are %s (%v); want three equal rows", value, v, stored, err)
			}
		}
	}
}

func TestArgumentsDependOnTheParameterType(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	b.exec(`CREATE DOMAIN blob AS bytea; CREATE DOMAIN blobs AS blob[]; CREATE DOMAIN album AS blobs`)
	p := mustOpen(t, b.registered(map[string]any{"raw_sql": true}))
	for _, tt := range []struct{ column, arg, types, want, refusal string }{
		{column: "int[]", arg: `[[1,2],[3,null]]`, want: `{{1,2},{3,NULL}}`},
		{column: "int[]", arg: `[]`, want: `{}`},
		{column: "int[]", arg: `[[1],2]`, refusal: "malformed array"},
		{column: "text[]", arg: `["{",{"a":1},""]`, want: `{"{","{\"a\":1}",""}`},
		{column: "album", arg: `["AP8Q","\\x01"]`, want: `{"\\x00ff10","\\x01"}`},
		{column: "bytea[]", arg: `["tea"]`, refusal: "base64"},
		{column: "jsonb", arg: `[1,2]`, want: `[1, 2]`},
		{column: "jsonb", arg: `"[1]"`, want: `[1]`},
		{column: "jsonb", arg: `"tea"`, refusal: `the type "json"`},
		{column: "text", arg: `[1,2]`, want: `[1,2]`},
		{column: "int4range", arg: `[1,2]`, want: `[1,3)`},
		{column: "bytea", arg: `"\\x00ff10"`, types: `"text"`, want: `\x00ff10`},
		{column: "bytea", arg: `"AP8Q"`, types: `"text"`, want: `\x41503851`},
		{column: "blob", arg: `"AP8Q"`, types: `"bytes"`, want: `\x00ff10`},
		{column: "bytea", arg: `null`, types: `"bytes"`, want: ``},
		{column: "text", arg: `"AP8Q"`, want: `AP8Q`},
		{column: "bytea[]", arg: `"{\"\\\\x01\"}"`, want: `{"\\x01"}`},
		{column: "bytea", arg: `"AP8Q"`, refusal: `add "types": ["bytes"]`},
		{column: "blob", arg: `"tea"`, refusal: "has no type"},
		{column: "bytea", arg: `[1]`, refusal: "has no type"},
		{column: "bytea", arg: `"\\x00ff10"`, want: `\x00ff10`},
		{column: "bytea", arg: `null`, want: ``},
		{column: "varbit", arg: `101`, types: `"bit"`, refusal: "binary digits"},
	} {
		// The table is created by the branch, so its types cannot be known beforehand.
		request := fmt.Appendf(nil, `{"statements": [{"sql": "CREATE TABLE v (v %s)"}, {"sql": "INSERT INTO v VALUES ($1)", "args": [%s], "types": [%s]}]}`, tt.column, tt.arg, tt.types)
		if tt.refusal != "" {
			mustRefuse(t, p, branchOf(request), tt.refusal)
			continue
		}
		commitPayload(t, p, request)
		if got := b.query("SELECT v::text FROM v"); got != tt.want {
			t.Errorf("%s as %s: stored %s, want %s", tt.arg, tt.column, got, tt.want)
		}
		b.exec("DROP TABLE v")
	}
	if v := voteOf(t, p, branchOf(returning("SELECT 2 = ANY($1) AS found", []int{1, 2}))); v.Kind != txn.VoteReadOnly || v.Result != `{"r":[{"found":true}]}` {
		t.Errorf("a list in a read-only branch: %+v", v)
	}
}

func TestArgumentsFollowAnAlteredColumn(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	b.exec("CREATE TABLE v (v text)")
	p := mustOpen(t, b.registered(map[string]any{"raw_sql": true, "max_connections": 2,
		"catalogue": json.RawMessage(`{"put": {"sql": "INSERT INTO v VALUES ($1)", "params": ["value"]}}`)}))
	for _, tt := range []struct {
		column string
		arg    any
		want   string // empty if the argument needs a type
	}{
		{"text", "AP8Q", "AP8Q"}, {"bytea", "AP8Q", ""}, {"text", "AP8Q", "AP8Q"},
		{"int[]", []int{}, "{}"}, {"jsonb", []int{}, "[]"}, {"text[]", []int{1}, "{1}"}, {"text", []int{1}, "[1]"},
	} {
		b.exec("TRUNCATE v; ALTER TABLE v ALTER v TYPE " + tt.column + " USING NULL")
		for range 5 {
			if tt.want == "" {
				mustRefuse(t, p, branchOf(named("put", tt.arg)), `"types": {"value": "bytes"}`)
				continue
			}
			commitPayload(t, p, named("put", tt.arg))
		}
		if got := b.query("SELECT coalesce(string_agg(DISTINCT v::text, ' '), '') FROM v"); got != tt.want {
			t.Errorf("%v as %s: stored %q, want %q", tt.arg, tt.column, got, tt.want)
		}
	}
}

func TestBinaryParameterOfTheCatalogueNeedsAType(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	b.exec("CREATE DOMAIN digest AS bytea; CREATE TABLE v (name text, photo text, sum text)")
	const insert = `"sql": "INSERT INTO v VALUES ($1, $2, $3)", "params": ["name", "photo", "sum"], "batch": true`
	stored := b.registered(map[string]any{"max_connections": 2, "catalogue": json.RawMessage(
		`{"untyped": {` + insert + `}, "typed": {` + insert + `, "types": {"photo": "bytes", "sum": "text"}}}`)})
	b.exec("ALTER TABLE v ALTER photo TYPE bytea USING NULL, ALTER sum TYPE digest USING NULL")
	_, err := Driver{}.Probe(callContext(t), stored, hclog.NewNullLogger())
	if got := fmt.Sprint(err); strings.Count(got, "has no type") != 2 || strings.Count(got, `"untyped": the binary parameter`) != 2 {
		t.Errorf("registration returned %v, want a refusal of two parameters", err)
	}
	b.exec("ALTER TABLE v ALTER sum TYPE bytea") // A statement that writes a domain runs alone.
	p := waitUsable(t, mustOpen(t, stored))
	typed, untyped := named("typed", "a", "AP8Q", "b"), named("untyped", "a", "AP8Q", "b")
	for range 4 { // The two entries share their cached statements.
		commitPayload(t, p, typed)
		commitPayload(t, p, named("untyped", "a", `\x00ff`, nil))
		mustRefuse(t, p, branchOf(untyped), `"types": {"photo": "bytes"}`)
		wantFailed(t, p, []int{1}, typed, untyped)
	}
}

func TestFloatsAreNotRoundedByTheDatabasesSetting(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	b.exec("ALTER DATABASE " + b.database + " SET extra_float_digits = 0")
	p := mustOpen(t, b.registered(map[string]any{"raw_sql": true, "max_connections": 2}))
	for range 4 {
		if v := voteOf(t, p, branchOf(returning("SELECT 0.1::float8 + 0.2 AS v"))); v.Result != `{"r":[{"v":0.30000000000000004}]}` {
			t.Fatalf("got %+v", v)
		}
		commitPayload(t, p, rawSQL("INSERT INTO counter VALUES (txid_current() || set_config('extra_float_digits', '0', false), 1)"))
	}
}

func TestGuardsTakeNoRoundTrip(t *testing.T) {
	tier.From(t, tier.CI)
	// This test is not parallel, because a slow background inspection would be counted.
	b := sharedDatabase(t)
	p := mustOpen(t, b.registered(map[string]any{"raw_sql": true, "max_connections": 2}))
	list := rawSQL("DELETE FROM counter WHERE n = ANY($1)", []int{7, 8})
	commitPayload(t, p, list) // the participant learns that the parameter is an array
	trips := countRoundTrips(t, p)
	for _, request := range [][]byte{list, rawSQL("INSERT INTO counter VALUES ($1, 1)", "AP8Q"), named("add_quietly", "AP8Q"), named("add_quietly", "AP8Q"), named("add_quietly", "AP8Q")} {
		br := branchOf(request)
		trips()
		mustPrepare(t, p, br)
		if n := trips(); n != 1 {
			t.Errorf("%s takes %d round trips, want 1", request, n)
		}
		mustCommit(t, p, br)
	}
}
