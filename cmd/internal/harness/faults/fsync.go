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

	"github.com/decree-tx/decree/cmd/internal/localcluster"
)

// FailSync makes every fsync and fdatasync of a process fail with EIO. The undo lets them succeed
// again, but does not restart a process that has exited.
func FailSync(p *localcluster.Process) (Undo, error) { return inject(p, "error=EIO") }

// HangSync makes every fsync and fdatasync of a process hang. The undo lets them continue, but does
// not restart a process that has exited. If the process exits meanwhile, its hanging thread keeps
// its connections and ports open until the undo, as a thread stuck in the kernel would. See
// [Exited].
func HangSync(p *localcluster.Process) (Undo, error) {
	return inject(p, fmt.Sprintf("delay_enter=%ds", int(hangs.Seconds())))
}

const (
	// hangs is a delay that outlasts any test.
	hangs = time.Hour
	// detachTimeout is how long a tracer may take to detach before it is killed, which also
	// detaches it. A tracer ignores signals if its process exits during a hang.
	detachTimeout = time.Second
	// attachTimeout is how long a tracer may take to attach to every thread.
	attachTimeout = 15 * time.Second
)

// dyingFlags are the kernel's PF_EXITING and PF_SIGNALED. A thread that has either never runs user code again.
const dyingFlags = 0x4 | 0x400

// Exited reports whether a Go process has exited, though threads that a tracer holds
// may keep it from being gone.
func Exited(p *localcluster.Process) bool {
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
func inject(p *localcluster.Process, what string) (Undo, error) {
	cmd := exec.Command("strace", "-f", "-p", fmt.Sprint(p.PID()), "-o", "/dev/null",
		"-e", "trace=fsync,fdatasync", "-e", "inject=fsync,fdatasync:"+what) // The arguments are not user input.
	cmd.Dir = p.Dir() // The reaper finds it by this directory if we die.
	localcluster.Detach(cmd)
	stderr, err := cmd.StderrPipe()
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("trace %s: %w", p.Name(), err)
	}
	if err := attached(stderr); err != nil {
		cmd.Process.Kill()
		return nil, errors.Join(fmt.Errorf("trace %s: %w", p.Name(), err), cmd.Wait())
	}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		io.Copy(io.Discard, stderr)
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

// attached reads a tracer's output until it reports that it has attached.
func attached(stderr io.ReadCloser) error {
	timeout := time.AfterFunc(attachTimeout, func() { stderr.Close() })
	defer timeout.Stop()
	line, err := bufio.NewReader(stderr).ReadString('\n')
	if err != nil || !strings.Contains(line, " attached") {
		return fmt.Errorf("strace said %q (%w)", strings.TrimSpace(line), errors.Join(errNotAttached, err))
	}
	return nil
}

var errNotAttached = errors.New("not attached")
