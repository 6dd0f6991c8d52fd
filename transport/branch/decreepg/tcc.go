package decreepg

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/decree-tx/decree/transport/branch"
	"github.com/decree-tx/decree/transport/branch/internal/sqlbranch"
)

// NewTCC returns a server for a service that keeps its data in the pool's database. It
// blocks while it creates any missing barrier tables, and returns an error if the
// database's settings could lose a vote in a crash. The caller must close the pool after
// the server has stopped. Several processes of one service can share a database, but
// different services need separate databases or separate schemas in their search_path.
//
// Each call uses one connection for its transaction, so the size of the pool limits the
// number of concurrent calls.
func NewTCC(ctx context.Context, pool *pgxpool.Pool, service branch.TCC[pgx.Tx], c branch.Config) (*branch.Server, error) {
	if err := migrate(ctx, pool); err != nil {
		return nil, fmt.Errorf("set up the barrier tables: %w", err)
	}
	return branch.NewTCC(&barrier{pool}, service, c)
}

// The primary key orders a cluster's branches by age, because a txid starts with a timestamp and
// PostgreSQL compares UUIDs bytewise. The partial index contains only prepared branches, so it
// stays small.
var tccTables = []string{
	`CREATE TABLE IF NOT EXISTS decree_tcc (
  cluster text COLLATE "C" NOT NULL,
  txid uuid NOT NULL,
  branch int NOT NULL,
  state text NOT NULL DEFAULT '',
  digest bytea,
  payload bytea,
  reason text NOT NULL DEFAULT '',
  changed timestamptz NOT NULL DEFAULT now(),
  PRIMARY KEY (cluster, txid, branch)
)`,
	`CREATE INDEX IF NOT EXISTS decree_tcc_open ON decree_tcc (cluster, txid, branch) WHERE state = 'prepared'`,
	`CREATE TABLE IF NOT EXISTS decree_tcc_fence (
  cluster text COLLATE "C" PRIMARY KEY,
  epoch bigint NOT NULL,
  horizon bigint NOT NULL
)`,
	`CREATE TABLE IF NOT EXISTS decree_tcc_schema (
  one boolean PRIMARY KEY CHECK (one),
  version int NOT NULL
)`,
	`INSERT INTO decree_tcc_schema (one, version) VALUES (true, 1) ON CONFLICT (one) DO NOTHING`,
}

// tablesLock is an arbitrary advisory lock key that serializes migrations. IF NOT EXISTS alone does
// not stop two processes from creating a table concurrently.
const tablesLock = 6009914532138

// migrate checks the fsync setting, creates any missing tables and checks their version, in one
// transaction.
func migrate(ctx context.Context, pool *pgxpool.Pool) error {
	return pgx.BeginTxFunc(ctx, pool, pgx.TxOptions{AccessMode: pgx.ReadWrite}, func(tx pgx.Tx) error {
		var fsync string
		if err := tx.QueryRow(ctx, "SHOW fsync").Scan(&fsync); err != nil {
			return err
		}
		if fsync != "on" {
			return errors.New("the server runs with fsync = off, so a power failure could lose votes; set fsync = on in postgresql.conf")
		}
		if _, err := tx.Exec(ctx, "SELECT pg_advisory_xact_lock($1)", tablesLock); err != nil {
			return err
		}
		// Run DDL only if necessary, because the role may lack the privilege to create tables.
		version, err := versionOf(ctx, tx)
		if err == nil && version == 0 {
			for _, statement := range tccTables {
				if _, err := tx.Exec(ctx, statement); err != nil {
					return err
				}
			}
			version, err = versionOf(ctx, tx)
		}
		if err != nil {
			return err
		}
		return sqlbranch.CheckVersion(version)
	})
}

// versionOf returns the version of the barrier tables, or 0 if they do not exist.
func versionOf(ctx context.Context, tx pgx.Tx) (version int, err error) {
	var exists bool
	if err := tx.QueryRow(ctx, "SELECT to_regclass('decree_tcc_schema') IS NOT NULL").Scan(&exists); err != nil || !exists {
		return 0, err
	}
	err = tx.QueryRow(ctx, "SELECT version FROM decree_tcc_schema").Scan(&version)
	return version, err
}
