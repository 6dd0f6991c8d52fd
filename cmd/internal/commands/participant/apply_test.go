package participant

import (
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/transport"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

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
