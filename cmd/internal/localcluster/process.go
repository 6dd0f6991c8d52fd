package localcluster

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// stopTimeout bounds a graceful stop, in which a leader transfers leadership and finishes pending
// requests.
const stopTimeout = 20 * time.Second

// Process is a child process that can be killed and restarted. Its methods may be called
// concurrently, and are serialized.
type Process struct {
	// set once
	supervisor *Supervisor
	name       string
	args       []string
	env        []string // added to this process's environment
	profiles   string
	listen     string // the address that it opens last when it starts; empty if unknown

	mu     sync.Mutex
	binary string // of the next run; guarded by mu
	run    *run   // the last one; guarded by mu
}

// run is a process from one start to its end.
type run struct {
	cmd   *exec.Cmd
	ended chan struct{} // closed once it is reaped; err is set before
	err   error
}

func (r *run) alive() bool {
	select {
	case <-r.ended:
		return false
	default:
		return true
	}
}

// Name is the process's name, and that of its log file.
func (p *Process) Name() string { return p.name }

// Dir returns the process's private working directory.
func (p *Process) Dir() string { return filepath.Join(p.supervisor.work(), p.name) }

// Log returns the output of all runs of the process so far.
func (p *Process) Log() (string, error) {
	text, err := os.ReadFile(p.logPath())
	return string(text), err
}

func (p *Process) logPath() string { return p.supervisor.Path(p.name + ".log") }

// Profiles returns the address of the process's net/http/pprof server, or "" unless Config.Profiles
// is set.
func (p *Process) Profiles() string { return p.profiles }

// PID is the process's id, in its present or last run.
func (p *Process) PID() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.run.cmd.Process.Pid
}

// Alive reports whether the process runs.
func (p *Process) Alive() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.run != nil && p.run.alive()
}

// Use selects the binary for the next start.
func (p *Process) Use(binary string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.binary = binary
}

// Start starts the process, with the arguments that it had before. For a node or a participant,
// it returns once the process listens or has exited, so a request can follow at once.
func (p *Process) Start() error {
	r, started, err := p.ensureRunning()
	if err != nil {
		return err
	}
	if !started {
		return fmt.Errorf("%s is running", p.name)
	}
	return p.awaitListening(r)
}

// StartEnded is like Start, but does nothing if the process is running.
func (p *Process) StartEnded() error {
	r, started, err := p.ensureRunning()
	if !started {
		return err
	}
	return p.awaitListening(r)
}

// ensureRunning launches the process unless it is running, and returns its current run.
func (p *Process) ensureRunning() (r *run, started bool, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.run != nil && p.run.alive() {
		return p.run, false, nil
	}
	err = p.launch()
	return p.run, err == nil, err
}

// awaitListening waits until a run accepts connections or exits. An exit is not an error here,
// because tests start processes that are meant to crash or to reject their data directory.
func (p *Process) awaitListening(r *run) error {
	if p.listen == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), poll.Timeout)
	defer cancel()
	return Await(ctx, p.name+" to listen on "+p.listen, func(ctx context.Context) (bool, error) {
		connection, err := new(net.Dialer).DialContext(ctx, "tcp", p.listen)
		if err != nil {
			return !r.alive(), nil
		}
		return true, connection.Close()
	})
}

// Restart kills the process if it is running, and then starts it.
func (p *Process) Restart() error {
	if err := p.Kill(); err != nil {
		return err
	}
	return p.Start()
}

// launch starts a new run. The caller must hold mu.
func (p *Process) launch() error {
	log, err := os.OpenFile(p.logPath(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	defer log.Close() // the child has its own
	cmd := exec.Command(p.binary, p.args...)
	cmd.Dir, cmd.Env = p.Dir(), append(Environment(), p.env...)
	cmd.Stdout, cmd.Stderr = log, log
	Detach(cmd)
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("start %s: %w", p.name, err)
	}
	r := &run{cmd: cmd, ended: make(chan struct{})}
	go func() {
		defer close(r.ended)
		r.err = cmd.Wait()
	}()
	p.run = r
	return nil
}

// Environment returns this process's environment without the DECREE_ variables, so that a user's
// settings do not reach child processes.
func Environment() []string {
	var kept []string
	for _, variable := range os.Environ() {
		if !strings.HasPrefix(variable, "DECREE_") {
			kept = append(kept, variable)
		}
	}
	return kept
}

// Kill ends the process with SIGKILL, as a crash would, and returns when it is gone.
func (p *Process) Kill() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err := p.signal(os.Kill); err != nil {
		return err
	}
	<-p.run.ended
	return nil
}

// Pause sends SIGSTOP, which resembles a frozen virtual machine: connections stay open but get no
// response.
func (p *Process) Pause() error { return p.Signal(pauseSignal) }

// Resume continues a paused process if it is still alive.
func (p *Process) Resume() error { return p.Signal(resumeSignal) }

// Signal sends a signal to the process. It does nothing if the process has exited.
func (p *Process) Signal(s os.Signal) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.signal(s)
}

// signal is Signal for callers that hold mu.
func (p *Process) signal(s os.Signal) error {
	if err := p.run.cmd.Process.Signal(s); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("signal %s to %s: %w", s, p.name, err)
	}
	return nil
}

// Ended is closed once the process, in its present or last run, is gone.
func (p *Process) Ended() <-chan struct{} {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.run.ended
}

// Err waits for the current run to end and returns its error, or nil for exit code 0.
func (p *Process) Err() error {
	<-p.Ended()
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.run.err
}

// Stop sends SIGTERM and waits for the process to exit, killing it after stopTimeout. It does
// nothing if the process has already exited.
func (p *Process) Stop() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.run.alive() {
		return nil
	}
	if err := p.signal(syscall.SIGTERM); err != nil {
		return err
	}
	timeout := time.AfterFunc(stopTimeout, func() { p.run.cmd.Process.Kill() })
	<-p.run.ended
	if !timeout.Stop() {
		return fmt.Errorf("%s did not exit within %s and was killed", p.name, stopTimeout)
	}
	if p.run.err != nil {
		return fmt.Errorf("%s exited: %w", p.name, p.run.err)
	}
	return nil
}
