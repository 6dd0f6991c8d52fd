package localcluster

import (
	"bufio"
	"context"
	"errors"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// These tests check that supervised processes can be killed and restarted, and never outlive their
// parent, even if it is killed. Clusters are covered by the commands and tests that use them.

// sleeper stands in for the decree binary: it says that it runs and sleeps.
func sleeper(t *testing.T) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "sleeper")
	script := "#!/bin/sh\ntrap 'echo down; exit 0' TERM\necho \"up with $*\"\nwhile :; do sleep 0.05; done\n"
	if err := os.WriteFile(path, []byte(script), 0o755); err != nil {
		t.Fatal(err)
	}
	return path
}

func supervise(t *testing.T, dir string) *Supervisor {
	t.Helper()
	s, err := New(sleeper(t), dir)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func start(t *testing.T, s *Supervisor, args ...string) *Process {
	t.Helper()
	p, err := s.Start("clock", args...)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func runs(pid int) bool {
	stat, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
	return err == nil && !strings.Contains(string(stat), ") Z ")
}

func gone(path string) bool {
	_, err := os.Stat(path)
	return errors.Is(err, fs.ErrNotExist)
}

func TestProcess(t *testing.T) {
	s := supervise(t, "")
	defer s.Close()
	p := start(t, s, "--tick", "1")
	up := func(n int) func() bool {
		return func() bool { return strings.Count(s.Logs(), "up with --tick 1") == n }
	}
	poll.Until(t, "the first run", up(1))
	if err := p.Start(); err == nil {
		t.Error("it runs and was started again")
	}
	if err := p.Kill(); err != nil || p.Alive() {
		t.Fatalf("alive %t after a kill: %v", p.Alive(), err)
	}
	if err := s.StartEnded(); err != nil {
		t.Fatal(err)
	}
	poll.Until(t, "the second run", up(2))
	if err := s.Stop(); err != nil || p.Alive() || !strings.Contains(s.Logs(), "down") {
		t.Errorf("alive %t after a stop (%v):\n%s", p.Alive(), err, s.Logs())
	}
	if err := p.Stop(); err != nil {
		t.Errorf("the second stop: %v", err)
	}
	closed := 0
	s.OnClose(func() error { closed++; return nil })
	if err := s.Close(); err != nil || !gone(s.Dir()) {
		t.Errorf("%s stays (%v)", s.Dir(), err)
	}
	if err := s.Close(); err != nil || closed != 1 {
		t.Errorf("the second close: %v; closed %d times", err, closed)
	}
}

// slowListener is a program that listens only some time after it starts, or exits if given no address.
const slowListener = `#!/bin/sh
test -n "$2" && SLOW_LISTENER=$2 exec "$1" -test.run '^TestStartWaitsUntilTheProcessListens$'
`

func TestStartWaitsUntilTheProcessListens(t *testing.T) {
	if address := os.Getenv("SLOW_LISTENER"); address != "" {
		time.Sleep(200 * time.Millisecond) // This is the slow start; the test passes with any delay.
		listener, err := net.Listen("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		defer listener.Close()
		time.Sleep(poll.Timeout) // The supervisor kills it first.
		return
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	script := filepath.Join(t.TempDir(), "listener")
	if err := os.WriteFile(script, []byte(slowListener), 0o755); err != nil {
		t.Fatal(err)
	}
	s := supervise(t, "")
	defer s.Close()
	address := ports.ForTest(t)
	mustListen := func(after string, err error) {
		t.Helper()
		if err != nil {
			t.Fatalf("%s: %v", after, err)
		}
		connection, err := net.Dial("tcp", address)
		if err != nil {
			t.Fatalf("after %s: %v", after, err)
		}
		connection.Close()
	}
	p, err := s.start(&Process{name: "slow", binary: script, args: []string{self, address}, listen: address})
	mustListen("the first start", err)
	mustListen("Restart", p.Restart())
	mustListen("StartEnded", errors.Join(p.Kill(), s.StartEnded()))

	p, err = s.start(&Process{name: "failing", binary: script, listen: ports.ForTest(t)})
	if err != nil || p.Alive() {
		t.Errorf("a process that exits without listening is alive or an error: %v", err)
	}
}

func TestKeep(t *testing.T) {
	asked := t.TempDir()
	s := supervise(t, asked)
	p := start(t, s)
	if err := s.Close(); err != nil || gone(asked) || p.Alive() {
		t.Errorf("directory gone %t, process alive %t: %v", gone(asked), p.Alive(), err)
	}
}

// The processes must end even though the reaper can no longer identify them by their directory.
func TestCloseWithoutDirectory(t *testing.T) {
	s := supervise(t, "")
	p := start(t, s)
	if err := os.RemoveAll(s.Dir()); err != nil {
		t.Fatal(err)
	}
	if err := s.Close(); err != nil || p.Alive() {
		t.Errorf("alive %t (%v)", p.Alive(), err)
	}
}

// TestNothingOutlivesAKilledOwner kills a process that has a supervisor.
func TestNothingOutlivesAKilledOwner(t *testing.T) {
	if binary := os.Getenv("SUPERVISOR_TEST_BINARY"); binary != "" {
		s, err := New(binary, "")
		if err != nil {
			t.Fatal(err)
		}
		p := start(t, s)
		os.Stdout.WriteString("supervises " + s.Dir() + " " + strconv.Itoa(p.PID()) + "\n")
		<-t.Context().Done() // until we are killed
		return
	}
	owner := exec.Command(os.Args[0], "-test.run", "^TestNothingOutlivesAKilledOwner$")
	owner.Env = append(os.Environ(), "SUPERVISOR_TEST_BINARY="+sleeper(t))
	owner.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	out, err := owner.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := owner.Start(); err != nil {
		t.Fatal(err)
	}
	line, err := bufio.NewReader(out).ReadString('\n')
	words := strings.Fields(line)
	if err != nil || len(words) != 3 {
		t.Fatalf("the owner printed %q (%v)", line, err)
	}
	pid, err := strconv.Atoi(words[2])
	if err != nil || !runs(pid) {
		t.Fatalf("process %s runs: %t (%v)", words[2], runs(pid), err)
	}
	if err := syscall.Kill(-owner.Process.Pid, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	owner.Wait()
	poll.Until(t, "the end of its process", func() bool { return !runs(pid) })
	poll.Until(t, "the end of its directory", func() bool { return gone(words[1]) })
}

func TestUsualPortsAreUsedOnlyIfFreeAndUnclaimed(t *testing.T) {
	socket, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer socket.Close()
	claimed := socket.LocalAddr().(*net.UDPAddr).Port
	s := supervise(t, "")
	defer s.Close()
	getsUsual := func(port int, inUse string) bool {
		nodes, err := s.nodeAddresses(Config{Nodes: 3, Port: port}, func(address string) error {
			if address == inUse {
				return syscall.EADDRINUSE
			}
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
		return nodes[0].Endpoint == loopback(port+1) && nodes[2].Raft == loopback(port+203)
	}
	if getsUsual(claimed, "") {
		t.Error("the cluster got ports that another one has claimed")
	}
	// Any other process may hold a given UDP port, so the test tries until it has one.
	port := ports.Limit
	poll.Until(t, "a cluster to get its usual ports", func() bool { port++; return getsUsual(port, "") })
	if getsUsual(port, "") {
		t.Error("a second cluster got the same ports")
	}
	if port++; getsUsual(port, loopback(port+102)) {
		t.Error("the cluster got its usual ports although one is in use")
	}
}

func TestAwaitErrorNamesTheCondition(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	err := Await(ctx, "the moon", func(context.Context) (bool, error) { return false, nil })
	if !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "the moon") {
		t.Errorf("error %v", err)
	}
	broken := errors.New("broken")
	if err := Await(t.Context(), "x", func(context.Context) (bool, error) { return false, broken }); !errors.Is(err, broken) {
		t.Errorf("error %v, want the one of the question", err)
	}
}

func TestLogsFindsFilesInDirectoryWithBrackets(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "decree [prod]")
	if err := errors.Join(os.Mkdir(dir, 0o700), os.WriteFile(filepath.Join(dir, "n1.log"), []byte("started"), 0o600)); err != nil {
		t.Fatal(err)
	}
	if got, want := Logs(dir), "n1.log:\nstarted\n"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
