// Package clitest holds the fixtures that the tests of the command line share.
package clitest

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// Suite runs a package's tests with an empty configuration directory, so that the saved contexts
// of the person who runs them have no effect.
type Suite struct {
	M *testing.M
	// Dir, if not nil, is set to a temporary directory that exists until the tests end.
	Dir *string
}

// Run runs the tests and returns their exit code.
func (s Suite) Run() int {
	dir, err := os.MkdirTemp("", "decree-test-")
	if err == nil {
		defer os.RemoveAll(dir) // The directory is temporary.
		err = os.Setenv("XDG_CONFIG_HOME", filepath.Join(dir, "config"))
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	if s.Dir != nil {
		*s.Dir = dir
	}
	return s.M.Run()
}

var progressLine = regexp.MustCompile(`(?m)^decree: .* \(\S+ so far\)\n`)

// StripProgress removes the progress lines that any command prints on a slow machine.
func StripProgress(stderr string) string { return progressLine.ReplaceAllString(stderr, "") }

// WaitForStatus runs "decree status" through the given function until it exits with the given
// code, reports nothing on stderr, and has the words on its first line in order. It polls because
// nodes notice a failure or a recovery asynchronously.
func WaitForStatus(t testing.TB, status func() (exit int, stdout, stderr string), want int, words ...string) {
	t.Helper()
	poll.NoError(t, "the expected status", func() error {
		exit, stdout, stderr := status()
		rest, _, _ := strings.Cut(stdout, "\n")
		for _, word := range words {
			var found bool
			if _, rest, found = strings.Cut(rest, word); !found {
				return fmt.Errorf("%q is missing or out of order; exit %d:\n%s%s", word, exit, stdout, stderr)
			}
		}
		if exit != want || StripProgress(stderr) != "" {
			return fmt.Errorf("exit %d, want %d:\n%s%s", exit, want, stdout, stderr)
		}
		return nil
	})
}
