package e2e

// These tests check that scripts/cluster.sh controls the processes that it started, and no others.

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/harness/clitest"
	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// scripted is a cluster that scripts/cluster.sh runs in a temporary directory.
type scripted struct {
	t    *testing.T
	dir  string
	port int
}

func newScripted(t *testing.T) *scripted {
	t.Helper()
	build(t, "")
	s := &scripted{t, t.TempDir(), clitest.FreeBasePort(t)}
	t.Cleanup(func() {
		s.try("stop")
		if pids, err := filepath.Glob(filepath.Join(s.dir, "*.pid")); err != nil || len(pids) > 0 {
			t.Errorf("pid files are left: %v (%v)", pids, err)
		}
		if t.Failed() {
			t.Log(localcluster.Logs(s.dir))
		}
		testcluster.MustBeOver(t, s.dir)
	})
	return s
}

// try runs a command of the script and gives its output and exit code.
func (s *scripted) try(args ...string) (string, int) {
	s.t.Helper()
	cmd := exec.Command("../../../../scripts/cluster.sh", append([]string{"-d", s.dir, "-p", strconv.Itoa(s.port)}, args...)...)
	cmd.Env = append(os.Environ(), "DECREE_BIN="+build(s.t, ""))
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState == nil {
		s.t.Fatalf("%v: %v", args, err)
	}
	return string(out), cmd.ProcessState.ExitCode()
}

// must is try for a command that has to succeed.
func (s *scripted) must(args ...string) string {
	s.t.Helper()
	out, code := s.try(args...)
	if code != 0 {
		s.t.Fatalf("cluster.sh %v: exit %d\n%s", args, code, out)
	}
	return out
}

// awaitLeader waits until a running node other than except leads.
func (s *scripted) awaitLeader(except string) {
	s.t.Helper()
	poll.Until(s.t, "another node to lead", func() bool {
		for n := 1; n <= 3; n++ {
			endpoint := fmt.Sprintf("127.0.0.1:%d", s.port+n)
			out, err := exec.Command(build(s.t, ""), "cluster", "status", "-q", "--patience", "1s", "--endpoints", endpoint).Output()
			if err == nil && strings.TrimSpace(string(out)) != except {
				return true
			}
		}
		return false
	})
}

// namelessRow begins the row of an endpoint that did not answer, which would list its node a second time.
const namelessRow = "\n- "

// The tests that start nodes are not parallel, because the script's waits are short.
func TestClusterScript(t *testing.T) {
	tier.From(t, tier.CI)
	s := newScripted(t)
	if out := s.must("start"); !strings.Contains(out, " leads\n") {
		t.Errorf("start says:\n%s", out)
	}
	if out, code := s.try("start"); code == 0 || !strings.Contains(out, "n1 is already running") {
		t.Errorf("a second start: exit %d, %s", code, out)
	}
	if out := s.must("status"); strings.Count(out, "running, pid") != 3 {
		t.Errorf("status says:\n%s", out)
	}

	paused := strings.Fields(s.must("pause-leader"))[1]
	if out, _ := s.try("status"); !strings.Contains(out, paused+"  paused, pid") || strings.Contains(out, namelessRow) {
		t.Errorf("status of a paused node:\n%s", out)
	}
	s.awaitLeader(paused)
	if out := s.must("resume"); !strings.Contains(out, "resumed "+paused) {
		t.Errorf("resume says:\n%s", out)
	}
	if out := s.must("resume"); !strings.Contains(out, "no node is paused") {
		t.Errorf("a second resume says:\n%s", out)
	}

	killed := strings.Fields(s.must("kill-leader"))[1]
	if out, _ := s.try("status"); !strings.Contains(out, killed+"  not running") || strings.Contains(out, namelessRow) {
		t.Errorf("status of a killed node:\n%s", out)
	}
	if out := s.must("restart"); !strings.Contains(out, " leads\n") {
		t.Errorf("restart says:\n%s", out)
	}
	if out := s.must("status"); strings.Count(out, "running, pid") != 3 {
		t.Errorf("status after the restart:\n%s", out)
	}
	if out, code := s.try("restart"); code == 0 || !strings.Contains(out, "all nodes are running") {
		t.Errorf("restart where all run: exit %d, %s", code, out)
	}
	s.must("restart", killed)
	s.must("stop")
	if out, code := s.try("status"); code == 0 || strings.Count(out, "not running") != 3 {
		t.Errorf("status after the stop: exit %d\n%s", code, out)
	}
}

// After a reboot, stale pid files can name unrelated processes.
func TestClusterScriptDoesNotKillUnrelatedProcesses(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	s := newScripted(t)
	stranger := exec.Command("sleep", "600")
	if err := stranger.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() {
		stranger.Process.Kill()
		stranger.Wait()
	}()
	pidFile := filepath.Join(s.dir, "n1.pid")
	if err := os.WriteFile(pidFile, fmt.Appendf(nil, "%d\n", stranger.Process.Pid), 0o644); err != nil {
		t.Fatal(err)
	}
	if out, _ := s.try("status"); !strings.Contains(out, "n1  not running") {
		t.Errorf("a stranger is taken for n1:\n%s", out)
	}
	s.must("stop")
	state, err := exec.Command("ps", "-o", "state=", "-p", strconv.Itoa(stranger.Process.Pid)).Output()
	if err != nil || strings.HasPrefix(strings.TrimSpace(string(state)), "Z") {
		t.Errorf("the stranger was killed (state %q, %v)", state, err)
	}
}

// The node exits because its port is in use.
func TestClusterScriptReportsWhyANodeExited(t *testing.T) {
	tier.From(t, tier.Verify)
	s := newScripted(t)
	other := newScripted(t)
	other.port = s.port
	s.must("start")
	if out, code := other.try("start"); code == 0 || !strings.Contains(out, "port in use") || !strings.Contains(out, "has exited") || !strings.Contains(out, "is using these ports") {
		t.Errorf("exit %d, output:\n%s", code, out)
	}
	// Another cluster has the ports, so later commands must not connect to them.
	if out, code := other.try("status"); code == 0 || strings.Contains(out, "leader") || strings.Count(out, "not running") != 3 {
		t.Errorf("status after a start that failed: exit %d, output:\n%s", code, out)
	}
	if out, code := other.try("kill-leader"); code == 0 || !strings.Contains(out, "no node is running in") {
		t.Errorf("kill-leader after a start that failed: exit %d, output:\n%s", code, out)
	}
	if _, err := os.Stat(filepath.Join(other.dir, "port")); !os.IsNotExist(err) {
		t.Errorf("the taken port is kept (%v)", err)
	}
	s.must("status")
	other.port = clitest.FreeBasePort(t)
	other.must("start") // The error message suggests this.
}

func TestClusterScriptUsage(t *testing.T) {
	tier.From(t, tier.CI)
	s := newScripted(t)
	for _, tt := range []struct {
		args []string
		code int
		want string
	}{
		{[]string{}, 2, "Usage:"},
		{[]string{"-h"}, 0, "Usage:"},
		{[]string{"nonsense"}, 2, "Usage:"},
		{[]string{"-x", "start"}, 2, "Usage:"},
		{[]string{"-p", "0", "status"}, 1, "expected a number"},
		{[]string{"-p", "7100; true", "status"}, 1, "expected a number"},
		{[]string{"restart", "n1", "n2"}, 1, "restart takes at most one node"},
		{[]string{"restart", "n9"}, 1, "unknown node n9"},
		{[]string{"logs", "n9"}, 1, "unknown node n9"},
	} {
		if out, code := s.try(tt.args...); code != tt.code || !strings.Contains(out, tt.want) {
			t.Errorf("%v: exit %d, want %d; %q is not in:\n%s", tt.args, code, tt.code, tt.want, out)
		}
	}
}
