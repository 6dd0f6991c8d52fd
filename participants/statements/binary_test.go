package statements

import (
	"encoding/base64"
	"fmt"
	"testing"
)

func TestOnlyRecentBinaryResultsAreRecognized(t *testing.T) {
	shared := &RecentBinary{}
	source, target := Set{RawSQL: true}, Set{RawSQL: true}
	source.RememberBinary(shared)
	target.RememberBinary(shared)
	parse := func(s Set, arg, typ string) Statement {
		parsed, err := s.Parse(fmt.Appendf(nil, `{"sql": "x", "returns": "r", "args": [%q], "types": [%q]}`, arg, typ))
		if err != nil {
			t.Fatal(err)
		}
		return parsed[0]
	}
	var results Results
	if err := results.Begin(parse(source, "", ""), []string{"binary", "empty", "text"}); err != nil {
		t.Fatal(err)
	}
	if err := results.Add([]any{[]byte{0, 0xff, 0x10}, []byte{}, "John"}); err != nil {
		t.Fatal(err)
	}
	for arg, want := range map[string]bool{"AP8Q": true, "John": false, "": false, "AP8": false} {
		if parse(target, arg, "").IsBinaryResult(0) != want || parse(target, arg, "text").IsBinaryResult(0) {
			t.Errorf("%q: want %t without a type, and false with one", arg, want)
		}
	}

	value := func(n int) []byte { return fmt.Append(nil, "value ", n) }
	for n := range 2 * recentGeneration {
		shared.add(value(n))
	}
	if parse(target, "AP8Q", "").IsBinaryResult(0) {
		t.Error("an old value is still remembered")
	}
	if !parse(target, base64.StdEncoding.EncodeToString(value(recentGeneration)), "").IsBinaryResult(0) {
		t.Error("a recent value was forgotten")
	}
}
