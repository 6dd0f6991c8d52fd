package faults

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
)

// FailSync makes every fsync and fdatasync of a process fail with EIO. Undone, they
// work, for whoever still dares; it starts nothing that has ended.
func FailSync(p *testcluster.Process) (Undo, error) { return inject(p, "error=EIO") }

// HangSync makes every fsync and fdatasync of a process hang. Undone, they go on;
// it starts nothing that has ended. A process that exits meanwhile is not gone until
// then, for its hanging thread is not, and keeps connections and ports: so it is with
// a thread that hangs in the kernel. See [Exited].
func HangSync(p *testcluster.Process) (Undo, error) {
	return inject(p, fmt.Sprintf("delay_enter=%ds", int(hangs.Seconds())))
}

const (
	// hangs is for ever, for those who wait.
	hangs = time.Hour
	// detachTimeout is how long a tracer may take to let go before it is killed,
	// which lets go too: one whose process exits in a hang does not heed signals.
	detachTimeout = time.Second
	// attachTimeout is how long it may take to get hold of every thread.
	attachTimeout = 15 * time.Second
)

// dyingFlags are the kernel's PF_EXITING and PF_SIGNALED. A thread that has either never runs user code again.
const dyingFlags = 0x4 | 0x400

// Exited reports whether a Go process has exited, though threads that a tracer holds
// may keep it from being gone.
func Exited(p *testcluster.Process) bool {
	if !p.Alive() {
		return true
	}
	threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", p.PID())) // the pattern is well formed
	for _, path := range threads {
		stat, err := os.ReadFile(path)
		if err != nil {
			continue // it has just ended
		}
		// The flags are the seventh field after the name, which is in parentheses.
		_, rest, _ := strings.Cut(string(stat), ") ")
		fields := strings.Fields(rest)
		if len(fields) < 7 {
			return false
		}
		if flags, _ := strconv.ParseUint(fields[6], 10, 32); flags&dyingFlags == 0 {
			return false
		}
	}
	return true
}

// inject has strace tamper with the process's syncs. Preloaded libraries would not
// do: Go calls the kernel directly.
func inject(p *testcluster.Process, what string) (Undo, error) {
	cmd := exec.Command("strace", "-f", "-p", fmt.Sprint(p.PID()), "-o", "/dev/null",
		"-e", "trace=fsync,fdatasync", "-e", "inject=fsync,fdatasync:"+what) // a number of ours
	cmd.Dir = p.Dir() // by which it ends if we die
	testcluster.Detach(cmd)
	said, err := cmd.StderrPipe()
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("trace %s: %w", p.Name(), err)
	}
	if err := attached(said); err != nil {
		cmd.Process.Kill()
		return nil, errors.Join(fmt.Errorf("trace %s: %w", p.Name(), err), cmd.Wait())
	}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		io.Copy(io.Discard, said)
		cmd.Wait() // it ends with the process, or by our signal
	}()
	return undoOnce(func() error {
		cmd.Process.Signal(syscall.SIGTERM)
		timeout := time.AfterFunc(detachTimeout, func() { cmd.Process.Kill() })
		defer timeout.Stop()
		<-ended
		return nil
	}), nil
}

// attached reads what a tracer says until it has got hold of the process.
func attached(said io.ReadCloser) error {
	timeout := time.AfterFunc(attachTimeout, func() { said.Close() })
	defer timeout.Stop()
	line, err := bufio.NewReader(said).ReadString('\n')
	if err != nil || !strings.Contains(line, " attached") {
		return fmt.Errorf("strace said %q (%w)", strings.TrimSpace(line), errors.Join(errNotAttached, err))
	}
	return nil
}

var errNotAttached = errors.New("not attached")
