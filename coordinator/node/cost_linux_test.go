//go:build !race

package node

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// The test runs itself under strace, which also sees the syncs of the libraries.
func TestSyncsOfATransaction(t *testing.T) {
	tier.From(t, tier.CI)
	const inChild, mark = "DECREE_TEST_COUNTED_LOAD", "counted-load"
	for _, b := range budgets {
		t.Run(b.name, func(t *testing.T) {
			if os.Getenv(inChild) != "" {
				synctest.Test(t, func(t *testing.T) {
					l := startCountedLoad(t, b, false)
					_ = syscall.Chdir(mark) // This fails, and shows in the trace.
					l.run(countedTransactions)
					_ = syscall.Chdir(mark)
				})
				return
			}
			if _, err := exec.LookPath("strace"); err != nil {
				t.Skip("strace is not installed")
			}
			path := filepath.Join(t.TempDir(), "trace")
			child := exec.CommandContext(t.Context(), "strace", "-f", "--seccomp-bpf", "-o", path, "-e", "trace=chdir,fsync,fdatasync", os.Args[0], "-test.run", t.Name())
			child.Env = append(os.Environ(), inChild+"=1")
			if out, err := child.CombinedOutput(); err != nil {
				t.Fatalf("%v\n%s", err, out)
			}
			trace, err := os.ReadFile(path)
			parts := strings.Split(string(trace), mark)
			if err != nil || len(parts) != 3 || !strings.Contains(parts[1], "sync(") {
				t.Fatalf("the trace has %d marks, want syncs between two: %v", len(parts)-1, err)
			}
			b.check(t, "syncs", float64(strings.Count(parts[1], "sync(")), b.syncs)
		})
	}
}
