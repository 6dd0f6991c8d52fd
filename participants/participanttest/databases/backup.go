package databases

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// serverUUIDFile is the file in MySQL's data directory that holds its server_uuid.
const serverUUIDFile = "auto.cnf"

// Snapshot is a copy of a running server's files at one moment, like a snapshot of its volume. It
// includes the transactions that were prepared at that moment.
type Snapshot struct {
	kind     Engine
	dir      string
	serverID string // empty for PostgreSQL
}

// Snapshot suspends the server while it copies its files to dir, which must not exist yet. The
// caller removes dir.
func (s *Server) Snapshot(ctx context.Context, dir string) (_ *Snapshot, err error) {
	c := &Snapshot{kind: s.kind, dir: dir}
	if s.kind != Postgres {
		if c.serverID, err = s.Query(ctx, "", "SELECT @@server_id"); err != nil {
			return nil, err
		}
	}
	if err := s.Suspend(); err != nil {
		return nil, err
	}
	if err := errors.Join(copyData(s.data(), dir, account{}, s.kind == MySQL), s.Resume()); err != nil {
		return nil, fmt.Errorf("take a snapshot of %s: %w", s.kind, err)
	}
	return c, nil
}

// RestoreForTest is [PrimaryForTest] on a copy of the snapshot. The server has the timeline,
// server_id and server_uuid of the original, so nothing but its data shows that it was restored.
func (c *Snapshot) RestoreForTest(t TB, o Options) *Server {
	t.Helper()
	o = replicated(t, c.kind, o)
	o.snapshot, o.sameID = c, true
	if c.kind != Postgres {
		o.Settings["server_id"] = c.serverID
	}
	return ForTest(t, c.kind, o)
}

// ReplicaForTest is like the function [ReplicaForTest], but a MySQL or MariaDB replica starts from
// the snapshot instead of replaying the whole binary log. Take the snapshot while the primary is idle.
func (c *Snapshot) ReplicaForTest(t TB, primary *Server, o Options) *Server {
	t.Helper()
	o.snapshot = c
	return ReplicaForTest(t, primary, o)
}

func (c *Snapshot) fill(s *Server, sameID bool) error {
	if err := copyData(c.dir, s.data(), s.account, sameID && c.kind == MySQL); err != nil || c.kind != MariaDB {
		return err
	}
	// The server recovers as it does after a crash. cutStaleRedo reports to the log, which must exist.
	if err := os.WriteFile(s.log(), nil, 0o600); err != nil {
		return err
	}
	return s.cutStaleRedo()
}

func copyData(from, to string, a account, withUUID bool) error {
	if err := copyTree(from, to, a); err != nil || !withUUID {
		return err
	}
	target := filepath.Join(to, serverUUIDFile)
	return errors.Join(copyFile(filepath.Join(from, serverUUIDFile), target), a.chown(target))
}

// Tool runs one of the server's client programs as the superuser, such as pg_restore or mariadb-import, and returns
// its output.
func (s *Server) Tool(ctx context.Context, name, database string, args ...string) (string, error) {
	connect := []string{"--no-defaults", "--user=root", "--socket=" + filepath.Join(s.dir, mariadbSocket)}
	if s.kind == Postgres {
		connect = []string{"--dbname=" + s.DSN(database)}
	} else if database != "" {
		args = append(args, database)
	}
	path, err := program(name, filepath.Dir(s.engine.client(ctx, s.dir, database).Path))
	if err != nil {
		return "", err
	}
	cmd := exec.CommandContext(ctx, path, append(connect, args...)...)
	cmd.Env = environment()
	out, err := cmd.CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%s: %w: %s", name, err, out)
	}
	return string(out), nil
}

// Dump returns a consistent dump of a database from pg_dump, mariadb-dump or mysqldump. Pass it to
// [Server.Exec] to load it, which replaces the tables that already exist. The flags go to the program.
func (s *Server) Dump(ctx context.Context, database string, flags ...string) (string, error) {
	var name, sibling string
	args := []string{"--no-defaults", "--user=root", "--socket=" + filepath.Join(s.dir, mariadbSocket), "--single-transaction", "--hex-blob", database}
	switch e := s.engine.(type) {
	case postgres:
		name, sibling, args = "pg_dump", e.psql, []string{"--clean", "--if-exists", "--dbname=" + s.DSN(database)}
	case mariadb:
		name, sibling = "mariadb-dump", e.shell
	case mysql:
		name, sibling, args = "mysqldump", e.shell, append(args, "--set-gtid-purged=OFF")
	default:
		return "", fmt.Errorf("dump a server that Patroni manages: %w", errors.ErrUnsupported)
	}
	path, err := program(name, filepath.Dir(sibling))
	if err != nil {
		return "", err
	}
	var stderr strings.Builder
	cmd := exec.CommandContext(ctx, path, append(args, flags...)...)
	cmd.Env, cmd.Stderr = environment(), &stderr
	dump, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s: %w: %s", name, err, &stderr)
	}
	return string(dump), nil
}

// StreamLog copies the server's WAL or binary log as a backup tool does, through a replication connection. It returns
// once the tool is connected. The tool runs until stop is called.
func (s *Server) StreamLog(ctx context.Context) (stop func(), err error) {
	dir, err := os.MkdirTemp(s.dir, "stream-")
	if err != nil {
		return nil, err
	}
	var name, sibling string
	args := []string{"--no-defaults", "--user=root", "--socket=" + filepath.Join(s.dir, mariadbSocket), "--read-from-remote-server", "--raw", "--stop-never"}
	connected := "SELECT COUNT(*) > 0 FROM information_schema.processlist WHERE command LIKE 'Binlog Dump%'"
	switch e := s.engine.(type) {
	case postgres:
		name, sibling, args = "pg_receivewal", e.psql, []string{"--directory=.", "--no-sync", "--dbname=" + s.DSN("")}
		connected = "SELECT count(*) FROM pg_stat_replication WHERE application_name = 'pg_receivewal'"
	case mariadb:
		name, sibling, args = "mariadb-binlog", e.shell, append(args, "binlog.000001")
	case mysql:
		name, sibling, args = "mysqlbinlog", e.shell, append(args, "binlog.000001")
	default:
		return nil, fmt.Errorf("read the log of a server that Patroni manages: %w", errors.ErrUnsupported)
	}
	path, err := program(name, filepath.Dir(sibling))
	if err != nil {
		return nil, err
	}
	cmd := exec.CommandContext(ctx, path, args...)
	cmd.Dir, cmd.Env = dir, environment()
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	stop = func() {
		_ = cmd.Process.Kill() // It may have ended with its connection.
		_ = cmd.Wait()
	}
	if err := s.await(ctx, name+" to connect", connected); err != nil {
		stop()
		return nil, err
	}
	return stop, nil
}
