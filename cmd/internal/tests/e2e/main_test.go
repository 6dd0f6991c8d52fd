package e2e

import (
	"bytes"
	"os"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/commands"
	"github.com/decree-tx/decree/cmd/internal/harness/clitest"
)

func TestMain(m *testing.M) { os.Exit(clitest.Suite{M: m, Dir: &builds.dir}.Run()) }

const endpointsEnv = "DECREE_ENDPOINTS"

// The documented exit codes.
const (
	exitOK          = 0
	exitFailed      = 1
	exitUsage       = 2
	exitUnavailable = 6
	exitDamaged     = 7
)

// run runs a command line in this process. Because the tests link the commands, go test also
// discards its cached results whenever the product changes.
func run(t testing.TB, args ...string) ran {
	t.Helper()
	var stdout, stderr bytes.Buffer
	exit := commands.Run(t.Context(), args, strings.NewReader(""), &stdout, &stderr)
	return ran{exit, stdout.String(), stderr.String()}
}

// ran is the result of a command.
type ran struct {
	exit           int
	stdout, stderr string
}

// awaitStatus waits until "decree status" has the exit code, and the words on its first line.
func awaitStatus(t *testing.T, endpoints string, exit int, words ...string) {
	t.Helper()
	clitest.WaitForStatus(t, func() (int, string, string) {
		got := run(t, "status", "--endpoints", endpoints)
		return got.exit, got.stdout, got.stderr
	}, exit, words...)
}
