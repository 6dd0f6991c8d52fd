package databases

import (
	"context"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
)

// mysqlSettings correspond to mariadbSettings. The binary log, which MySQL enables by default, is
// off unless a test sets log_bin.
var mysqlSettings = map[string]string{
	"max_connections":                "400",
	"innodb_buffer_pool_size":        "64M",
	"innodb_redo_log_capacity":       "32M",
	"innodb_flush_log_at_trx_commit": "1",
	"default_time_zone":              "+00:00",
	"skip_networking":                "ON",
	"skip_name_resolve":              "OFF", // lets 127.0.0.1 match root@localhost, which needs no DNS lookup
	"mysqlx":                         "OFF",
	"secure_file_priv":               "NULL",
	// By default these take a third of its memory.
	"innodb_log_buffer_size":                                 "4M",
	"performance_schema_digests_size":                        "100",
	"performance_schema_error_size":                          "0",
	"performance_schema_events_statements_history_long_size": "100",
}

// mysql embeds mariadb, because their clients, sockets and files are similar.
type mysql struct{ mariadb }

func findMySQL(port int) (engine, error) {
	m := mysql{mariadb{port: port}}
	var err error
	if m.daemon, err = daemon("mysqld"); err != nil {
		return nil, err
	}
	if filepath.Base(m.daemon) == "mariadbd" { // MariaDB also installs itself as mysqld.
		return nil, fmt.Errorf("%w: mysqld: the first in PATH is MariaDB's", ErrMissing)
	}
	if m.shell, err = program("mysql"); err != nil {
		return nil, err
	}
	return m, nil
}

func (m mysql) install(ctx context.Context, dir string) *exec.Cmd {
	return exec.CommandContext(ctx, m.daemon, "--no-defaults", m.base(), "--initialize-insecure", "--datadir="+filepath.Join(dir, "data"),
		"--tmpdir="+dir, "--innodb-redo-log-capacity=8M")
}

func (m mysql) configuration(dir string, settings map[string]string) (path, text string) {
	ours := maps.Clone(mysqlSettings)
	if settings["log_bin"] == "" {
		ours["skip_log_bin"] = "ON"
	}
	return m.optionFile(dir, "mysqld", ours, settings)
}

func (m mysql) removeStale(dir string) {
	m.mariadb.removeStale(dir)
	os.Remove(filepath.Join(dir, mariadbSocket+".lock"))
}
