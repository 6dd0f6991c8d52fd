// Package testcluster runs clusters of real processes on this machine, for the commands
// and tests that try decree out: nodes and services that take part, each with a log file
// and able to be killed, paused and started again.
//
// A test's story reads like this:
//
//	s, err := testcluster.New("bin/decree", "") // a directory, and a reaper over it
//	c, err := s.StartCluster(testcluster.Config{})
//	vault, err := c.StartParticipant("vault", "participant", "kv", "--path", s.Path("vault.db"))
//	err = c.Register(ctx, vault.Registration())
//	leader, epoch, err := c.AwaitLeader(ctx, 0, nil)
//	err = leader.Kill()
//	err = s.Close()
//
// It owns the directory in which the processes work and their whole life: nothing
// outlives the process that started it, however that one ends. It reaches the nodes by
// transport/client, as a user would, and knows nothing of what transactions are about.
package testcluster

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/decree-tx/decree/cmd/internal/testcerts"
)

// Supervisor is a directory and the processes that work in it.
type Supervisor struct {
	// set once by New
	dir    string
	binary string
	reaper *reaper

	mu        sync.Mutex
	processes []*Process     // guarded by mu
	closers   []func() error // guarded by mu
}

// New makes the directory, which stays. An empty one stands for a temporary directory,
// which goes with the supervisor unless Keep is called. The binary is that of most of the
// processes. Close the supervisor.
func New(binary, dir string) (*Supervisor, error) {
	binary, err := filepath.Abs(binary)
	if err != nil {
		return nil, err
	}
	s := &Supervisor{binary: binary}
	if s.dir, err = makeDirectory(dir); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(s.work(), 0o755); err != nil {
		return nil, err
	}
	if s.reaper, err = startReaper(s.dir, s.work(), s.Mounts()); err != nil {
		return nil, err
	}
	if dir != "" {
		s.Keep()
	}
	return s, nil
}

// makeDirectory makes one that other accounts can reach: a database server may have to
// run as one.
func makeDirectory(asked string) (string, error) {
	if asked == "" {
		dir, err := os.MkdirTemp("", "decree-")
		if err != nil {
			return "", err
		}
		return dir, os.Chmod(dir, 0o711) // it can be passed, not listed
	}
	dir, err := filepath.Abs(asked)
	if err != nil {
		return "", err
	}
	return dir, os.MkdirAll(dir, 0o755)
}

// work is the directory below which each process has its working directory. The reaper
// knows them by that.
func (s *Supervisor) work() string { return s.Path("run") }

// Path is that of a file in the supervisor's directory.
func (s *Supervisor) Path(name string) string { return filepath.Join(s.dir, name) }

// Dir is the supervisor's directory.
func (s *Supervisor) Dir() string { return s.dir }

// Mounts is the directory for file systems that others mount. Close unmounts them.
func (s *Supervisor) Mounts() string { return s.Path("mnt") }

// Keep leaves the directory where it is after Close: somebody has to find out what went
// wrong.
func (s *Supervisor) Keep() { s.reaper.keepDirectory() }

// Processes are all that were started, in that order.
func (s *Supervisor) Processes() []*Process {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.processes)
}

// Process finds a process by its name; nil where there is none.
func (s *Supervisor) Process(name string) *Process {
	for _, p := range s.Processes() {
		if p.Name() == name {
			return p
		}
	}
	return nil
}

// NewCertificates makes those of a cluster that speaks TLS, each good for so long. They
// are renewed until Close.
func (s *Supervisor) NewCertificates(life time.Duration) (*testcerts.Certificates, error) {
	certs, err := testcerts.New(s.Path("certs"), life)
	if err == nil {
		s.OnClose(certs.Close)
	}
	return certs, err
}

// Start runs the binary under a name with arguments, and its output in a log file of that
// name.
func (s *Supervisor) Start(name string, args ...string) (*Process, error) {
	return s.start(&Process{name: name, args: args})
}

func (s *Supervisor) start(p *Process) (*Process, error) {
	p.supervisor = s
	if p.binary == "" {
		p.binary = s.binary
	}
	if err := os.MkdirAll(p.Dir(), 0o755); err != nil {
		return nil, err
	}
	// Whoever the process dials at once finds it among the processes.
	s.mu.Lock()
	r, started, err := p.ensureRunning()
	if started {
		s.processes = append(s.processes, p)
	}
	s.mu.Unlock()
	if err != nil {
		return nil, err
	}
	return p, p.awaitListening(r)
}

// StartEnded starts every process that has ended, for whatever reason.
func (s *Supervisor) StartEnded() error {
	var errs []error
	for _, p := range s.Processes() {
		errs = append(errs, p.StartEnded())
	}
	return errors.Join(errs...)
}

// Stop ends all processes gracefully, side by side, and tells which did not end so.
func (s *Supervisor) Stop() error {
	processes := s.Processes()
	errs := make([]error, len(processes))
	var stopping sync.WaitGroup
	for i, p := range processes {
		stopping.Go(func() { errs[i] = p.Stop() })
	}
	stopping.Wait()
	return errors.Join(errs...)
}

// OnClose has something closed by Close, after the processes were killed and before
// their directory goes. What is added last is closed first.
func (s *Supervisor) OnClose(close func() error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closers = append(s.closers, close)
}

// Close kills what still runs, closes what belongs to it, and removes the directory
// unless it is kept. A second Close does nothing.
func (s *Supervisor) Close() error {
	var errs []error
	processes := s.Processes()
	for _, p := range processes {
		errs = append(errs, p.Signal(os.Kill))
	}
	s.mu.Lock()
	closers := s.closers
	s.closers = nil
	s.mu.Unlock()
	for _, close := range slices.Backward(closers) {
		errs = append(errs, close())
	}
	errs = append(errs, s.reaper.run())
	for _, p := range processes {
		errs = append(errs, p.Kill()) // returns when it is gone, also where a tracer held it until now
	}
	return errors.Join(errs...)
}

// logTail is how much of each log Logs shows, in bytes.
const logTail = 4096

// Logs is the end of every log file, for people.
func (s *Supervisor) Logs() string { return Logs(s.dir) }

// Logs is that of a supervisor's directory.
func Logs(dir string) string {
	var all strings.Builder
	names, _ := fs.Glob(os.DirFS(dir), "*.log") // The pattern is well formed, and dir is not part of it.
	for _, name := range names {
		if content, err := os.ReadFile(filepath.Join(dir, name)); err == nil {
			fmt.Fprintf(&all, "%s:\n%s\n", name, content[max(0, len(content)-logTail):])
		}
	}
	return all.String()
}
