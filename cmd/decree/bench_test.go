package main

// What is proven here: `decree bench` measures a cluster of real processes, and a
// committed transaction under load costs the log no more than its share of a few
// entries: commands of concurrent transactions travel together.

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	benchmark "github.com/decree-tx/decree/cmd/internal/bench"
)

// runBench runs the command in a process of its own and reads its report.
func runBench(t *testing.T, args ...string) benchmark.Report {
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

// mostEntries is how many log entries a committed transaction may cost when 64 clients
// run at once. A writer that packs what waits needs a tenth; one entry for each
// command would be two and more.
const mostEntries = 0.2

func TestBench(t *testing.T) {
	r := runBench(t, "--clients", "64", "--warmup", "500ms", "--duration", "2s")
	m := r.Steps[0].Rounds[0].Decree
	if m.Committed == 0 || m.Aborted != 0 || m.Failed != 0 {
		t.Errorf("%d committed, %d aborted, %d failed (%s)", m.Committed, m.Aborted, m.Failed, m.Fault)
	}
	if m.Log.Entries <= 0 || m.Log.Entries >= mostEntries {
		t.Errorf("%.3f log entries a transaction, want less than %.1f", m.Log.Entries, mostEntries)
	}
	if m.CPU.Leader <= 0 || m.CPU.Followers <= 0 || m.CPU.Participants <= 0 || m.CPU.Clients <= 0 {
		t.Errorf("somebody works for nothing: %+v", m.CPU)
	}
}

// How often threads may give up a processor for the transaction of a lone client: those of the
// two participants, which are called twice each, and those of the three nodes. They do so some
// 10 and 13 times, and 14 and 25 times where the machine is busy with much else; without
// package threads 20 and 31 times at least.
const (
	participantsWait = 17
	nodesWait        = 28
	// enough transactions a second, or what nodes do at rest counts for more than they.
	enough = 40
)

// TestLoneTransactionWakesFewThreads holds what a transaction costs that shares nothing with
// others: most of it is waking threads.
func TestLoneTransactionWakesFewThreads(t *testing.T) {
	long(t)
	if raceEnabled {
		t.Skip("the race detector has threads of its own: make whole")
	}
	dir, err := os.MkdirTemp("/dev/shm", "decree-") // a disk would add waits of its own
	if err != nil {
		t.Skip("no directory in memory: ", err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	r := runBench(t, "--clients", "1", "--rounds", "5", "--warmup", "300ms", "--duration", "500ms", "--dir", dir)
	participants, nodes, rate := math.Inf(1), math.Inf(1), 0.0
	for _, round := range r.Steps[0].Rounds {
		s := round.Decree.Switches
		t.Logf("%.0f tx/s, waits a transaction: leader %.1f, followers %.1f, participants %.1f, client %.1f",
			round.Decree.Throughput, s.Leader, s.Followers, s.Participants, s.Clients)
		participants, nodes = min(participants, s.Participants), min(nodes, s.Leader+s.Followers)
		rate = max(rate, round.Decree.Throughput)
	}
	if rate < enough {
		t.Skipf("the machine is too busy: %.0f transactions a second", rate)
	}
	if !(0 < participants && participants <= participantsWait) {
		t.Errorf("participants wait %.1f times, want at most %d", participants, participantsWait)
	}
	if !(0 < nodes && nodes <= nodesWait) {
		t.Errorf("nodes wait %.1f times, want at most %d", nodes, nodesWait)
	}
}

// TestServingCommandsExist holds that the commands that are to wake few threads are those that
// there are.
func TestServingCommandsExist(t *testing.T) {
	root := (&program{out: &printer{}}).command()
	for _, name := range serving {
		if cmd, _, err := root.Find(strings.Fields(name)); err != nil || cmd.CommandPath() != "decree "+name {
			t.Errorf("decree %s: found %q, %v", name, cmd.CommandPath(), err)
		}
	}
	if serves([]string{"participant", "kvs"}) || serves([]string{"participant", "put"}) || serves(nil) {
		t.Error("a command that ends soon is taken for one that serves")
	}
}

// TestBenchAgainstRaft holds that both are measured in every round, by the same number of
// callers, and that the mix has what was asked for.
func TestBenchAgainstRaft(t *testing.T) {
	r := runBench(t, "--ramp", "1,8", "--against-raft", "--rounds", "2", "--abort", "20%", "--read-only", "20%",
		"--participants", "kv", "--wait", "delivery", "--warmup", "0s", "--duration", "1s")
	if len(r.Steps) != 2 || len(r.Steps[1].Rounds) != 2 {
		t.Fatalf("%d steps", len(r.Steps))
	}
	for _, step := range r.Steps {
		for _, round := range step.Rounds {
			b, d := round.Bare, round.Decree
			if b.Callers != step.Clients || b.EntryBytes < 100 || b.Throughput <= 0 || b.Failed != 0 {
				t.Errorf("%s: bare Raft %+v", step.Step, *b)
			}
			if d.Committed == 0 || d.Failed != 0 {
				t.Errorf("%s: %d committed, %d failed (%s)", step.Step, d.Committed, d.Failed, d.Fault)
			}
		}
	}
	if all := r.Steps[1].Summary; all.Aborted == 0 || all.Aborted > all.Committed {
		t.Errorf("%d committed and %d aborted, want a fifth aborted", all.Committed, all.Aborted)
	}
}

// TestBenchOfAnotherBinary holds that the nodes are the named program, and the report says so.
func TestBenchOfAnotherBinary(t *testing.T) {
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
	r := runBench(t, "--clients", "8", "--warmup", "0s", "--kill-leader-at", "300ms", "--duration", "6s")
	f := r.Failovers[0]
	if f.Leader == f.NewLeader || f.RateBefore <= 0 || f.FirstDecision <= 0 || f.LongestGap <= 0 {
		t.Errorf("%+v", f)
	}
}

// TestBenchStuck holds that transactions do wait while the others are measured.
func TestBenchStuck(t *testing.T) {
	r := runBench(t, "--rate", "100", "--warmup", "0s", "--duration", "500ms", "--stuck", "100")
	s := r.Stuck[0]
	if s.Waiting < 90 || s.With.Committed == 0 || s.With.Failed != 0 {
		t.Errorf("%d wait; meanwhile %d committed, %d failed (%s)", s.Waiting, s.With.Committed, s.With.Failed, s.With.Fault)
	}
}

func TestBenchHistoryRunsEveryPhase(t *testing.T) {
	const transactions = 2000
	h := runBench(t, "--history", fmt.Sprint(transactions), "--clients", "8", "--abort", "10%").History
	if len(h.Tenths) != 10 || len(h.Replays) != 2 || len(h.Restarts) != 2 || h.Join == nil {
		t.Fatalf("a phase is missing from %+v", h)
	}
	last := h.Tenths[9]
	if last.Transactions != transactions || len(last.Nodes) != 3 {
		t.Errorf("the last tenth is %+v", last)
	}
	for _, n := range last.Nodes {
		if n.MemoryBytes <= 0 || n.PeakMemoryBytes < n.MemoryBytes || n.DataBytes <= n.HistoryBytes {
			t.Errorf("implausible usage: %+v", n)
		}
	}
	if h.Replays[0].Same != transactions || h.Replays[1].Same != transactions || h.Replays[1].Leader != h.Join.Node {
		t.Errorf("replays %+v, want all keys to match, the second time at %s", h.Replays, h.Join.Node)
	}
	if n := h.Replays[1].WithResults; n == 0 || n == transactions {
		t.Errorf("%d responses had results, want the commits but not the aborts", n)
	}
}

// TestBenchElsewhere measures a cluster that runs already.
func TestBenchElsewhere(t *testing.T) {
	c := startCluster(t)
	leader, _ := c.leader(0, nil)
	payload := `{"ops": [{"op": "put", "key": "k{n}", "value": "v"}]}`
	r := runBench(t, "--endpoints", leader.Endpoint, "--participant", "bank-a="+payload, "--participant", "bank-b="+payload,
		"--clients", "4", "--warmup", "0s", "--duration", "300ms")
	if m := r.Steps[0].Rounds[0].Decree; m.Committed == 0 || m.Aborted != 0 || m.Failed != 0 || m.CPU != nil {
		t.Errorf("%d committed, %d aborted, %d failed (%s), cpu %v", m.Committed, m.Aborted, m.Failed, m.Fault, m.CPU)
	}
}

// TestBenchGroups holds that several clusters are measured as one: each has a leader, and
// what they did is summed.
func TestBenchGroups(t *testing.T) {
	r := runBench(t, "--groups", "3", "--clients", "32", "--warmup", "500ms", "--duration", "1s")
	m := r.Steps[0].Rounds[0].Decree
	if m.Committed == 0 || m.Aborted != 0 || m.Failed != 0 {
		t.Errorf("%d committed, %d aborted, %d failed (%s)", m.Committed, m.Aborted, m.Failed, m.Fault)
	}
	leaders := strings.Split(m.Leader, ",")
	for i, leader := range leaders {
		if len(leaders) != 3 || !strings.HasPrefix(leader, fmt.Sprintf("g%d-n", i+1)) {
			t.Errorf("led by %v", leaders)
		}
	}
	if r.Setting.Groups != 3 || m.Log.Entries <= 0 || m.CPU.Leader <= 0 || m.CPU.Followers <= 0 {
		t.Errorf("%+v of %+v", m, r.Setting)
	}
}
