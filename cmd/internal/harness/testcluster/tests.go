// Package testcluster has what tests and decree-lab need in addition to package localcluster. It builds
// the binaries, prints and records progress, and makes clients that do not retry.
package testcluster

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
)

// TB is a subset of testing.TB. decree-lab uses this package too, and must not import testing.
type TB interface {
	Helper()
	Fatal(args ...any)
	Context() context.Context
}

// Build compiles cmd/decree into a directory, with flags such as -race, and returns the
// binary's path. Without -race it is built as a release is.
func Build(dir string, flags ...string) (string, error) { return buildProgram("decree", dir, flags) }

// BuildLab compiles cmd/decree-lab into a directory, and returns the binary's path.
func BuildLab(dir string) (string, error) { return buildProgram("decree-lab", dir, nil) }

func buildProgram(name, dir string, flags []string) (string, error) {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return "", err
	}
	path := filepath.Join(dir, name)
	build := exec.Command("go", slices.Concat([]string{"build", "-trimpath", "-ldflags=-s", "-o", path}, flags, []string{"github.com/decree-tx/decree/cmd/" + name})...) // flags are the tests'
	if !slices.Contains(flags, "-race") {
		build.Env = append(os.Environ(), "CGO_ENABLED=0")
		// go build skips the link if its output is up to date, so start from the result of "make build",
		// if there is one.
		const seed = `cp "$(go list -m -f '{{.Dir}}' github.com/decree-tx/decree)/bin/$1" "$0"`
		_ = exec.Command("sh", "-c", seed, path, name).Run()
	}
	if out, err := build.CombinedOutput(); err != nil {
		return "", fmt.Errorf("go build %v: %w\n%s", flags, err, out)
	}
	return path, nil
}

// Main builds a release binary, runs the package's tests and returns their exit code. It skips all
// of them under -short.
func Main(binary *string, run func() int) int {
	if flag.Parse(); flag.Lookup("test.short").Value.String() == "true" {
		fmt.Println("nothing here is short")
		return 0
	}
	dir, err := os.MkdirTemp("", "decree-test-")
	if err == nil {
		defer os.RemoveAll(dir)
		*binary, err = Build(dir)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return run()
}

// Transcript records a command's output. It is safe for concurrent use.
type Transcript struct {
	OnWrite func(text string) // called with each write, unless it is nil

	mu   sync.Mutex
	text strings.Builder // guarded by mu
}

func (t *Transcript) Write(p []byte) (int, error) {
	t.mu.Lock()
	t.text.Write(p)
	t.mu.Unlock()
	if t.OnWrite != nil {
		t.OnWrite(string(p))
	}
	return len(p), nil
}

func (t *Transcript) String() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.text.String()
}

// MustBeOver fails the test if the command line of any running process contains dir.
func MustBeOver(t TB, dir string) {
	t.Helper()
	processes, err := exec.Command("ps", "-e", "-o", "args=").Output()
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(processes)) {
		if strings.Contains(line, dir) {
			t.Fatal("still runs: " + line)
		}
	}
}
