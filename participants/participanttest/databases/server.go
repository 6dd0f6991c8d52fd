package databases

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// Engine is a kind of database server.
type Engine uint8

// The engines.
const (
	Postgres Engine = iota + 1
	MariaDB
	MySQL
)

func (e Engine) String() string {
	switch e {
	case Postgres:
		return "PostgreSQL"
	case MariaDB:
		return "MariaDB"
	case MySQL:
		return "MySQL"
	default:
		return fmt.Sprintf("invalid(%d)", e)
	}
}

// Options configures a server. The zero value suits most tests.
type Options struct {
	// Dir is the server's directory, which Close removes. It must be empty or not exist. The
	// default is a new temporary directory. The path may have at most MaxDir bytes, and must
	// be accessible to the user that the server runs as.
	Dir string
	// Settings override this package's defaults in the server's configuration file, such as
	// "max_prepared_transactions": "0".
	Settings map[string]string
	// Port, if not 0, makes the server also listen on this port of 127.0.0.1, so that a proxy can
	// sit between it and its clients. The port requires no authentication.
	Port int
	// Fresh runs the installer instead of copying a cached data directory. This is slower, but
	// gives a PostgreSQL server its own system identifier.
	Fresh bool

	standbyOf *Server   // the PostgreSQL server whose base backup becomes the data directory
	snapshot  *Snapshot // becomes the data directory
	sameID    bool      // keep the server_uuid of the snapshot
}

// MaxDir is the maximum length of Options.Dir in bytes. The path of a Unix socket in that directory
// must fit the system's limit of 107 bytes.
const MaxDir = 85

// ErrMissing is the error of Start when this machine lacks a program that the
// server needs.
var ErrMissing = errors.New("database programs are missing")

const (
	// startBound is the timeout for an installation, and for a server to become ready. It allows
	// for crash recovery on a machine that is busy with other tests.
	startBound = 60 * time.Second
	// logTail is how much of a server's log goes into an error, in bytes.
	logTail = 4096
)

// Server is a temporary database server. It is safe for concurrent use. Methods that change its
// state are serialized.
type Server struct {
	engine  engine
	kind    Engine
	account account
	dir     string // holds data, the sockets, the log
	port    int    // 0 for none
	guard   *guard

	mu       sync.Mutex        // guards the fields below
	run      *process          // nil before the first start
	settings map[string]string // override the defaults
	closed   bool
}

// process is one run of the server.
type process struct {
	cmd    *exec.Cmd
	exited chan struct{} // closed once it is reaped; err is set before
	err    error
}

func (p *process) alive() bool {
	select {
	case <-p.exited:
		return false
	default:
		return true
	}
}

// Start starts a new server and returns when it accepts connections. ctx applies only to the start.
// The caller must close the server.
func Start(ctx context.Context, e Engine, o Options) (*Server, error) {
	s, err := start(ctx, e, o)
	if err != nil {
		return nil, fmt.Errorf("start %s: %w", e, err)
	}
	return s, nil
}

func start(ctx context.Context, e Engine, o Options) (*Server, error) {
	engine, err := findEngine(e, o.Port)
	if err != nil {
		return nil, err
	}
	account, err := serverAccount(e)
	if err != nil {
		return nil, err
	}
	s := &Server{engine: engine, kind: e, account: account, port: o.Port, settings: map[string]string{}}
	if s.dir, err = makeDir(o.Dir, tempDir(e), account); err != nil {
		return nil, err
	}
	if s.guard, err = startGuard(s.dir); err != nil {
		return nil, errors.Join(err, os.RemoveAll(s.dir))
	}
	// From here on, the guard cleans up after any failure.
	if err := s.writeFiles(ctx, o); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	if err := s.Restart(ctx); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

// tempDir returns the parent of a server's default directory. PostgreSQL writes hundreds of files for each new
// database, so CI keeps them in memory. MariaDB stays on disk, because it handles its redo log differently in /dev/shm.
func tempDir(e Engine) string {
	if dir := os.Getenv("DECREE_TEST_POSTGRES_DIR"); dir != "" && e == Postgres && os.Getenv("TMPDIR") == "" {
		return dir
	}
	return os.TempDir()
}

// makeDir creates dir, or a new directory in parent if dir is empty. The account owns it.
func makeDir(dir, parent string, a account) (string, error) {
	if dir == "" {
		if len(parent) > MaxDir-len("/decree-db-4294967295") {
			parent = "/tmp"
		}
		made, err := os.MkdirTemp(parent, "decree-db-")
		if err != nil {
			return "", err
		}
		dir = made
	}
	dir, err := filepath.Abs(dir)
	if err != nil {
		return "", err
	}
	if len(dir) > MaxDir {
		return "", fmt.Errorf("directory %s: %d bytes are too long for a socket's path, want at most %d", dir, len(dir), MaxDir)
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return "", err
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return "", err
	}
	if len(entries) > 0 {
		return "", fmt.Errorf("directory %s is not empty", dir)
	}
	return dir, a.chown(dir)
}

func (s *Server) data() string { return filepath.Join(s.dir, "data") }
func (s *Server) log() string  { return filepath.Join(s.dir, "log") }

// writeFiles fills the data directory and writes the configuration.
func (s *Server) writeFiles(ctx context.Context, o Options) error {
	var err error
	switch {
	case o.standbyOf != nil:
		err = fillStandby(ctx, s, o.standbyOf)
	case o.Fresh:
		err = installData(ctx, s)
	case o.snapshot != nil:
		err = o.snapshot.fill(s, o.sameID)
	default:
		err = fill(ctx, s)
	}
	if err != nil {
		return err
	}
	return s.Configure(o.Settings)
}

// Engine is the server's kind.
func (s *Server) Engine() Engine { return s.kind }

// Dir returns the server's directory, which contains its sockets and the file "log".
func (s *Server) Dir() string { return s.dir }

// DSN returns the superuser's connection string for a database. It has the format of libpq and pgx
// for PostgreSQL, and that of go-sql-driver otherwise. There is no password.
func (s *Server) DSN(database string) string { return s.engine.dsn(s.dir, database) }

// DSNAt is like DSN, but connects to a loopback host:port, which is the server's own or that of a
// proxy in front of it.
func (s *Server) DSNAt(address, database string) string { return s.engine.dsnAt(address, database) }

// Create creates a database. The name may contain only lower-case letters, digits and underscores.
func (s *Server) Create(ctx context.Context, database string) error {
	if strings.Trim(database, "abcdefghijklmnopqrstuvwxyz0123456789_") != "" || database == "" {
		return fmt.Errorf("create database %q: want lower-case letters, digits and underscores", database)
	}
	return s.Exec(ctx, "", "CREATE DATABASE "+database)
}

// Exec runs SQL as the superuser, using the server's client program. Each statement runs in its own
// transaction, and the first error stops the rest. An empty database name selects the engine's
// default.
func (s *Server) Exec(ctx context.Context, database, sql string) error {
	_, err := s.Query(ctx, database, sql)
	return err
}

// Query is like Exec, but returns the rows as lines of tab-separated columns.
func (s *Server) Query(ctx context.Context, database, sql string) (string, error) {
	cmd := s.engine.client(ctx, s.dir, database)
	cmd.Env = environment()
	cmd.Stdin = strings.NewReader(sql)
	var out, complaint strings.Builder
	cmd.Stdout, cmd.Stderr = &out, &complaint
	if err := cmd.Run(); err != nil {
		return "", fmt.Errorf("%s: %w: %s", s.kind, errors.Join(err, ctx.Err()), strings.TrimSpace(complaint.String()))
	}
	return strings.TrimSuffix(out.String(), "\n"), nil
}

// environment returns the environment for all programs that this package starts. It omits the
// user's own database settings.
func environment() []string {
	return []string{"PATH=" + os.Getenv("PATH"), "LC_ALL=C", "TZ=UTC"}
}

var errClosed = errors.New("the server is closed")

// Restart starts the server again, on the same data and socket, after Kill or
// Stop, and returns when it takes connections.
func (s *Server) Restart(ctx context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.closed:
		return errClosed
	case s.run != nil && s.run.alive():
		return errors.New("the server is running")
	}
	s.engine.removeStale(s.dir)
	if s.kind == MariaDB && s.run != nil {
		if err := s.cutStaleRedo(); err != nil {
			return fmt.Errorf("inspect the redo log: %w", err)
		}
	}
	run, err := s.launch()
	if err != nil {
		return err
	}
	s.run = run
	ctx, cancel := context.WithTimeout(ctx, startBound)
	defer cancel()
	if err := s.awaitReady(ctx, run); err != nil {
		return errors.Join(err, s.kill())
	}
	return nil
}

// launch starts the server process. The guard identifies the process by its working directory,
// which is set before the program starts.
func (s *Server) launch() (*process, error) {
	log, err := os.OpenFile(s.log(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, err
	}
	defer log.Close()
	cmd := s.engine.server(s.dir)
	cmd.Dir, cmd.Env = s.data(), environment()
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = s.account.process()
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	p := &process{cmd: cmd, exited: make(chan struct{})}
	go func() {
		defer close(p.exited)
		p.err = cmd.Wait()
	}()
	return p, nil
}

func (s *Server) awaitReady(ctx context.Context, run *process) error {
	err := poll.Wait(ctx, "the server to be ready", func() (bool, error) {
		select {
		case <-run.exited:
			return false, fmt.Errorf("the server ended: %v", run.err)
		default:
			return s.engine.ready(s.dir, run.cmd.Process.Pid), nil
		}
	})
	if err != nil {
		return fmt.Errorf("%w; its log ends so:\n%s", err, s.Log())
	}
	return nil
}

// Log returns the end of the server's log.
func (s *Server) Log() string {
	text, err := os.ReadFile(s.log())
	if err != nil {
		return err.Error()
	}
	return string(text[max(0, len(text)-logTail):])
}

// running returns the server's process, or an error if it is not running. The caller must hold mu.
func (s *Server) running() (*process, error) {
	switch {
	case s.closed:
		return nil, errClosed
	case s.run == nil || !s.run.alive():
		return nil, errors.New("the server is not running")
	}
	return s.run, nil
}

// Kill sends SIGKILL to all the server's processes at once. This resembles a machine crash, except
// that unsynced writes survive in the operating system's cache. Kill therefore does not test that
// the server syncs them; its settings ensure that.
func (s *Server) Kill() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, err := s.running(); err != nil {
		return err
	}
	return s.kill()
}

// kill implements Kill. The caller must hold mu.
func (s *Server) kill() error {
	if err := s.guard.command("kill"); err != nil {
		return err
	}
	<-s.run.exited
	return nil
}

// Stop shuts the server down cleanly. Clients are disconnected, and prepared transactions are kept.
// Stop waits for the server to exit. If ctx ends first, the shutdown continues.
func (s *Server) Stop(ctx context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	run, err := s.running()
	if err != nil {
		return err
	}
	if err := run.cmd.Process.Signal(s.engine.stopSignal()); err != nil {
		return err
	}
	select {
	case <-run.exited:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("the server has not stopped: %w", ctx.Err())
	}
}

// Suspend sends SIGSTOP to all the server's processes, to simulate a hung machine. Connections stay
// open but get no response.
func (s *Server) Suspend() error { return s.signal("suspend") }

// Resume undoes Suspend.
func (s *Server) Resume() error { return s.signal("resume") }

func (s *Server) signal(order string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, err := s.running(); err != nil {
		return err
	}
	return s.guard.command(order)
}

// Close kills the server and removes its directory. A second Close does nothing.
func (s *Server) Close() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return nil
	}
	s.closed = true
	err := s.guard.stop()
	if s.run != nil {
		<-s.run.exited
	}
	if err == nil {
		return nil
	}
	return errors.Join(err, os.RemoveAll(s.dir))
}
