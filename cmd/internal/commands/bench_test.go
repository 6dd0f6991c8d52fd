package commands

import (
	"bytes"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/cli"
)

func TestBenchRejectsInvalidFlags(t *testing.T) {
	var out, problems bytes.Buffer
	code := Run(t.Context(), []string{
		"bench", "--ramp", "64,fast", "--abort", "some", "--branches", "65", "--participants", "oracle", "--participant", "x",
	}, nil, &out, &problems)
	if code != cli.ExitUsage {
		t.Errorf("exit code %d", code)
	}
	for _, want := range []string{
		`--ramp "fast": expected a client count such as 64, or a rate`, `--abort "some": expected a share`, "--branches 65: must be between 1 and 64",
		`--participants "oracle": expected trivial, kv, postgres`, `--participant "x": expected name=payload`, "--endpoints and --participant must be set together",
	} {
		if !strings.Contains(problems.String(), want) {
			t.Errorf("%q is not in:\n%s", want, problems.String())
		}
	}
	problems.Reset()
	if code := Run(t.Context(), []string{"bench", "--ramp", "0/s", "--rate", "5"}, nil, &out, &problems); code != cli.ExitUsage ||
		!strings.Contains(problems.String(), "--ramp cannot be combined") {
		t.Errorf("exit code %d:\n%s", code, problems.String())
	}
}
