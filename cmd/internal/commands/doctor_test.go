package commands

import (
	"encoding/json"
	"errors"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/cmd/internal/harness/clitest"
	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// These tests create real faults, and check that doctor reports each with a remedy and reports
// nothing for a healthy node.

// diagnosed is what doctor found, by check and subject.
type diagnosed struct {
	ran
	findings map[string]struct{ Check, Subject, Result, Measured, Remedy string }
}

func diagnose(t *testing.T, args ...string) diagnosed {
	t.Helper()
	d := diagnosed{ran: run(t, nil, "", append([]string{"doctor", "-o", "json"}, args...)...)}
	var report struct {
		OK     bool
		Checks []struct{ Check, Subject, Result, Measured, Remedy string }
	}
	if err := json.Unmarshal([]byte(d.stdout), &report); err != nil {
		t.Fatalf("%v: %s%s", err, d.stdout, d.stderr)
	}
	if report.OK != (d.exit == cli.ExitOK) || d.stderr != "" {
		t.Errorf("ok is %v, exit %d, stderr %q", report.OK, d.exit, d.stderr)
	}
	d.findings = map[string]struct{ Check, Subject, Result, Measured, Remedy string }{}
	failed := false
	for _, c := range report.Checks {
		failed = failed || c.Result == "fail"
		d.findings[strings.TrimSuffix(c.Check+" "+c.Subject, " ")] = c
		if (c.Result == "fail" || c.Result == "warn") && c.Remedy == "" {
			t.Errorf("%s %s: no remedy for: %s", c.Check, c.Subject, c.Measured)
		}
	}
	if report.OK == failed {
		t.Errorf("ok is %v, which contradicts the checks:\n%s", report.OK, d.stdout)
	}
	return d
}

// expect checks a finding's result, and that its measurement or remedy contains the given text.
func (d diagnosed) expect(t *testing.T, what, result, in string) {
	t.Helper()
	f, found := d.findings[what]
	if !found || f.Result != result || !strings.Contains(f.Measured+" -> "+f.Remedy, in) {
		t.Errorf("%s: found %+v, want %s with %q in it; all:\n%s", what, f, result, in, d.stdout)
	}
}

// doctorArgs are a node's own flags, for doctor.
func (l singleNode) doctorArgs(more ...string) []string { return append(l.args()[1:], more...) }

func TestDoctorBeforeAndWhileANodeRuns(t *testing.T) {
	tier.From(t, tier.CI)
	node := newSingleNode(t)
	before := diagnose(t, node.doctorArgs()...)
	before.expect(t, "data "+node.dir, "ok", "does not exist yet")
	before.expect(t, "node n1", "ok", "not running")
	before.expect(t, "port grpc-addr", "ok", node.grpc+" is free")
	before.expect(t, "participant", "skip", "no node is reachable")
	for what, f := range before.findings {
		// The fsync check rates this machine's disk, which other tests keep busy.
		if f.Result == "fail" && !(what == "fsync" && strings.HasPrefix(f.Measured, "p50 ")) {
			t.Errorf("%s fails: %s", what, f.Measured)
		}
	}
	if _, err := os.Stat(node.dir); !os.IsNotExist(err) {
		t.Errorf("it made the data directory (%v)", err)
	}

	r := node.startAndLead(t)
	run(t, nil, "", "participant", "put", "dice", "--driver", "sim", "--endpoints", node.grpc)
	run(t, nil, "", "participant", "put", "mail", "--target", ports.ForTest(t), "--endpoints", node.grpc)
	while := diagnose(t, node.doctorArgs()...)
	while.expect(t, "data "+node.dir, "ok", "in use")
	while.expect(t, "node n1", "ok", "running: leader")
	while.expect(t, "port http-addr", "ok", "is reachable")
	while.expect(t, "api n1", "ok", "in cluster")
	while.expect(t, "version", "ok", "all nodes run")
	while.expect(t, "participant dice", "skip", "embedded in the nodes")
	while.expect(t, "participant mail", "fail", "refused")
	while.expect(t, "clock", "ok", "steady")
	unnamed := diagnose(t, "--raft-addr", node.raft) // no node ID or directory, as with decree dev
	unnamed.expect(t, "config", "ok", "checking node n1, which is running")
	unnamed.expect(t, "node n1", "ok", "running: leader")
	if left, _ := filepath.Glob(filepath.Join(node.dir, ".decree-doctor-*")); len(left) > 0 {
		t.Errorf("it left %v", left)
	}

	// Another node's view of this one.
	stranger := newSingleNode(t)
	seen := diagnose(t, stranger.doctorArgs("--node-id", "n9", "--peers", "n9="+stranger.raft+",n1="+node.raft)...)
	seen.expect(t, "peer n1", "fail", "n9 is not a member -> add this node: decree cluster add n9 "+stranger.raft)
	seen.expect(t, "clock n1", "ok", "give or take")
	swapped := diagnose(t, stranger.doctorArgs("--node-id", "n9", "--peers", "n9="+stranger.raft+",n2="+node.raft)...)
	swapped.expect(t, "peer n2", "fail", "node n1 answers at "+node.raft)
	taken := diagnose(t, stranger.doctorArgs("--raft-addr", node.raft, "--peers", "n1="+node.raft, "--node-id", "n1", "--http-addr", stranger.http)...)
	taken.expect(t, "port grpc-addr", "fail", stranger.grpc+" is unreachable")
	r.end()

	after := diagnose(t, node.doctorArgs()...)
	after.expect(t, "data "+node.dir, "ok", "belongs to node n1 (member)")
	foreign := diagnose(t, node.doctorArgs("--node-id", "n2", "--peers", "n2="+node.raft)...)
	foreign.expect(t, "data "+node.dir, "fail", `belongs to node "n1", but this node's id is "n2"`)
	if err := os.WriteFile(filepath.Join(node.dir, "history", "DAMAGED"), []byte("checksum mismatch"), 0o600); err != nil {
		t.Fatal(err)
	}
	diagnose(t, node.doctorArgs()...).expect(t, "data "+node.dir, "fail", "history on this node is damaged")
	if err := os.Remove(filepath.Join(node.dir, "node.json")); err != nil {
		t.Fatal(err)
	}
	diagnose(t, node.doctorArgs()...).expect(t, "data "+node.dir, "fail", "do not delete anything")
}

func TestDoctorReportsMachineProblems(t *testing.T) {
	tier.From(t, tier.CI)
	node := newSingleNode(t)
	held, err := net.Listen("tcp", node.grpc)
	if err != nil {
		t.Fatal(err)
	}
	defer held.Close()
	file := filepath.Join(t.TempDir(), "file")
	mustWrite(t, file, "")
	open := t.TempDir()
	if err := os.Chmod(open, 0o777); err != nil { // the mistake to find
		t.Fatal(err)
	}
	nowhere := ports.ForTest(t)
	tests := []struct {
		name, what, result, in string
		flags                  []string
	}{
		{"a mistake in the configuration", "config", "fail", "--log-level", []string{"--log-level", "loud"}},
		{"a port in use", "port grpc-addr", "fail", "another process is listening on " + node.grpc, nil},
		{"an address of another machine", "port http-addr", "fail", "is not an address of this machine", []string{"--http-addr", "192.0.2.1:7201"}},
		{"data directory is a file", "data " + file, "fail", "is not a directory", []string{"--data-dir", file}},
		{"permissions too broad", "data " + open, "warn", "chmod 700", []string{"--data-dir", open}},
		{"no data directory", "data", "skip", "--data-dir", []string{"--data-dir", ""}},
		{"peers before their first start", "peer n2", "warn", "start that node", []string{"--peers", "n1=" + node.raft + ",n2=" + nowhere}},
		{"a peer that is down", "peer n2", "fail", "allow TCP connections to " + nowhere, []string{"--data-dir", open, "--peers", "n1=" + node.raft + ",n2=" + nowhere}},
	}
	mustWrite(t, filepath.Join(open, "raft.db"), "a log without its node.json")
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			diagnose(t, node.doctorArgs(tt.flags...)...).expect(t, tt.what, tt.result, tt.in)
		})
	}
	if runtime.GOOS == "linux" {
		t.Run("a directory in memory", func(t *testing.T) {
			diagnose(t, node.doctorArgs("--data-dir", "/dev/shm/decree-doctor-test")...).expect(t, "file system", "fail", "tmpfs is held in memory")
		})
		t.Run("a directory that cannot be created", func(t *testing.T) {
			diagnose(t, node.doctorArgs("--data-dir", "/proc/decree")...).expect(t, "data /proc/decree", "fail", "cannot be created")
		})
		t.Run("a full disk", func(t *testing.T) {
			disk := clitest.SmallDisk(t, 8<<20)
			diagnose(t, node.doctorArgs("--data-dir", disk)...).expect(t, "space", "fail", "below --disk-headroom (64 MiB)")
		})
	}
}

// The test disables prepared transactions in the database of a registered participant.
func TestDoctorReportsAMisconfiguredDatabase(t *testing.T) {
	tier.From(t, tier.CI)
	databases.Require(t, databases.Postgres)
	server := databases.ForTest(t, databases.Postgres, databases.Options{})
	t.Setenv("ORDERS_DSN", server.DSN("postgres"))
	node := newSingleNode(t)
	r := node.startAndLead(t)
	if put := run(t, nil, "", "participant", "put", "orders", "--driver", "postgres", "--dsn", "env:ORDERS_DSN", "--raw-sql", "--endpoints", node.grpc); put.exit != cli.ExitOK {
		t.Fatal(put.stderr)
	}
	diagnose(t, node.doctorArgs()...).expect(t, "participant orders", "ok", "reachable and correctly configured")

	off := server.Exec(t.Context(), "postgres", "ALTER SYSTEM SET max_prepared_transactions = 0")
	if err := errors.Join(off, server.Stop(t.Context()), server.Restart(t.Context())); err != nil {
		t.Fatal(err)
	}
	unfit := diagnose(t, node.doctorArgs()...)
	unfit.expect(t, "participant orders", "fail", "set max_prepared_transactions")
	if unfit.exit != cli.ExitFailed {
		t.Errorf("exit %d", unfit.exit)
	}
	t.Setenv("ORDERS_DSN", "") // a shell that lacks the server's environment
	diagnose(t, node.doctorArgs()...).expect(t, "participant orders", "fail", "with the server's environment")
	r.end()
}
