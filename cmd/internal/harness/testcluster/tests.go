// Package testcluster has what tests and decree-lab need in addition to package localcluster. It builds
// the binaries, prints and records progress, and makes clients that do not retry.
package testcluster

import (
	"context"
	"os/exec"
	"strings"
	"sync"
)

// TB is a subset of testing.TB. decree-lab uses this package too, and must not import testing.
type TB interface {
	Helper()
	Fatal(args ...any)
	Context() context.Context
}

func must(t TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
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
