package registrations

import (
	"strings"
	"testing"
)

func TestYAMLErrorNamesTheUnquotedPlaceholder(t *testing.T) {
	const valid = "a: \"{{quoted}}\" # {{comment}}\nb: /plain/{{txid}}\n"
	const unquoted = `line 3: YAML reads the braces of {{payload.id}} as a mapping; put the whole value in quotes, as in "{{payload.id}}"`
	for line, want := range map[string]string{
		"c: {{payload.id}}":                    unquoted,
		"c: {{payload.id}}/capture":            unquoted,
		"c: {id: {{payload.id}}, n: {{txid}}}": unquoted,
		"c: {post: /orders/{{payload.id}}}":    unquoted,
		"c: [{{payload.id}}]":                  unquoted,
		"c: {[1]: 2}":                          "line 3: a key must be text",
		"c: [unclosed":                         "did not find expected ',' or ']'",
		"c: 007":                               "line 3: YAML would change the value 007",
	} {
		_, err := Decode([]byte(valid + line))
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "interface") {
			t.Errorf("%s: got %v, want %s", line, err, want)
		}
	}
	if _, err := Decode([]byte(valid)); err != nil {
		t.Errorf("placeholders that need no quotes: %v", err)
	}
}
