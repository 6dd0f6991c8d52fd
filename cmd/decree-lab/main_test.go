package main

import (
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/cmd/internal/harness/banktest"
	"github.com/decree-tx/decree/participants/participanttest/databases"
)

// result is how a command line ended.
type result struct {
	exit   int
	stderr string
}

func runLab(t *testing.T, args ...string) result {
	var stderr strings.Builder
	exit := run(t.Context(), args, nil, io.Discard, &stderr)
	return result{exit, stderr.String()}
}

func TestMissingBinaryNamesTheRemedy(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	for command, want := range map[string]string{"demo": "make build", "bank": "make build", "chaos": "scripts/chaos.sh"} {
		if got := runLab(t, command); got.exit != cli.ExitUsage || !strings.Contains(got.stderr, want) {
			t.Errorf("%s: exit %d: %s", command, got.exit, got.stderr)
		}
	}
}

// fail runs a command that returns err, with the hints of decree-lab.
func fail(t *testing.T, err error) (exit int, stderr string) {
	t.Helper()
	var out strings.Builder
	env := cli.NewEnv([]string{}, nil, io.Discard, &out)
	newRoot(env)
	exit = env.Execute(t.Context(), &cobra.Command{
		Use: "decree", SilenceErrors: true, SilenceUsage: true,
		RunE: func(*cobra.Command, []string) error { return err },
	})
	return exit, out.String()
}

func TestAuditFindingFailsWithoutBeingRepeated(t *testing.T) {
	exit, stderr := fail(t, cli.AlreadyShown(fmt.Errorf("%w: 3 findings", banktest.ErrWrong)))
	if exit != cli.ExitFailed || stderr != "" {
		t.Errorf("exit %d, want %d; stderr %q", exit, cli.ExitFailed, stderr)
	}
}

func TestMissingDatabaseNamesTheInstaller(t *testing.T) {
	if _, stderr := fail(t, fmt.Errorf("start: %w", databases.ErrMissing)); !strings.Contains(stderr, "test-databases.sh") {
		t.Errorf("stderr %q", stderr)
	}
}
