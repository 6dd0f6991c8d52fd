package testcluster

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

// stopTimeout is how long a process may take to end when it is told to: a leader hands
// over and finishes what clients wait for.
const stopTimeout = 20 * time.Second

// Process is a child that can be killed and started again. Its methods may be called from
// many goroutines; they wait for one another.
type Process struct {
	// set once
	supervisor *Supervisor
	name       string
	args       []string
	env        []string // beside our own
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

// Dir is the process's working directory, which it has for itself.
func (p *Process) Dir() string { return filepath.Join(p.supervisor.work(), p.name) }

// Log is what it has written so far, in all of its runs.
func (p *Process) Log() (string, error) {
	text, err := os.ReadFile(p.logPath())
	return string(text), err
}

func (p *Process) logPath() string { return p.supervisor.Path(p.name + ".log") }

// Profiles is the address at which it serves its profiles (net/http/pprof); empty where
// Config.Profiles did not ask for them.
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

// Use has the next start run another binary.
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

// Restart kills a process that runs, and starts it in any case.
func (p *Process) Restart() error {
	if err := p.Kill(); err != nil {
		return err
	}
	return p.Start()
}

// launch wants mu.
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

// Pause stops the process in its tracks (SIGSTOP), as when a virtual machine is frozen:
// connections stay up, and nothing is answered.
func (p *Process) Pause() error { return p.Signal(pauseSignal) }

// Resume lets a paused process go on where it was, if it still lives.
func (p *Process) Resume() error { return p.Signal(resumeSignal) }

// Signal sends a signal to a process that runs. One that has ended is no error.
func (p *Process) Signal(s os.Signal) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.signal(s)
}

// signal wants mu.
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

// Err is how the last run ended: nil for exit code 0. It is known once Ended is closed.
func (p *Process) Err() error {
	<-p.Ended()
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.run.err
}

// Stop ends the process gracefully, or after a while at once, and waits for its end. One
// that has ended before is no error.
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
