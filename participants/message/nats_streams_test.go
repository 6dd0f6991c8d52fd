package message

import "testing"

func TestSubjectsMatchNATSWildcards(t *testing.T) {
	for pattern, want := range map[string]bool{
		"a.b.c": true, "a.*.c": true, "*.*.*": true, ">": true, "a.>": true, "a.b.>": true,
		"": false, "a.b": false, "a.*": false, "a.b.c.>": false, "a.b.c.*": false, "b.>": false, "a.b.cd": false,
	} {
		if matchesAny([]string{pattern}, "a.b.c") != want {
			t.Errorf("%q matches a.b.c: %t", pattern, !want)
		}
	}
}
