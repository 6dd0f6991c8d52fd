package participant

import (
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/transport"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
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
		_, err := readYAML(cli.NewEnv(nil, strings.NewReader(valid+line), nil, nil), "-")
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "interface") {
			t.Errorf("%s: got %v, want %s", line, err, want)
		}
	}
	if _, err := readYAML(cli.NewEnv(nil, strings.NewReader(valid), nil, nil), "-"); err != nil {
		t.Errorf("placeholders that need no quotes: %v", err)
	}
}

func TestPlanNamesChangedSettingsWithoutValues(t *testing.T) {
	list := func(text string) []*decreev1.Participant {
		var all decreev1.ParticipantsListResponse
		if err := transport.ReadJSON([]byte(`{"participants": [`+text+`]}`), &all); err != nil {
			t.Fatal(err)
		}
		return all.GetParticipants()
	}
	registered := list(`{"name": "a", "driver": "sim"},
		{"name": "b", "driver": "service", "config": {"url": "u", "timeout": "1s", "headers": {"Accept": "*", "X-Key": "old secret"}}}`)
	wanted := list(`{"name": "a", "driver": "kv"},
		{"name": "b", "driver": "service", "config": {"url": "u", "keeps_keys": "1h", "headers": {"Accept": "*", "X-Key": "new secret"}}}`)
	var out strings.Builder
	if err := showSteps(cli.NewEnv(nil, nil, &out, nil), plan(wanted, registered, false)); err != nil {
		t.Fatal(err)
	}
	const want = "change  a (changes the driver from sim to kv)\nchange  b (changes headers.X-Key, adds keeps_keys, removes timeout)\n"
	if out.String() != want {
		t.Errorf("got:\n%swant:\n%s", out.String(), want)
	}
}
