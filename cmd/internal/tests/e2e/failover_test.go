package e2e

// These tests run a part of the fault matrix of "decree-lab chaos". At each protocol step the leader is
// killed, or paused until another node takes over. Package chaos has the checks (R1, R2, R5, R8, R10,
// R13), and scripts/chaos.sh runs the rest of the matrix.

import (
	"bufio"
	"bytes"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/harness/chaos"
	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/testseed"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestLeaderFailsAtEachStep(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	for _, cells := range []string{"*/kill/leader", "*/stop/leader"} {
		t.Run(cells, func(t *testing.T) {
			if cells == "*/stop/leader" {
				tier.From(t, tier.Verify)
			}
			var told bytes.Buffer
			cfg := chaos.Config{Binary: build(t, "failpoints"), Only: cells, Require: true, Seed: testseed.Get(), Out: &told}
			result, err := chaos.Run(t.Context(), cfg)
			if err != nil {
				t.Fatalf("%v\n%s", err, told.String())
			}
			t.Logf("seed %d: %d cells, %d failovers, %d transactions", result.Seed, result.Cells, result.Failovers, result.Transactions)
			if result.Cells == 0 || result.Failovers < result.Cells {
				t.Errorf("%d cells and %d failovers: in each a leader falls", result.Cells, result.Failovers)
			}
		})
	}
}

// An interrupted or killed "decree-lab chaos" must leave no directory or mount behind.
func TestChaosLeavesNothing(t *testing.T) {
	tier.From(t, tier.Verify)
	binary := build(t, "failpoints")
	lab := testcluster.Binary(t, testcluster.Lab, testcluster.Release)
	for _, s := range []syscall.Signal{syscall.SIGINT, syscall.SIGKILL} {
		t.Run(s.String(), func(t *testing.T) {
			dir := t.TempDir()
			cmd := exec.Command(lab, "chaos", "--binary", binary, "--only", "*/kill/*")
			cmd.Env = append(os.Environ(), "TMPDIR="+dir)
			out, err := cmd.StdoutPipe()
			if err != nil {
				t.Fatal(err)
			}
			if err := cmd.Start(); err != nil {
				t.Fatal(err)
			}
			lines := bufio.NewScanner(out)
			for lines.Scan() && !strings.Contains(lines.Text(), " ok ") {
				t.Log(lines.Text())
			}
			if !strings.Contains(lines.Text(), " ok ") {
				t.Error("its output ended before a cell had passed, so the signal interrupts nothing")
			}
			if err := cmd.Process.Signal(s); err != nil {
				t.Fatal(err)
			}
			for lines.Scan() {
				t.Log(lines.Text())
			}
			if err := cmd.Wait(); err == nil {
				t.Error("it ended as if it had played all cells")
			}
			poll.Until(t, "its directories to go", func() bool {
				left, err := os.ReadDir(dir)
				return err == nil && len(left) == 0
			})
			if mounts, err := os.ReadFile("/proc/mounts"); err == nil && bytes.Contains(mounts, []byte(dir)) {
				t.Error("something is still mounted")
			}
		})
	}
}
