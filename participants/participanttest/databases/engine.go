package databases

import (
	"context"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// engine has the operations that differ between kinds of server. dir is always the server's
// directory, and the data is in its "data" subdirectory.
type engine interface {
	// version returns the version that the server program reports. It identifies the template.
	version(ctx context.Context) (string, error)
	// install returns the command that initializes an empty data directory.
	install(ctx context.Context, dir string) *exec.Cmd
	// configuration returns the configuration file to write before the start. settings override
	// this package's defaults.
	configuration(dir string, settings map[string]string) (path, text string)
	// server returns the command that runs the server in the foreground.
	server(dir string) *exec.Cmd
	// removeStale removes files from a killed server that could prevent the next start.
	removeStale(dir string)
	// ready reports whether the process takes connections.
	ready(dir string, pid int) bool
	dsn(dir, database string) string
	// dsnAt is dsn over TCP.
	dsnAt(address, database string) string
	// client returns a command that reads SQL from standard input and stops at the first error.
	client(ctx context.Context, dir, database string) *exec.Cmd
	stopSignal() os.Signal
}

// findEngine locates an engine's programs. If port is not 0, the server also listens on that
// loopback port.
func findEngine(e Engine, port int) (engine, error) {
	switch e {
	case Postgres:
		return findPostgres(port)
	case MariaDB:
		return findMariaDB(port)
	case MySQL:
		return findMySQL(port)
	default:
		return nil, fmt.Errorf("engine %s: want Postgres, MariaDB or MySQL", e)
	}
}

// Installed reports whether this machine has an engine's programs.
func Installed(e Engine) bool {
	_, err := findEngine(e, 0)
	return err == nil
}

// loopback is the address of servers that listen on TCP.
const loopback = "127.0.0.1"

// program finds a program in the directories, in PATH, or where distributions
// keep the programs of daemons.
func program(name string, dirs ...string) (string, error) {
	for _, dir := range dirs {
		if path, err := exec.LookPath(filepath.Join(dir, name)); err == nil {
			return path, nil
		}
	}
	if path, err := exec.LookPath(name); err == nil {
		return path, nil
	}
	for _, dir := range []string{"/usr/sbin", "/usr/local/sbin"} {
		if path, err := exec.LookPath(filepath.Join(dir, name)); err == nil {
			return path, nil
		}
	}
	return "", fmt.Errorf("%w: %s", ErrMissing, name)
}

// newestFirst sorts directories like /usr/lib/postgresql/15/bin by their number.
func newestFirst(dirs []string) []string {
	number := func(dir string) float64 {
		n, _ := strconv.ParseFloat(filepath.Base(filepath.Dir(dir)), 64) // 0 if it is not a number
		return n
	}
	slices.SortFunc(dirs, func(a, b string) int { return int(number(b) - number(a)) })
	return dirs
}

func versionOf(ctx context.Context, path string) (string, error) {
	out, err := exec.CommandContext(ctx, path, "--version").Output()
	if err != nil {
		return "", fmt.Errorf("%s --version: %w", path, err)
	}
	return strings.TrimSpace(string(out)), nil
}

// lines formats settings as a configuration file. theirs overrides ours.
func lines(format string, ours, theirs map[string]string) string {
	all := maps.Clone(ours)
	maps.Copy(all, theirs)
	var b strings.Builder
	for _, name := range slices.Sorted(maps.Keys(all)) {
		fmt.Fprintf(&b, format+"\n", name, all[name])
	}
	return b.String()
}
