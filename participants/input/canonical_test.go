package input

import (
	"bytes"
	"testing"
)

// A branch's digest depends on the canonical form, so the two paths must agree on every byte.
func FuzzCanonicalPathsAgree(f *testing.F) {
	for _, seed := range []string{
		` { "b" : [ 1 , true , null , { } , [ ] ] , "a" : { "z" : "<&>" , "" : false } } `,
		`{"a!":1,"a":2,"a ":3,"A":4,"😀":5,"～":6,"é":"]},:"}`, "\"\u2028\"", "\"\u2029\"", "\"\x7f\uFFFD\"", `"\u0041"`,
		`0`, `-0`, `-0.0`, `1.50`, `100`, `1e2`, `0.000001`, `-0.0000001`, `0.30000000000000004`, `9007199254740993`,
		`100000000000000000000`, `999999999999999999999`, `1000000000000000000000`, `1152921504606846976`,
		`{"a":1,"a":2}`, `[1,]`, `1 2`, "\"\xff\"", "\uFEFF{}", ``,
	} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, text []byte) {
		got, ok := canonicalBySorting(text)
		if want, err := canonicalByDecoding(text); ok && (err != nil || !bytes.Equal(got, want)) {
			t.Errorf("%q: got %q, want %q, %v", text, got, want, err)
		}
	})
}
