package localcluster

import (
	"bufio"
	_ "embed"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"sync"
)

//go:embed reaper.sh
var reaperScript string

// reaper is a child process that waits for EOF on its input. It then kills the supervisor's
// processes, unmounts its file systems and removes its directory. Close and a crash of this process
// therefore share one cleanup path.
type reaper struct {
	mu    sync.Mutex // guards what follows
	cmd   *exec.Cmd  // nil once it has ended
	input io.WriteCloser
}

func startReaper(dir, work, mounts string) (*reaper, error) {
	cmd := exec.Command("/bin/sh", "-c", reaperScript, "reaper.sh", dir, work, mounts)
	cmd.Dir = "/"
	Detach(cmd)
	input, err1 := cmd.StdinPipe()
	output, err2 := cmd.StdoutPipe()
	if err := errors.Join(err1, err2); err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("start the reaper: %w", err)
	}
	// Nothing else may be started before it is ready.
	if _, err := bufio.NewReader(output).ReadString('\n'); err != nil {
		return nil, errors.Join(fmt.Errorf("start the reaper: %w", err), cmd.Wait())
	}
	return &reaper{cmd: cmd, input: input}, nil
}

func (r *reaper) keepDirectory() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.cmd != nil {
		fmt.Fprintln(r.input, "keep") // without a reaper the directory stays anyway
	}
}

// run triggers the cleanup and waits for it. Further calls do nothing.
func (r *reaper) run() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.cmd == nil {
		return nil
	}
	cmd := r.cmd
	r.cmd = nil
	if err := errors.Join(r.input.Close(), cmd.Wait()); err != nil {
		return fmt.Errorf("the reaper: %w", err)
	}
	return nil
}
