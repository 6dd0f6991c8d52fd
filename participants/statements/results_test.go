package statements

import (
	"encoding/json"
	"encoding/json/jsontext"
	"strings"
	"testing"

	"github.com/decree-tx/decree/fsm/txn"
)

// These tests check which statements may return rows, and that a result is valid JSON that keeps
// every digit and stays within its limit.

func TestParseReturns(t *testing.T) {
	set := Set{RawSQL: true, Catalogue: map[string]Entry{
		"order": {SQL: "INSERT ... RETURNING id", Returns: "order"},
		"touch": {SQL: "UPDATE t SET n = n + 1"},
	}}
	if err := set.Validate(); err != nil {
		t.Fatal(err)
	}
	for payload, want := range map[string]string{
		`{"name":"order"}`: "order",
		`{"name":"touch"}`: "",
		`{"statements":[{"name":"order"},{"name":"order","returns":"another"}]}`:               "order another",
		`{"statements":[{"sql":"x","returns":"a"},{"sql":"x"},{"sql":"x","RETURNS":"order"}]}`: "a  order",
	} {
		parsed, err := set.Parse([]byte(payload))
		if err != nil {
			t.Errorf("%s: %v", payload, err)
			continue
		}
		var names []string
		for _, s := range parsed {
			names = append(names, s.Returns)
		}
		if got := strings.Join(names, " "); got != want || set.MayReturn([]byte(payload)) != (want != "") {
			t.Errorf("%s returns %q, want %q", payload, got, want)
		}
	}
	for payload, want := range map[string]string{
		`{"statements":[{"name":"order"},{"name":"order"}]}`:                     `statement 2: result name "order" is already in use`,
		`{"statements":[{"name":"order"},{"sql":"SELECT 1","returns":"order"}]}`: `statement 2: result name "order" is already in use`,
		`{"name":"touch","returns":"rows"}`:                                      "only in the catalogue",
		`{"name":"order","returns":"a b"}`:                                       "invalid name",
		`{"sql":"x","returns":"\""}`:                                             "invalid name",
		`{"sql":"x","returns":true}`:                                             `"returns"`,
		`{"statements":[{"name":"touch"}],"returns":"rows"}`:                     "not both",
	} {
		if _, err := set.Parse([]byte(payload)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want a refusal with %q", payload, err, want)
		}
	}
	if !set.MayReturn([]byte(`{"name":"gone"}`)) {
		t.Error("a payload that was accepted once, and is not any more, had no result for certain")
	}
	set.Catalogue["bad"] = Entry{SQL: "x", Returns: "a b"}
	if err := set.Validate(); err == nil || !strings.Contains(err.Error(), `catalogue "bad": "returns": invalid name "a b"`) {
		t.Errorf("a bad name: %v", err)
	}
}

func TestResults(t *testing.T) {
	var r Results
	if r.String() != "" {
		t.Errorf("nothing returned is %q", r.String())
	}
	begin := func(name string, columns ...string) {
		t.Helper()
		if err := r.Begin(Statement{Name: name, Returns: name}, columns); err != nil {
			t.Fatal(err)
		}
	}
	add := func(row ...any) {
		t.Helper()
		if err := r.Add(row); err != nil {
			t.Fatal(err)
		}
	}
	begin("order", "id", "total", `a"b`)
	add(json.Number("9007199254740993"), "12.50", nil)
	add(true, []byte{0, 255}, json.RawMessage(`{"x": 1.10}`))
	begin("none", "id")
	begin("last", "é", "twice")
	add("<\n", json.RawMessage(`{"a":1,"a":2}`))
	const want = `{"order":[{"id":9007199254740993,"total":"12.50","a\"b":null},{"id":true,"total":"AP8=","a\"b":{"x": 1.10}}],"none":[],"last":[{"é":"<\n","twice":"{\"a\":1,\"a\":2}"}]}`
	if got := r.String(); got != want || !json.Valid([]byte(got)) {
		t.Errorf("%s, want\n%s", got, want)
	}
	for why, err := range map[string]error{
		`statement "x": the statement produces no result set to return as "x"`: r.Begin(Statement{Name: "x", Returns: "x"}, nil),
		`statement "x": duplicate column name "a"`:                             r.Begin(Statement{Name: "x", Returns: "x"}, []string{"a", "b", "a"}),
		`statement "last": a text value is not valid UTF-8`:                    func() error { begin("last", "a"); return r.Add([]any{"\xff"}) }(),
		`statement "last": a column has unsupported type float64`:              func() error { begin("last", "a"); return r.Add([]any{1.5}) }(),
	} {
		if err == nil || !strings.HasPrefix(err.Error(), why) {
			t.Errorf("%v, want %s", err, why)
		}
	}
}

// For every kind of value, the result stays within its limit, and the buffer never exceeds it by
// much.
func TestResultsAreBounded(t *testing.T) {
	long := strings.Repeat("x", 1<<20)
	for _, value := range []any{json.Number("1"), "x", strings.Repeat(`"`, 3000), long, []byte(long), json.RawMessage(long), nil, true} {
		var r Results
		err := r.Begin(Statement{Name: "all", Returns: "all"}, []string{"a"})
		for n := 0; err == nil; n++ {
			if got := r.String(); len(got) > txn.MaxResult || !json.Valid([]byte(got)) && n > 0 {
				t.Fatalf("%d bytes: %.100s", len(got), got)
			}
			err = r.Add([]any{value})
		}
		if !strings.Contains(err.Error(), "limit of 4096 bytes per branch: return fewer rows") || cap(r.text) > 4*txn.MaxResult {
			t.Errorf("%T: %v, with %d bytes in memory", value, err, cap(r.text))
		}
	}
	// A result of exactly the limit is accepted.
	var r Results
	if err := r.Begin(Statement{Returns: "r"}, []string{"a"}); err != nil {
		t.Fatal(err)
	}
	room := txn.MaxResult - len(`{"r":[{"a":""}]}`)
	if err := r.Add([]any{long[:room]}); err != nil || len(r.String()) != txn.MaxResult {
		t.Errorf("a result of %d bytes: %v", len(r.String()), err)
	}
}

// FuzzResults checks that every value gives either valid JSON or an error.
func FuzzResults(f *testing.F) {
	f.Add("a", "b", "<&>\u2028", []byte(`{"a":1,"a":2}`))
	f.Add("a", "A", "\xff", []byte(`"\ud800"`))
	f.Fuzz(func(t *testing.T, one, two, text string, raw []byte) {
		var r Results
		if r.Begin(Statement{Returns: "r"}, []string{one, two}) != nil || r.Add([]any{text, json.RawMessage(raw)}) != nil {
			return
		}
		result := r.String()
		if !jsontext.Value(result).IsValid() || len(result) > txn.MaxResult {
			t.Fatalf("%d bytes, JSON %t: %s", len(result), json.Valid([]byte(result)), result)
		}
		var read map[string][]map[string]any
		if err := json.Unmarshal([]byte(result), &read); err != nil || read["r"][0][one] != text {
			t.Fatalf("%s reads as %v, %v; want %q in it", result, read, err, text)
		}
	})
}

func TestInteger(t *testing.T) {
	for text, rounded := range map[string]bool{
		"0": false, "-17": false, "9007199254740991": false, "-9007199254740991": false,
		"9007199254740992": true, "-9007199254740992": true, "18446744073709551615": true,
	} {
		want := any(json.Number(text))
		if rounded {
			want = text
		}
		if got := Integer(text); got != want {
			t.Errorf("%s is a %T", text, got)
		}
	}
}

func TestTimestamp(t *testing.T) {
	for text, want := range map[string]string{
		"2026-12-24 18:00:00":           "2026-12-24T18:00:00",
		"2026-12-24 18:00:00.123456+00": "2026-12-24T18:00:00.123456+00:00",
		"2026-12-24 18:00:00-05:30":     "2026-12-24T18:00:00-05:30",
		"1890-01-01 00:00:00+00:19:32":  "1890-01-01T00:00:00+00:19:32",
		"0044-03-15 12:00:00+00 BC":     "0044-03-15T12:00:00+00:00 BC",
		"infinity":                      "infinity",
	} {
		if got := Timestamp(text); got != want {
			t.Errorf("%s: %s, want %s", text, got, want)
		}
	}
}

func TestResultsWithOwnLimit(t *testing.T) {
	r := Results{Limit: 4 * txn.MaxResult}
	if err := r.Begin(Statement{Name: "all", Returns: "all"}, []string{"text"}); err != nil {
		t.Fatal(err)
	}
	row := []any{strings.Repeat("x", 2*txn.MaxResult)}
	if err := r.Add(row); err != nil {
		t.Fatalf("a row within the limit: %v", err)
	}
	if err := r.Add(row); err == nil || !strings.Contains(err.Error(), "16384 bytes for a consistent read") {
		t.Errorf("a row beyond the limit: %v", err)
	}
}
