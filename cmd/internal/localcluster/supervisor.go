// Package localcluster runs clusters of real processes on this machine, for "decree bench" and for
// tests. Each node and participant service has a log file, and can be killed, paused and restarted.
//
// A typical use looks like this:
//
//	s, err := localcluster.New("bin/decree", "") // a directory, and a reaper over it
//	c, err := s.StartCluster(localcluster.Config{})
//	vault, err := c.StartParticipant("vault", "participant", "kv", "--path", s.Path("vault.db"))
//	err = c.Register(ctx, vault.Registration())
//	leader, epoch, err := c.AwaitLeader(ctx, 0, nil)
//	err = leader.Kill()
//	err = s.Close()
//
// The package manages the processes and their directory. No child outlives the process that started
// it, however that process ends. The package reaches the nodes through transport/client, as a user
// would, and is independent of the workload.
package localcluster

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

// New returns a supervisor, which the caller must close. It creates dir and keeps it after Close.
// If dir is empty, it uses a temporary directory that Close removes unless Keep was called. binary
// is the default program for the processes.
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

// makeDirectory creates a directory that other users can enter, because a database server may run
// as another user.
func makeDirectory(asked string) (string, error) {
	if asked == "" {
		dir, err := os.MkdirTemp("", "decree-")
		if err != nil {
			return "", err
		}
		return dir, os.Chmod(dir, 0o711) // Others can enter it but not list it.
	}
	dir, err := filepath.Abs(asked)
	if err != nil {
		return "", err
	}
	return dir, os.MkdirAll(dir, 0o755)
}

// work returns the parent of all working directories. The reaper identifies the processes by it.
func (s *Supervisor) work() string { return s.Path("run") }

// Path returns the path of a file in the supervisor's directory.
func (s *Supervisor) Path(name string) string { return filepath.Join(s.dir, name) }

// Dir is the supervisor's directory.
func (s *Supervisor) Dir() string { return s.dir }

// Mounts is the directory for file systems that others mount. Close unmounts them.
func (s *Supervisor) Mounts() string { return s.Path("mnt") }

// Keep preserves the directory after Close, for debugging.
func (s *Supervisor) Keep() { s.reaper.keepDirectory() }

// Processes returns all processes in the order in which they were started.
func (s *Supervisor) Processes() []*Process {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.processes)
}

// Process returns the process with the given name, or nil.
func (s *Supervisor) Process(name string) *Process {
	for _, p := range s.Processes() {
		if p.Name() == name {
			return p
		}
	}
	return nil
}

// NewCertificates creates a cluster's certificates with the given lifetime, and renews them until
// Close.
func (s *Supervisor) NewCertificates(life time.Duration) (*testcerts.Certificates, error) {
	certs, err := testcerts.New(s.Path("certs"), life)
	if err == nil {
		s.OnClose(certs.Close)
	}
	return certs, err
}

// Start runs the binary with args. name identifies the process and its log file.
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
	// Hold the lock during the launch, so that a proxy that the process dials immediately finds it
	// in the list.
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

// Stop stops all processes concurrently, and reports those that did not stop gracefully.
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

// OnClose registers a function that Close calls after killing the processes and before removing
// their directory. The functions run in reverse order.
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
		errs = append(errs, p.Kill()) // Waits for the exit, which a tracer may have delayed.
	}
	return errors.Join(errs...)
}

// logTail is how much of each log Logs shows, in bytes.
const logTail = 4096

// Logs returns the tail of every log file, for display.
func (s *Supervisor) Logs() string { return Logs(s.dir) }

// Logs returns the tail of every log file in a supervisor's directory.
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
