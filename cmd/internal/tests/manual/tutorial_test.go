//go:build unix

package manual

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/harness/clitest"
	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func newTutorialTerminal(t *testing.T) *terminal {
	tier.From(t, tier.CI)
	if _, err := exec.LookPath("psql"); err != nil {
		t.Skip("psql is not installed")
	}
	return newTerminal(t)
}

// want runs a script, and checks its exit code and a part of its output.
func (term *terminal) want(script string, wantExit int, wantOutput string) {
	term.t.Helper()
	if got, exit := term.run(script); exit != wantExit || !strings.Contains(got, wantOutput) {
		term.t.Errorf("%s: got exit code %d, want %d and %q in:\n%s", script, exit, wantExit, wantOutput, got)
	}
}

func TestTutorialScriptCleansUp(t *testing.T) {
	tier.From(t, tier.Verify)
	term := newTutorialTerminal(t)
	start := func() (pid int, databases string) {
		cmd := term.background(fmt.Sprintf("exec scripts/tutorial.sh -p %d start", term.base), "grep -q 'Press Ctrl-C' .background")
		databases, err := os.Readlink(filepath.Join(term.dir, "data/tutorial/postgres"))
		if err != nil {
			t.Fatal(err)
		}
		return cmd.Process.Pid, databases
	}
	term.mustRun("mkdir data/n1") // It stands for the data of another cluster.

	pid, killedDatabases := start()
	term.want("make tutorial", 2, "the tutorial is already running")
	term.want(". data/tutorial/env; decree status", 0, "2 of 2 reachable")
	term.want("scripts/cluster.sh -d data/tutorial start", 1, "run cluster.sh -d data/tutorial stop first")
	term.want(`psql -w "${ORDERS_URL%=*}=wrong" -c 'SELECT 1'`, 2, "password authentication failed")

	// The nodes and the databases outlive a killed script, so the next start must remove them.
	if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	poll.Until(t, "the script to die", func() bool {
		args, _ := term.run(fmt.Sprintf("ps -ww -o args= -p %d", pid))
		return !strings.Contains(args, "start")
	})
	pid, databases := start()

	// A terminal sends Ctrl-C to the whole process group.
	if err := syscall.Kill(-pid, syscall.SIGINT); err != nil {
		t.Fatal(err)
	}
	term.awaitCleanup()
	term.mustRun(fmt.Sprintf("test ! -e %q; test ! -e %q", killedDatabases, databases))
	if left, _ := term.run("ls data"); left != "n1\nport\n" {
		t.Errorf("the data directory has %q, want only what it had before the start", left)
	}
	for _, offset := range []int{1, 2, 3, 301, 302} {
		clitest.CheckPortsFree(t, fmt.Sprintf("127.0.0.1:%d", term.base+offset))
	}
	term.want("scripts/tutorial.sh stop", 0, "The tutorial is not running.")
}

func TestTutorialScriptCleansUpAfterAnInterruptedStart(t *testing.T) {
	tier.From(t, tier.Verify)
	term := newTutorialTerminal(t)
	cmd := term.background(fmt.Sprintf("exec scripts/tutorial.sh -p %d start", term.base), "test -d data/tutorial/postgres/orders")
	databases, err := os.Readlink(filepath.Join(term.dir, "data/tutorial/postgres"))
	if err != nil {
		t.Fatal(err)
	}
	// The terminal is closed, most likely while initdb runs.
	if err := syscall.Kill(-cmd.Process.Pid, syscall.SIGHUP); err != nil {
		t.Fatal(err)
	}
	term.awaitCleanup()
	term.mustRun(fmt.Sprintf("test ! -e %q; test ! -e data/tutorial", databases))
}

func (term *terminal) awaitCleanup() {
	poll.Until(term.t, "the script to clean up", func() bool {
		_, exit := term.run("grep -q 'their data is deleted' .background")
		return exit == 0
	})
}

func TestTutorialScriptRejectsBadPorts(t *testing.T) {
	tier.From(t, tier.CI)
	term := newTutorialTerminal(t)
	for _, port := range []string{"http", "80", "65000", "08100"} {
		term.want("scripts/tutorial.sh -p "+port+" start", 1, "invalid port "+port)
	}
	busy, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", term.base+302))
	if err != nil {
		t.Fatal(err)
	}
	defer busy.Close()
	term.want("make tutorial", 2, fmt.Sprintf("port %d is in use", term.base+302))
	term.mustRun("test ! -e data/tutorial; test ! -L data/tutorial.pid")
}

// The PATH has only bash and imitations of a few programs, so ps is missing and nothing is really installed.
func TestInstallingAsAnOrdinaryUser(t *testing.T) {
	tier.From(t, tier.CI)
	term := newTutorialTerminal(t)
	term.mustRun(`mkdir path; ln -s "$(command -v bash)" path
		imitate() { printf '#!/bin/sh\n%s\n' "$2" >"path/$1"; chmod +x "path/$1"; }
		imitate id 'echo 1000'; imitate apt-get 'exit 1'`)
	const install = `PATH=$PWD/path scripts/test-databases.sh --tutorial`
	term.want(install, 1, "run as root:\n  apt-get update && apt-get install ")

	term.mustRun(`imitate sudo 'echo "$*" >>sudo.log'`)
	term.want(install, 1, "missing: ") // It checks the result, and this sudo has installed nothing.
	if log, _ := term.run("cat sudo.log"); !strings.Contains(log, " procps\n") || strings.Contains(log, "mariadb") {
		t.Errorf("want an installation of procps without MariaDB, but sudo ran:\n%s", log)
	}
}

// The programs themselves are run by TestTutorialPrograms, in package orm.
func TestTutorialShowsTheRealProgram(t *testing.T) {
	tier.From(t, tier.CI)
	page, err := os.ReadFile("../../../../docs/start/tutorial.md")
	if err != nil {
		t.Fatal(err)
	}
	file, err := os.ReadFile("../../../../transport/sdk/python/examples/tutorial.py")
	if err != nil {
		t.Fatal(err)
	}
	_, program, found := strings.Cut(string(file), "\"\"\"\n\n")
	if !found || !strings.Contains(string(page), "```python\n"+program+"```\n") {
		t.Error("the tutorial's Python program differs from tutorial.py, below its docstring")
	}
}

func TestReadmeShowsTheDemosOutput(t *testing.T) {
	tier.From(t, tier.CI)
	page, err := os.ReadFile("../../../../README.md")
	if err != nil {
		t.Fatal(err)
	}
	_, shown, _ := strings.Cut(string(page), "```text\n")
	shown, _, found := strings.Cut(shown, "```")
	term := newTerminal(t)
	term.mustRun(fmt.Sprintf("ln -s %q bin", testcluster.Binary(t, testcluster.Lab, testcluster.Release)))
	got, exit := term.run("make demo")
	if !found || exit != 0 || !strings.Contains(strings.ReplaceAll(got, "\n  ", "\n"), shown) {
		t.Errorf("make demo exited with code %d and printed:\n%s\nThe README shows:\n%s", exit, got, shown)
	}
}
