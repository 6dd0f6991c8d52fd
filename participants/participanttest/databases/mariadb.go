package databases

import (
	"context"
	"io"
	"maps"
	"net"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"time"
)

// mariadbSettings give full durability and high concurrency with little memory. The binary log is
// off, which is the default.
var mariadbSettings = map[string]string{
	"max_connections":                "400", // as for PostgreSQL, plus sessions that are waiting to be killed
	"innodb_buffer_pool_size":        "64M",
	"innodb_log_file_size":           "32M",
	"innodb_flush_log_at_trx_commit": "1",
	"character_set_server":           "utf8mb4",
	"default_time_zone":              "+00:00",
	"skip_networking":                "ON",
	"skip_name_resolve":              "ON",
}

type mariadb struct {
	installer, daemon, shell string
	port                     int // 0 for none
}

func findMariaDB(port int) (engine, error) {
	m := mariadb{port: port}
	var err error
	if m.daemon, err = daemon("mariadbd"); err != nil {
		return nil, err
	}
	if m.installer, err = program("mariadb-install-db"); err != nil {
		return nil, err
	}
	if m.shell, err = program("mariadb"); err != nil {
		return nil, err
	}
	return m, nil
}

// daemon finds a server program and resolves symbolic links, because the server's message files are
// relative to its real path.
func daemon(name string) (string, error) {
	path, err := program(name)
	if err != nil {
		return "", err
	}
	return filepath.EvalSymlinks(path)
}

// base returns the --basedir flag, which overrides the path that was compiled into the server.
func (m mariadb) base() string { return "--basedir=" + filepath.Dir(filepath.Dir(m.daemon)) }

func (m mariadb) version(ctx context.Context) (string, error) { return versionOf(ctx, m.daemon) }

func (m mariadb) install(ctx context.Context, dir string) *exec.Cmd {
	// Each server needs its own tmpdir, because a starting server deletes the temporary tables
	// there, including those of another server's installer. A small redo log makes the template
	// faster to copy, and the server resizes it at startup.
	return exec.CommandContext(ctx, m.installer, "--no-defaults", m.base(), "--datadir="+filepath.Join(dir, "data"), "--tmpdir="+dir,
		"--auth-root-authentication-method=normal", "--skip-test-db", "--skip-name-resolve",
		"--innodb-log-file-size=4M")
}

const mariadbSocket = "mariadb.sock"

func (m mariadb) configuration(dir string, settings map[string]string) (path, text string) {
	return m.optionFile(dir, "mariadbd", mariadbSettings, settings)
}

// optionFile is the configuration of a server that speaks MySQL's protocol.
func (m mariadb) optionFile(dir, section string, ours, theirs map[string]string) (path, text string) {
	own := map[string]string{
		"datadir":  filepath.Join(dir, "data"),
		"socket":   filepath.Join(dir, mariadbSocket),
		"pid_file": filepath.Join(dir, "pid"),
		"tmpdir":   dir,
	}
	if m.port != 0 {
		own["skip_networking"], own["bind_address"], own["port"] = "OFF", loopback, strconv.Itoa(m.port)
	}
	maps.Copy(own, theirs)
	return filepath.Join(dir, "my.cnf"), "[" + section + "]\n" + lines("%s = %s", ours, own)
}

func (m mariadb) server(dir string) *exec.Cmd {
	return exec.Command(m.daemon, "--defaults-file="+filepath.Join(dir, "my.cnf"), m.base())
}

func (m mariadb) removeStale(dir string) {
	os.Remove(filepath.Join(dir, mariadbSocket))
}

// ready checks for the handshake packet that the server sends to a new client. The packet begins
// with the protocol version, 10.
func (m mariadb) ready(dir string, _ int) bool {
	conn, err := net.DialTimeout("unix", filepath.Join(dir, mariadbSocket), time.Second)
	if err != nil {
		return false
	}
	defer conn.Close()
	const header, protocol = 4, 10
	var greeting [header + 1]byte
	if conn.SetDeadline(time.Now().Add(time.Second)) != nil {
		return false
	}
	_, err = io.ReadFull(conn, greeting[:])
	return err == nil && greeting[header] == protocol
}

func (m mariadb) dsn(dir, database string) string {
	return "root@unix(" + filepath.Join(dir, mariadbSocket) + ")/" + url.PathEscape(database)
}

func (m mariadb) dsnAt(address, database string) string {
	return "root@tcp(" + address + ")/" + url.PathEscape(database)
}

func (m mariadb) client(ctx context.Context, dir, database string) *exec.Cmd {
	args := []string{"--no-defaults", "--user=root", "--socket=" + filepath.Join(dir, mariadbSocket),
		"--batch", "--skip-column-names"}
	if filepath.Base(m.shell) == "mariadb" { // Since 11.4 it demands TLS, which a test may have turned off.
		args = append(args, "--skip-ssl")
	}
	if database != "" {
		args = append(args, "--database="+database)
	}
	return exec.CommandContext(ctx, m.shell, args...)
}

func (m mariadb) stopSignal() os.Signal { return syscall.SIGTERM }
