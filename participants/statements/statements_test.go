package statements

import (
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/decree-tx/decree/participants/input"
)

// These tests check that a client can run only what the operator allowed, that arguments are passed
// unchanged, and that the error for an invalid payload says how to fix it.

func rows(n int64) *int64 { return &n }

func bank(rawSQL bool) Set {
	return Set{RawSQL: rawSQL, Catalogue: map[string]Entry{
		"debit": {SQL: "UPDATE account SET balance = balance - ? WHERE id = ? AND balance >= ?", Params: []string{"amount", "id", "amount"}, ExpectRows: rows(1)},
		"touch": {SQL: "UPDATE t SET n = n + 1"},
	}}
}

func TestParse(t *testing.T) {
	debit := bank(false).Catalogue["debit"]
	tests := []struct {
		name, payload string
		want          []Statement
	}{
		{"arguments by name, one of them in two places", `{"statements":[{"name":"debit","args":{"id":"alice","amount":30}}]}`,
			[]Statement{{Name: "debit", SQL: debit.SQL, Args: []any{json.Number("30"), "alice", json.Number("30")}, ExpectRows: rows(1)}}},
		{"arguments in order, and one statement alone", `{"name":"debit","args":[30,"alice",30]}`,
			[]Statement{{Name: "debit", SQL: debit.SQL, Args: []any{json.Number("30"), "alice", json.Number("30")}, ExpectRows: rows(1)}}},
		{"no arguments", `{"name":"touch"}`, []Statement{{Name: "touch", SQL: "UPDATE t SET n = n + 1"}}},
		{"SQL of its own, every kind of argument, and every digit",
			`{"statements":[{"sql":"INSERT ...","args":[null,true,"x; DROP TABLE y",9007199254740993,1.10,{"a" : [1]},[]],"expect_rows":0},{"name":"touch","args":[]}]}`,
			[]Statement{
				{SQL: "INSERT ...", Args: []any{nil, true, "x; DROP TABLE y", json.Number("9007199254740993"), json.Number("1.10"), JSONText(`{"a":[1]}`), JSONText("[]")}, ExpectRows: rows(0)},
				{Name: "touch", SQL: "UPDATE t SET n = n + 1", Args: []any{}},
			}},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			got, err := bank(true).Parse([]byte(tt.payload))
			if err != nil {
				t.Fatal(err)
			}
			for i := range got {
				if len(got[i].Args) == 0 && len(tt.want[i].Args) == 0 {
					got[i].Args, tt.want[i].Args = nil, nil
				}
			}
			if !reflect.DeepEqual(got, tt.want) {
				t.Errorf("got  %+v\nwant %+v", got, tt.want)
			}
		})
	}
}

func TestParseRejectsInvalidPayloads(t *testing.T) {
	tests := []struct{ name, payload, want string }{
		{"raw SQL in catalogue-only mode", `{"statements":[{"sql":"DROP TABLE account"}]}`, "statement 1: raw SQL is disabled for this participant"},
		{"an unregistered statement", `{"name":"drop"}`, `statement "drop" is not in the catalogue`},
		{"both", `{"name":"touch","sql":"x"}`, `either "name" or "sql", not both`},
		{"neither", `{"statements":[{"args":[]}]}`, `either "name" or "sql" is required`},
		{"an expectation that conflicts with the catalogue", `{"name":"debit","args":[1,"a",1],"expect_rows":0}`, "only in the catalogue"},
		{"too few arguments", `{"name":"debit","args":[1]}`, "got 1 args, expected 3: amount, id, amount"},
		{"an argument missing", `{"name":"debit","args":{"id":"a"}}`, `arg "amount" is missing`},
		{"an extra argument", `{"name":"debit","args":{"id":"a","amount":1,"who":2}}`, `unknown arg "who"`},
		{"arguments are not a list", `{"name":"touch","args":7}`, `"args"`},
		{"a misspelt field", `{"statments":[]}`, `unknown field "statments"`},
		{"nothing", `{}`, "at least one statement"},
		{"an empty list", `{"statements":[]}`, "at least one statement"},
		{"null", `null`, "want a JSON object"},
		{"both a list and a single statement", `{"statements":[{"name":"touch"}],"name":"touch"}`, "not both"},
		{"two payloads", `{"name":"touch"}{"name":"touch"}`, "unexpected data after"},
		{"not JSON", "\x00\xff", "payload"},
		{"too many", `{"statements":[` + strings.Repeat(`{"name":"touch"},`, MaxStatements) + `{"name":"touch"}]}`, "too many statements: 257 (the limit is 256)"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			if got, err := bank(false).Parse([]byte(tt.payload)); err == nil || !strings.Contains(err.Error(), tt.want) {
				t.Errorf("%+v, %v; want a refusal with %q", got, err, tt.want)
			}
		})
	}
	raw := []struct{ name, payload, want string }{
		{"a negative expectation", `{"sql":"x","expect_rows":-1}`, "must be 0 or more"},
		{"a fractional row count", `{"sql":"x","expect_rows":0.5}`, "expect_rows"},
		{"a blank", `{"sql":" \n"}`, "missing or empty"},
		{"a zero byte", `{"sql":"x\u0000"}`, "NUL byte"},
		{"named arguments without names", `{"sql":"x","args":{"a":1}}`, `"args"`},
		{"SQL too long", fmt.Sprintf(`{"sql":%q}`, strings.Repeat("x", MaxSQL+1)), "the limit is 65536"},
		{"too many arguments", `{"sql":"x","args":[` + strings.Repeat("1,", MaxArgs) + `1]}`, "too many args: 4097"},
	}
	for _, tt := range raw {
		t.Run(tt.name, func(t *testing.T) {
			if got, err := bank(true).Parse([]byte(tt.payload)); err == nil || !strings.Contains(err.Error(), tt.want) {
				t.Errorf("%+v, %v; want a refusal with %q", got, err, tt.want)
			}
		})
	}
}

func TestValidateReportsEveryProblem(t *testing.T) {
	if err := bank(false).Validate(); err != nil {
		t.Fatal(err)
	}
	if err := (Set{RawSQL: true}).Validate(); err != nil {
		t.Fatal(err)
	}
	err := Set{Catalogue: map[string]Entry{
		"":      {SQL: "x"},
		"debit": {Params: []string{"a b"}, ExpectRows: rows(-1)},
	}}.Validate()
	for _, want := range []string{`invalid statement name ""`, `"debit": "sql" is missing`, "must be 0 or more", `param name "a b"`} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v does not say %q", err, want)
		}
	}
	if err := (Set{}).Validate(); err == nil || !strings.Contains(err.Error(), "no statement could run") {
		t.Errorf("the empty set: %v", err)
	}
	if err := (Set{Catalogue: map[string]Entry{}}).Validate(); err != nil {
		t.Errorf("a catalogue that is empty on purpose: %v", err)
	}
}

func TestUnexpected(t *testing.T) {
	s := Statement{Name: "debit", ExpectRows: rows(1)}
	if s.Unexpected(1) != "" || (Statement{}).Unexpected(7) != "" {
		t.Error("an expected result is reported as unexpected")
	}
	if got, want := s.Unexpected(0), `statement "debit" touched 0 rows, expected 1`; got != want {
		t.Errorf("%q, want %q", got, want)
	}
}

// The leader parses one payload for each database branch.
func BenchmarkParse(b *testing.B) {
	set, payload := bank(false), []byte(`{"name":"debit","args":{"id":"alice","amount":30}}`)
	b.ReportAllocs()
	for b.Loop() {
		if _, err := set.Parse(payload); err != nil {
			b.Fatal(err)
		}
	}
}

// FuzzParse checks that an accepted payload has only statements that the set allows, and at most
// MaxStatements of them (R14).
func FuzzParse(f *testing.F) {
	for _, seed := range []string{
		`{"name":"debit","args":{"id":"a","amount":1}}`, `{"statements":[{"name":"touch"},{"name":"debit","args":[1,2,3]}]}`,
		`{"sql":"DROP TABLE t"}`, `null`, `[]`, `{"statements":null,"name":"touch","args":null}`, `{"name":"debit","args":[{},[],""]}`, ``,
	} {
		f.Add([]byte(seed))
	}
	set := bank(false)
	f.Fuzz(func(t *testing.T, payload []byte) {
		got, err := set.Parse(payload)
		if err != nil {
			return
		}
		if len(got) == 0 || len(got) > MaxStatements {
			t.Fatalf("%d statements", len(got))
		}
		for _, s := range got {
			entry, ok := set.Catalogue[s.Name]
			if !ok || entry.SQL != s.SQL || len(s.Args) != len(entry.Params) {
				t.Fatalf("%+v is not of the catalogue", s)
			}
		}
	})
}

// FuzzSet checks that a valid set yields only valid statements, and that no set or payload causes a
// panic.
func FuzzSet(f *testing.F) {
	f.Add([]byte(`{"catalogue":{"touch":{"sql":"UPDATE t SET n = n + ?","params":["n"],"expect_rows":1}}}`), []byte(`{"name":"touch","args":{"n":1}}`))
	f.Add([]byte(`{"catalogue":{"touch":{"sql":"UPDATE t","params":["n","n"]}},"raw_sql":true}`), []byte(`{"statements":[{"sql":"SELECT 1","args":[1e999]}]}`))
	f.Add([]byte(`{"catalogue":{"a b":{"sql":" "}}}`), []byte(`{"name":"a b"}`))
	f.Add([]byte(`{"catalogue":{}}`), []byte(`{"name":""}`))
	f.Fuzz(func(t *testing.T, config, payload []byte) {
		var set Set
		if input.Decode(config, &set) != nil || set.Validate() != nil {
			return
		}
		got, err := set.Parse(payload)
		if err != nil {
			return
		}
		for _, s := range got {
			if s.Name == "" && !set.RawSQL {
				t.Fatalf("%q runs, and no SQL is allowed", s.SQL)
			}
			if err := checkSQL(s.SQL); err != nil || len(s.Args) > MaxArgs || checkRows(s.ExpectRows) != nil {
				t.Fatalf("%+v passes: %v", s, err)
			}
		}
	})
}

// FuzzHasRawSQL checks the detection against the parser that the drivers use.
func FuzzHasRawSQL(f *testing.F) {
	for _, seed := range []string{
		`{"sql":"SELECT 1"}`, `{"SQL":"SELECT 1"}`, `{"\u0073ql":"SELECT 1"}`, "\ufeff" + `{"sql":"SELECT 1"}`, `{"sql":"","Sql":"SELECT 1"}`,
		`{"Statements":[{"name":"a"},{"sQl":"SELECT 1"}]}`, `{"statements":[{"name":"a"}],"STATEMENTS":[{"sql":"SELECT 1"}]}`,
		`{"name":"a"}`, `{"name":"a","sql":""}`, `{"statements":[{"name":"a"}]}`, `{"sql":1}`, `sql`,
	} {
		f.Add([]byte(seed))
	}
	set := Set{RawSQL: true, Catalogue: map[string]Entry{"a": {SQL: "SELECT 2"}}}
	f.Fuzz(func(t *testing.T, payload []byte) {
		got := HasRawSQL(payload)
		parsed, err := set.Parse(payload)
		if want := slices.ContainsFunc(parsed, func(s Statement) bool { return s.Name == "" }); err == nil && got != want {
			t.Errorf("HasRawSQL(%q) = %t, want %t", payload, got, want)
		}
	})
}

func TestStringMarksShortenedSQL(t *testing.T) {
	fits := strings.Repeat("é", maxShownSQL)
	for sql, shown := range map[string]string{fits: fits, fits + "x": fits + "..."} {
		if got, want := (Statement{SQL: sql}).String(), `statement "`+shown+`"`; got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
