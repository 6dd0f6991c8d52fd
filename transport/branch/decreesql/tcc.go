package decreesql

import (
	"context"
	"database/sql"
	"errors"
	"fmt"

	"github.com/decree-tx/decree/transport/branch"
	"github.com/decree-tx/decree/transport/branch/internal/sqlbranch"
)

// NewTCC returns a server for a service that keeps its data in db. It blocks while it
// creates any missing barrier tables, and returns an error if the database's settings
// could lose a vote in a crash. The caller must close db after the server has stopped.
// Several processes of one service can share a database, but different services need
// separate databases.
//
// Each call uses one connection for its transaction, so db's MaxOpenConns limits the
// number of concurrent calls.
func NewTCC(ctx context.Context, db *sql.DB, service branch.TCC[*sql.Tx], c branch.Config) (*branch.Server, error) {
	if err := migrate(ctx, db); err != nil {
		return nil, fmt.Errorf("set up the barrier tables: %w", err)
	}
	return branch.NewTCC(&barrier{db}, service, c)
}

// The cluster ID is VARBINARY so that it is compared bytewise; most text collations ignore trailing
// spaces. The primary key orders a cluster's branches by age, because a txid starts with a
// timestamp. The secondary index starts with the state, so that prepared branches are adjacent.
var tccTables = []string{
	`CREATE TABLE IF NOT EXISTS decree_tcc (
  cluster VARBINARY(255) NOT NULL,
  txid CHAR(36) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  branch INT NOT NULL,
  state VARCHAR(16) CHARACTER SET ascii COLLATE ascii_bin NOT NULL DEFAULT '',
  digest BINARY(32) NULL,
  payload LONGBLOB NULL,
  reason VARCHAR(512) CHARACTER SET utf8mb4 NOT NULL DEFAULT '',
  changed TIMESTAMP(3) NOT NULL DEFAULT CURRENT_TIMESTAMP(3) ON UPDATE CURRENT_TIMESTAMP(3),
  PRIMARY KEY (cluster, txid, branch),
  KEY decree_tcc_open (state, cluster, txid, branch)
) ENGINE=InnoDB COMMENT='decree: what became of each branch'`,
	`CREATE TABLE IF NOT EXISTS decree_tcc_fence (
  cluster VARBINARY(255) NOT NULL PRIMARY KEY,
  epoch BIGINT UNSIGNED NOT NULL,
  horizon BIGINT NOT NULL
) ENGINE=InnoDB COMMENT='decree: the highest epoch and horizon heard of'`,
	`CREATE TABLE IF NOT EXISTS decree_tcc_schema (
  one TINYINT NOT NULL PRIMARY KEY CHECK (one = 1),
  version INT NOT NULL
) ENGINE=InnoDB COMMENT='decree: the version of these tables'`,
	`INSERT IGNORE INTO decree_tcc_schema (one, version) VALUES (1, 1)`,
}

// migrate checks the server's settings, creates any missing tables and checks their version. Each
// statement is idempotent, so several processes can run it concurrently.
func migrate(ctx context.Context, db *sql.DB) error {
	if err := checkSettings(ctx, db); err != nil {
		return err
	}
	// Run DDL only if necessary, because the user may lack the privilege to create tables.
	const versionQuery = "SELECT version FROM decree_tcc_schema"
	var version int
	err := db.QueryRowContext(ctx, versionQuery).Scan(&version)
	if is(err, noSuchTable) || errors.Is(err, sql.ErrNoRows) {
		for _, statement := range tccTables {
			if _, err := db.ExecContext(ctx, statement); err != nil {
				return err
			}
		}
		// Another process may have inserted the row, and a snapshot can be older than that commit.
		err = db.QueryRowContext(ctx, versionQuery+" LOCK IN SHARE MODE").Scan(&version)
	}
	if err != nil {
		return err
	}
	return sqlbranch.CheckVersion(version)
}

// checkSettings reports every server setting that would break the barrier's guarantees.
func checkSettings(ctx context.Context, db *sql.DB) error {
	var flush, onTimeout int
	var logBin, sync, autocommit, nulls int
	err := db.QueryRowContext(ctx, "SELECT @@innodb_flush_log_at_trx_commit, @@innodb_rollback_on_timeout, @@log_bin, @@sync_binlog, @@autocommit,"+
		" @@sql_mode LIKE '%EMPTY_STRING_IS_NULL%'").Scan(&flush, &onTimeout, &logBin, &sync, &autocommit, &nulls)
	if err != nil {
		return err
	}
	var problems []error
	if flush != 1 {
		problems = append(problems, fmt.Errorf("innodb_flush_log_at_trx_commit is %d, so a power failure could lose votes; set it to 1", flush))
	}
	if logBin == 1 && sync != 1 {
		problems = append(problems, fmt.Errorf("sync_binlog is %d while log_bin is on, so a power failure could lose votes; set it to 1", sync))
	}
	if onTimeout != 0 {
		problems = append(problems, errors.New("innodb_rollback_on_timeout is on, so a lock timeout would roll back the transaction while a function is using it; set it to 0"))
	}
	if autocommit != 1 {
		problems = append(problems, errors.New("autocommit is off, so updates to the fence would never commit or release their locks; set it to 1 in the server's configuration or in the data source name"))
	}
	if nulls != 0 {
		problems = append(problems, errors.New("sql_mode has EMPTY_STRING_IS_NULL, which prevents the barrier from writing its rows; remove it in the server's configuration or in the data source name"))
	}
	return errors.Join(problems...)
}
