package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// These tests check that a mutant still applies after its function moves to another file, and that
// a mutant that does not match the source is reported with the closest match.

const kept = `package kept

type Pair struct{ a, b int }

func (p *Pair) Least() int {
	// The smaller one.
	if p.a < p.b {
		return p.a
	}
	return p.b
}

func Greatest(a, b int) int { return max(a, b) }
`

const keptTest = "package kept\n\nimport \"testing\"\n\nfunc TestLeast(*testing.T) {}\n"

func writeModule(t *testing.T, test string) string {
	root := filepath.Join(t.TempDir(), "decree [copy]") // The path is not a pattern.
	for name, text := range map[string]string{
		"go.mod": "module example.com/kept\n\ngo 1.27.0\n", "kept/other.go": "package kept\n\nconst lowest = 0\n",
		"kept/kept.go": kept, "kept/kept_test.go": test,
	} {
		path := filepath.Join(root, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	return root
}

func TestCheckFindsWhatFellBehind(t *testing.T) {
	root := writeModule(t, keptTest)
	tests := []struct{ name, in, from, to, test, want string }{
		{"it stands", "kept Pair.Least", "p.a < p.b", "p.a > lowest", "TestLeast", ""},
		{"it has other blanks", "kept Pair.Least", "{if p.a<p.b {\nreturn p.a }", "{", "TestLeast", ""},
		{"the text has changed", "kept Pair.Least", "p.a <= p.b", "true", "TestLeast", `there is no "p.a <= p.b" in kept Pair.Least; closest is "p.a < p.b" in Pair.Least`},
		{"the function has another name", "kept Pair.Smallest", "p.a < p.b", "true", "TestLeast", `has no function Pair.Smallest; closest to the mutant is "p.a < p.b" in Pair.Least`},
		{"the text stands there twice", "kept Pair.Least", "p.b", "p.a", "TestLeast", "2 times"},
		{"a name is gone", "kept Pair.Least", "p.a < p.b", "p.a > highest", "TestLeast", "undefined: highest"},
		{"it is no Go", "kept Greatest", "max(a, b)", "max(a", "TestLeast", "does not compile"},
		{"its test has another name", "kept Greatest", "max", "min", "TestGreatest", "kept has no test TestGreatest"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			ms := []mutant{{name: "it", rules: "R1", breaks: "It is another.", levels: "1", in: tt.in, from: tt.from, to: tt.to, test: tt.test}}
			tree, err := load(t.Context(), root, t.TempDir(), ms)
			if err != nil {
				t.Fatal(err)
			}
			err = tree.check(ms)
			switch {
			case tt.want == "" && err != nil:
				t.Errorf("check: %v", err)
			case tt.want != "" && (err == nil || !strings.Contains(err.Error(), tt.want)):
				t.Errorf("check: %v, want %q in it", err, tt.want)
			}
		})
	}
}

func TestATestThatAlwaysTimesOutCatchesNothing(t *testing.T) {
	root := writeModule(t, `package kept; import ("testing"; "time"); func TestLeast(*testing.T) { time.Sleep(time.Hour) }`)
	m := mutant{name: "it", levels: "1", in: "kept Greatest", from: "max", to: "min", test: "TestLeast"}
	tree, err := load(t.Context(), root, t.TempDir(), []mutant{m})
	if err != nil {
		t.Fatal(err)
	}
	_, _, overlay, err := tree.mutate(m)
	if err != nil {
		t.Fatal(err)
	}
	caught, _, output, err := tree.test(t.Context(), command{'1', "-timeout 1s ./kept"}, overlay)
	if caught || err == nil || !strings.Contains(err.Error(), "TestLeast also fails without the mutant") {
		t.Errorf("caught: %t, error: %v\n%s", caught, err, output)
	}
}

func TestSampleIsEvenlySpaced(t *testing.T) {
	var all []mutant
	for _, name := range strings.Split("abcdefghij", "") {
		all = append(all, mutant{name: name, levels: "123"})
	}
	got := ""
	for _, m := range choose(all, options{sample: 4, first: true}) {
		got += m.name + m.levels + " "
	}
	if want := "a1 c1 f1 h1 "; got != want {
		t.Errorf("sample = %q, want %q", got, want)
	}
}
