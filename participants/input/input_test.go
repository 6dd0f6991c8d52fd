package input

// These tests check that text is either decoded correctly or rejected with a position and a cause,
// that ambiguous JSON is rejected, and that durations parse as users expect.

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"math"
	"strings"
	"testing"
	"time"
	"unicode/utf16"
	"unicode/utf8"
)

// utf16Of encodes text as UTF-16 with a byte-order mark, as Windows does.
func utf16Of(text string, order binary.AppendByteOrder) []byte {
	saved := order.AppendUint16(nil, 0xFEFF)
	for _, unit := range utf16.Encode([]rune(text)) {
		saved = order.AppendUint16(saved, unit)
	}
	return saved
}

func TestText(t *testing.T) {
	const text = "März 😀\r\n"
	for name, saved := range map[string][]byte{
		"plain": []byte(text), "marked": []byte("\uFEFF" + text),
		"UTF-16, little endian": utf16Of(text, binary.LittleEndian), "UTF-16, big endian": utf16Of(text, binary.BigEndian),
	} {
		if got, err := Text(saved); err != nil || string(got) != text {
			t.Errorf("%s: %q, %v", name, got, err)
		}
	}
	for _, tt := range []struct {
		name, saved  string
		line, column int
	}{
		{"Latin-1", "a\nb: M\xE4rz", 2, 5},
		{"Windows-1252", "5 \x80", 1, 3},
		{"Latin-1 after UTF-8", "é\uFFFD M\xE4rz", 1, 5},
		{"Latin-1 after a UTF-8 mark", "\uFEFFM\xE4rz", 1, 2},
		{"UTF-32, little endian", "\xFF\xFE\x00\x00a\x00\x00\x00", 1, 1},
		{"UTF-32, big endian", "\x00\x00\xFE\xFF\x00\x00\x00a", 1, 1},
		{"UTF-16 without a mark, little endian", "a\x00b\x00", 1, 2},
		{"UTF-16 without a mark, big endian", "\x00a\x00b", 1, 1},
		{"UTF-16 appended to UTF-8, as by PowerShell's >>", "a\nb\x00\n\x00", 2, 2},
		{"half an emoji in UTF-16", "\xFF\xFEa\x00\x3D\xD8b\x00", 1, 2},
		{"half an emoji at the end of UTF-16", "\xFF\xFEa\x00\x3D\xD8", 1, 2},
		{"UTF-16 cut within a character", "\xFF\xFEa\x00b", 1, 2},
	} {
		_, err := Text([]byte(tt.saved))
		var m *Mistake
		if !errors.As(err, &m) || m.Line != tt.line || m.Column != tt.column || !strings.Contains(m.Text, "save the text as UTF-8") {
			t.Errorf("%s: %v", tt.name, err)
		}
	}
	if got, err := Text([]byte("a\uFFFD")); err != nil || string(got) != "a\uFFFD" {
		t.Errorf("a replacement character that was saved as UTF-8: %q, %v", got, err)
	}
}

// settings is a sample target for Decode.
type settings struct {
	Count int      `json:"count"`
	Wait  Duration `json:"wait"`
	Names []string `json:"names"`
}

func TestJSONErrorsIncludeThePosition(t *testing.T) {
	for _, tt := range []struct {
		name, text   string
		line, column int
		field, want  string
	}{
		{"extra comma", "{\"count\": 1,\n}", 1, 12, "", "trailing comma before }"},
		{"extra comma in an array", "{\"names\": [\"a\",\n \"b\" ,\n]}", 2, 6, "names", "trailing comma before ]"},
		{"a comment", "{\n  // mine\n}", 2, 3, "", "does not allow comments"},
		{"a comment at the top", "# mine\n{}", 1, 1, "", "does not allow comments"},
		{"single quotes", "{'count': 1}", 1, 2, "", "double quotes"},
		{"typographic quotes", "{“count”: 1}", 1, 2, "", "double quotes"},
		{"a key twice", "{\"count\": 1,\n \"count\": 5}", 2, 2, "count", "duplicate key"},
		{"a key twice in another case", `{"count": 1, "Count": 5}`, 1, 14, "Count", "duplicate key"},
		{"half an emoji", `{"names": ["", "done \ud83d"]}`, 1, 22, "names[1]", `\ud83d is an unpaired surrogate`},
		{"the other half", `{"names": ["\uDE00"]}`, 1, 13, "names[0]", "unpaired"},
		{"Latin-1", "{\"names\":\n [\"M\xE4rz\"]}", 2, 5, "", "not UTF-8"},
		{"cut short", `{"count": `, 1, 11, "", "ends too early, without }"},
		{"truncated inside a string", `{"names": ["a", "b`, 1, 19, "", "ends too early, without \"]}"},
		{"a word without quotes", `{"names": [bank-a]}`, 1, 12, "names[0]", "want double quotes around bank-a"},
		{"Python's true", `{"count": True}`, 1, 11, "count", "want true, in lower case"},
		{"Python's null", `{"count": None}`, 1, 11, "count", "want null"},
		{"no number", `{"count": NaN}`, 1, 11, "count", "cannot represent this number"},
		{"no comma", `{"count": 1 "names": []}`, 1, 13, "", "want ',' or '}' here"},
		{"nothing", " ", 0, 0, "", "empty"},
		{"two values", `{} {}`, 1, 4, "", "unexpected data after"},
		{"an unknown field", `{"names": [], "cuont": 1}`, 1, 15, "", `unknown field "cuont"`},
		{"a string for a number", `{"count": "x"}`, 1, 11, "count", "want a whole number"},
		{"half a number", `{"count": 1.5}`, 1, 11, "count", "want a whole number"},
		{"a duration without a unit", `{"wait": 7}`, 1, 10, "wait", `such as "7s"`},
		{"a duration in words", `{"wait": "soon"}`, 1, 10, "wait", "want a duration"},
		{"nested too deeply", strings.Repeat("[", MaxDepth+1) + strings.Repeat("]", MaxDepth+1), 0, 0, "", ""},
	} {
		var into settings
		err := Decode([]byte(tt.text), &into)
		var m *Mistake
		if !errors.As(err, &m) || !strings.Contains(m.Text, tt.want) {
			t.Errorf("%s: %v", tt.name, err)
			continue
		}
		if tt.want != "" && (m.Line != tt.line || m.Column != tt.column || m.Field != tt.field) {
			t.Errorf("%s: %+v, want line %d, column %d, field %q", tt.name, *m, tt.line, tt.column, tt.field)
		}
		if len(err.Error()) > 1024 {
			t.Errorf("%s: %d bytes of error", tt.name, len(err.Error()))
		}
	}
	var got settings
	if err := Decode([]byte(`{"COUNT": 3, "wait": "2 min", "names": null}`), &got); err != nil || got.Count != 3 || got.Wait != Duration(2*time.Minute) {
		t.Errorf("%+v, %v", got, err)
	}
}

// Go strings can hold invalid UTF-8, which would not survive a round trip through a database.
func TestMarshal(t *testing.T) {
	type named struct{ Name any }
	for _, v := range []any{"M\xE4rz", []string{"a", "\xFF"}, map[string]int{"\xFF": 1}, named{"\xC3"}} {
		if text, err := Marshal(v); err == nil || !strings.Contains(err.Error(), "UTF-8") {
			t.Errorf("%q becomes %s, %v", v, text, err)
		}
	}
	for _, v := range []any{"März \uFFFD", named{json.RawMessage(`"\ufffd"`)}, 1 << 60, map[string]any{"b": 1.5, "a": []byte("x")}} {
		want, _ := json.Marshal(v)
		if text, err := Marshal(v); err != nil || !bytes.Equal(text, want) {
			t.Errorf("%v: %s, %v; want %s", v, text, err, want)
		}
	}
}

// Digests are computed from these bytes, so they must never change.
func TestCanonical(t *testing.T) {
	for text, want := range map[string]string{
		`{"b": 1, "a": {"d": [], "c": null}}`:   `{"a":{"c":null,"d":[]},"b":1}`,
		"\uFEFF[1.0, 1.50e3, 0.1, -0, 1e21]":    `[1,1500,0.1,-0,1e+21]`,
		`[9007199254740993, 1e400, 1.10]`:       `[9007199254740993,1e400,1.1]`,
		`"<&>\u00e9\u2028\/\ud83d\ude00\u007f"`: "\"<&>é\\u2028/😀\x7f\"",
		`true`:                                  `true`,
	} {
		if got, err := Canonical([]byte(text)); err != nil || string(got) != want {
			t.Errorf("%s becomes %s, want %s (%v)", text, got, want, err)
		}
	}
	deep := strings.Repeat("[", MaxDepth) + strings.Repeat("]", MaxDepth)
	if got, err := Canonical([]byte(deep)); err != nil || string(got) != deep {
		t.Errorf("as deep as may be: %d bytes, %v", len(got), err)
	}
}

// Users rely on nested values being passed on unchanged.
func TestEachFieldPassesNestedValuesUnchanged(t *testing.T) {
	const inner = `{"a":1, "a":"\ud83d"}`
	var names []string
	err := EachField([]byte(`{"x":`+inner+`,"y":"\u00e9"}`), func(name string, value []byte) error {
		names = append(names, name)
		if name == "x" && string(value) != inner {
			t.Errorf("%s", value)
		}
		if text, err := String(value); name == "y" && (text != "é" || err != nil) {
			t.Errorf("%q, %v", text, err)
		}
		return nil
	})
	if err != nil || strings.Join(names, " ") != "x y" {
		t.Errorf("%q, %v", names, err)
	}
	for _, text := range []string{`{"a":1,"a":2}`, `{"\ud83d":1}`, `[]`, `{"a":1} 2`, `{"a":`, ``} {
		if err := EachField([]byte(text), func(string, []byte) error { return nil }); err == nil {
			t.Errorf("%s passes", text)
		}
	}
	if text, err := String([]byte(`"\ud83d"`)); err == nil {
		t.Errorf("half an emoji is %q", text)
	}
}

func TestParseDuration(t *testing.T) {
	const day = 24 * time.Hour
	for s, want := range map[string]time.Duration{
		"0": 0, "5s": 5 * time.Second, "1h30m": 90 * time.Minute, "-1.5h": -90 * time.Minute, "5000ms": 5 * time.Second,
		"5 s": 5 * time.Second, "7d": 7 * day, "1.5 days": 36 * time.Hour, "2w": 14 * day, "1 week 2 days": 9 * day, "1 h 30 min": 90 * time.Minute,
		" 10 Seconds ": 10 * time.Second, "24H": day, "3 µs": 3 * time.Microsecond, "-7d": -7 * day,
	} {
		if got, err := ParseDuration(s); err != nil || got != want {
			t.Errorf("%q: %s, %v; want %s", s, got, err, want)
		}
	}
	for _, s := range []string{"", " ", "5", "s", "5M", "5 fortnights", "1d-1h", "200000w", "99999999999999999999d", "5s,", "1,5s", "∞"} {
		if got, err := ParseDuration(s); err == nil {
			t.Errorf("%q is %s", s, got)
		}
	}
}

// FuzzJSON checks that accepted JSON is unambiguous, that Canonical is idempotent, and that no
// input causes a panic.
func FuzzJSON(f *testing.F) {
	for _, s := range []string{`{"a":[1,"\ud83d\ude00"]}`, "\uFEFF{}", "\xFF\xFE{\x00}\x00", `{"a":1,"a":2}`, `"\ud83d"`, "[1,]", "//", "M\xE4rz"} {
		f.Add([]byte(s))
	}
	f.Fuzz(func(t *testing.T, saved []byte) {
		text, err := JSON(saved)
		if err != nil {
			var m *Mistake
			if !errors.As(err, &m) || m.Error() == "" {
				t.Fatalf("refused without a word: %v", err)
			}
			return
		}
		if !utf8.Valid(text) || !json.Valid(text) {
			t.Fatalf("%q is not valid JSON", text)
		}
		canonical, err := Canonical(saved)
		if err != nil {
			t.Fatalf("%q passes, and has no canonical form: %v", text, err)
		}
		if again, err := Canonical(canonical); err != nil || !bytes.Equal(again, canonical) {
			t.Fatalf("%s becomes %s, %v", canonical, again, err)
		}
	})
}

// FuzzParseDuration checks that no duration overflows or changes its sign, and that ParseDuration
// agrees with time.ParseDuration on everything that the latter accepts.
func FuzzParseDuration(f *testing.F) {
	for _, s := range []string{"7d", "1 h 30 min", "-2w", "9999999999999h", "5M", "106751d 23h", "106752d"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		got, err := ParseDuration(s)
		if want, plain := time.ParseDuration(s); plain == nil && (err != nil || got != want) {
			t.Fatalf("%q is %s, %v; want %s", s, got, err, want)
		}
		if err == nil && got != 0 && (got < 0) != strings.HasPrefix(strings.TrimSpace(s), "-") || got == math.MinInt64 && err != nil {
			t.Fatalf("%q is %s", s, got)
		}
	})
}
