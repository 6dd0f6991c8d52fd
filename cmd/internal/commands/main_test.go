package commands

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/harness/clitest"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/transport/client"
)

func TestMain(m *testing.M) { os.Exit(clitest.Suite{M: m}.Run()) }

// waitTimeout bounds a wait for an event. It only detects a hang.
const waitTimeout = poll.Timeout

// ran is the result of a command.
type ran struct {
	exit           int
	stdout, stderr string
}

// statusSays waits until "decree status" has the exit code, and the words on its first line.
func statusSays(t *testing.T, endpoints string, exit int, words ...string) {
	t.Helper()
	clitest.WaitForStatus(t, func() (int, string, string) {
		got := run(t, nil, "", "status", "--endpoints", endpoints)
		return got.exit, got.stdout, got.stderr
	}, exit, words...)
}

func mustWrite(t *testing.T, name, content string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(name, []byte(content), 0o644); err != nil {
		t.Fatal(err)
	}
}

func mustTxID(t testing.TB) string {
	t.Helper()
	id, err := client.NewTxID()
	if err != nil {
		t.Fatal(err)
	}
	return id
}
