package statements

import (
	"encoding/json"
	"os"
	"slices"
	"strings"
	"testing"
)

func TestLexerSplitsTheSharedVectors(t *testing.T) {
	var vectors map[string]struct{ Tokens map[string][]string }
	content, err := os.ReadFile("../../transport/sdk/testdata/sql.json")
	if err == nil {
		err = json.Unmarshal(content, &vectors)
	}
	if err != nil {
		t.Fatal(err)
	}
	kinds := map[TokenKind]string{
		Word: "word", Number: "number", String: "string", QuotedName: "name", Placeholder: "placeholder",
		Symbol: "symbol", Comment: "comment", Unterminated: "unterminated",
	}
	for name, dialect := range map[string]Dialect{"postgres": PostgreSQL, "mysql": MySQL} {
		for sql, want := range vectors[name].Tokens {
			var got []string
			l := dialect.Lex(sql)
			for token := l.NextOrComment(); token.Kind != End; token = l.NextOrComment() {
				got = append(got, kinds[token.Kind]+" "+token.Text)
			}
			if !slices.Equal(got, want) {
				t.Errorf("%s: %q has the tokens %q, want %q", name, sql, got, want)
			}
		}
	}
}

// FuzzLexer checks that the lexers always advance, and drop nothing but white space.
func FuzzLexer(f *testing.F) {
	f.Add("SELECT E'a'\n'\\'', $a$ $a$, `b`, 1.e+ /* /* */ -- c")
	f.Fuzz(func(t *testing.T, sql string) {
		for _, dialect := range []Dialect{PostgreSQL, MySQL} {
			for l := dialect.Lex(sql); l.Rest() != ""; {
				before := strings.TrimLeft(l.Rest(), " \t\n\v\f\r")
				if token := l.NextOrComment(); token.Text+l.Rest() != before || (token.Text == "") != (before == "") {
					t.Fatalf("%q starts with %+v", before, token)
				}
			}
		}
	})
}
