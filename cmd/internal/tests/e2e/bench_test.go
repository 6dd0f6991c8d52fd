package e2e

// These tests check that "decree bench" runs and reports what it was asked for. The costs that it
// measures are in the benchmarks of cost_test.go.

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	benchmark "github.com/decree-tx/decree/cmd/internal/bench"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// runBench runs the command in a process of its own and reads its report.
func runBench(t testing.TB, args ...string) benchmark.Report {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), build(t, ""), append([]string{"bench", "-o", "json"}, args...)...)
	cmd.Env = append(cmd.Environ(), "TMPDIR="+t.TempDir())
	var out, progress bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &progress
	if err := cmd.Run(); err != nil {
		t.Fatalf("%v\n%s", err, progress.String())
	}
	var r benchmark.Report
	decoder := json.NewDecoder(&out)
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&r); err != nil {
		t.Fatalf("%v in %s", err, out.String())
	}
	return r
}

// extendUntil calls measure with a window that doubles until measure reports enough samples. A busy
// machine may complete nothing in a short window, which says nothing about correctness.
func extendUntil(t *testing.T, window time.Duration, measure func(window time.Duration) (enough bool)) {
	t.Helper()
	for !measure(window) {
		if window *= 2; window > hangTimeout {
			t.Fatalf("too few samples in a window of %s", window/2)
		}
	}
}

// hasCommits fails the test if a transaction aborted or failed, and reports whether any committed.
func hasCommits(t *testing.T, m benchmark.Measured) bool {
	t.Helper()
	if m.Aborted != 0 || m.Failed != 0 {
		t.Fatalf("%d committed, %d aborted, %d failed (%s)", m.Committed, m.Aborted, m.Failed, m.Fault)
	}
	return m.Committed > 0
}

func TestBench(t *testing.T) {
	tier.From(t, tier.CI)
	extendUntil(t, time.Second, func(window time.Duration) bool {
		m := runBench(t, "--clients", "64", "--warmup", "500ms", "--duration", window.String()).Steps[0].Rounds[0].Decree
		t.Logf("log %+v, CPU %+v", m.Log, m.CPU)
		return hasCommits(t, m) && m.Log.Entries > 0 && min(m.CPU.Leader, m.CPU.Followers, m.CPU.Participants, m.CPU.Clients) > 0
	})
}

// TestBenchRamp checks that every step and round is measured, and that the mix has what was asked for.
func TestBenchRamp(t *testing.T) {
	tier.From(t, tier.Verify)
	extendUntil(t, time.Second, func(window time.Duration) bool {
		r := runBench(t, "--ramp", "1,8", "--rounds", "2", "--abort", "20%", "--read-only", "20%",
			"--participants", "kv", "--wait", "delivery", "--warmup", "0s", "--duration", window.String())
		if len(r.Steps) != 2 || len(r.Steps[1].Rounds) != 2 {
			t.Fatalf("%d steps", len(r.Steps))
		}
		all := r.Steps[1].Summary
		enough := all.Aborted > 0 && all.Committed > all.Aborted
		for _, step := range r.Steps {
			for _, round := range step.Rounds {
				d := round.Decree
				if d.Failed != 0 {
					t.Fatalf("%s: %d transactions failed (%s)", step.Step, d.Failed, d.Fault)
				}
				enough = enough && d.Committed > 0
			}
		}
		return enough
	})
}

// TestBenchOfAnotherBinary holds that the nodes are the named program, and the report says so.
func TestBenchOfAnotherBinary(t *testing.T) {
	tier.From(t, tier.Verify)
	other := filepath.Join(t.TempDir(), "other")
	script := "#!/bin/sh\necho \"$1\" >>\"$0.ran\"\nexec '" + build(t, "") + "' \"$@\"\n"
	if err := os.WriteFile(other, []byte(script), 0o700); err != nil {
		t.Fatal(err)
	}
	r := runBench(t, "--binary", other, "--clients", "4", "--warmup", "0s", "--duration", "500ms")
	ran, err := os.ReadFile(other + ".ran")
	if err != nil || strings.Count(string(ran), "server\n") != 3 || r.Version != other {
		t.Errorf("the report is of %s, and the program ran as %q, %v", r.Version, ran, err)
	}
}

// TestBenchFailover holds that the leader fell under the load, and that another's
// decisions were waited for.
func TestBenchFailover(t *testing.T) {
	tier.From(t, tier.Verify)
	extendUntil(t, 6*time.Second, func(window time.Duration) bool {
		f := runBench(t, "--clients", "8", "--warmup", "0s", "--kill-leader-at", (window / 20).String(), "--duration", window.String()).Failovers[0]
		t.Logf("%+v", f)
		return f.Leader != f.NewLeader && f.RateBefore > 0 && f.FirstDecision > 0 && f.LongestGap > 0
	})
}

// TestBenchOfAnExistingCluster measures a cluster that runs already.
func TestBenchOfAnExistingCluster(t *testing.T) {
	tier.From(t, tier.Verify)
	c := startCluster(t)
	leader, _ := c.leader(0, nil)
	payload := `{"ops": [{"op": "put", "key": "k{n}", "value": "v"}]}`
	extendUntil(t, 300*time.Millisecond, func(window time.Duration) bool {
		m := runBench(t, "--endpoints", leader.Endpoint, "--participant", "bank-a="+payload, "--participant", "bank-b="+payload,
			"--clients", "4", "--warmup", "0s", "--duration", window.String()).Steps[0].Rounds[0].Decree
		if m.CPU != nil {
			t.Errorf("the report has CPU times of processes that the bench did not start: %+v", m.CPU)
		}
		return hasCommits(t, m)
	})
}

// TestBenchGroups holds that several clusters are measured as one: each has a leader, and
// what they did is summed.
func TestBenchGroups(t *testing.T) {
	tier.From(t, tier.Verify)
	var r benchmark.Report
	var m benchmark.Measured
	extendUntil(t, time.Second, func(window time.Duration) bool {
		r = runBench(t, "--groups", "3", "--clients", "32", "--warmup", "500ms", "--duration", window.String())
		m = r.Steps[0].Rounds[0].Decree
		return hasCommits(t, m) && m.Log.Entries > 0 && m.CPU.Leader > 0 && m.CPU.Followers > 0
	})
	leaders := strings.Split(m.Leader, ",")
	for i, leader := range leaders {
		if len(leaders) != 3 || !strings.HasPrefix(leader, fmt.Sprintf("g%d-n", i+1)) {
			t.Errorf("led by %v", leaders)
		}
	}
	if r.Setting.Groups != 3 {
		t.Errorf("%+v of %+v", m, r.Setting)
	}
}
