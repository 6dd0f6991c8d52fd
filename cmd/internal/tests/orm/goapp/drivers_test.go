package main

// These tests cover the ways in which a branch's transaction can end early.

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"maps"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/participants/mysql/mysqlerr"
	"github.com/decree-tx/decree/transport/branch/decreesql"
)

// runSQL is like run, but uses database/sql.
func (s *shopTest) runSQL(ctx context.Context, o decreesql.Options, id int64, work func(table) error) error {
	_, _, err := decreesql.Transact(ctx, s.decree, only(s.pools.dbs, []string{"orders", s.other}), o,
		func(ctx context.Context, tx *decreesql.Tx) (any, error) {
			if err := (sqlTable{db: tx.DB("orders")}).insert(ctx, id, "tea"); err != nil {
				return nil, err
			}
			return nil, work(sqlTable{tx.DB(s.other), s.pools.mysql[s.other]})
		})
	return err
}

// openOther opens another pool for the other database.
func (s *shopTest) openOther(t *testing.T, driver string) *sql.DB {
	db, err := sql.Open(driver, os.Getenv(strings.ToUpper(s.other)+"_DSN"))
	check(t, err)
	db.SetMaxOpenConns(1)
	t.Cleanup(func() { check(t, db.Close()) })
	return db
}

func (s *shopTest) testDriver(t *testing.T, driver string) {
	original := s.pools.dbs
	defer func() { s.pools.dbs = original }()
	s.pools.dbs = maps.Clone(original)
	s.pools.dbs[s.other] = s.openOther(t, driver)
	t.Run("raw end", s.testRawEnd)
	t.Run("cancellation", s.testCancellation)
	t.Run("lock timeout", func(t *testing.T) { s.testLockTimeout(t, s.openOther(t, driver)) })
}

func (s *shopTest) testRawEnd(t *testing.T) {
	ends := map[string]bool{"COMMIT": true, "rollback": true, "COMMIT AND CHAIN": true, "SELECT '; COMMIT'": false}
	if !s.pools.mysql[s.other] {
		const function = "CREATE OR REPLACE FUNCTION one() RETURNS int BEGIN ATOMIC SELECT CASE WHEN true THEN 1 END; END"
		maps.Copy(ends, map[string]bool{
			"ROLLBACK; INSERT INTO item VALUES (0, 'alone'); COMMIT; BEGIN": true,

			"/* a /* b */ c */ -- d\n;; End":        true,
			`SELECT '\'; ABORT`:                     true,
			`SELECT E'\\', 1 AS a$$; ROLLBACK WORK`: true,
			"PREPARE TRANSACTION 'mine'":            true,
			function + "; END":                      true,
			function:                                false,
			"DO $a$ BEGIN PERFORM $$;$$; END $a$":   false,
			`SELECT E'''\'; END' AS "; END"`:        false,
			"SELECT E'a'\n'\\'; END' -- ; END":      false,
			"SAVEPOINT a; ROLLBACK WORK /**/ TO a":  false,
		})
	}
	for statement, aborts := range ends {
		id := s.newID()
		err := s.runSQL(t.Context(), decreesql.Options{}, id, func(other table) error {
			_ = other.exec(t.Context(), statement)
			_ = other.insert(t.Context(), id, "tea")
			return nil
		})
		if (err != nil) != aborts {
			t.Errorf("after %q, the block returned %v", statement, err)
		}
		s.wantRow(t, id, !aborts)
	}
	s.wantRow(t, 0, false)
}

// The function is still running when the pool's only connection writes the same row.
func (s *shopTest) testCancellation(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	id := s.newID()
	err := s.runSQL(ctx, decreesql.Options{}, id, func(other table) error {
		check(t, other.insert(ctx, id, "canceled"))
		cancel()
		check(t, s.pools.table("orders").insert(t.Context(), id, "tea"))
		check(t, s.pools.table(s.other).insert(t.Context(), id, "tea"))
		_ = other.insert(t.Context(), id+1, "late")
		return nil
	})
	if !errors.Is(err, context.Canceled) {
		t.Errorf("got %v", err)
	}
	s.wantRow(t, id, true)
	s.wantRow(t, id+1, false)
}

// The first run ignores a lock timeout, which on MySQL has rolled back the whole transaction.
func (s *shopTest) testLockTimeout(t *testing.T, rivals *sql.DB) {
	ctx, id, runs := t.Context(), s.newID(), 0
	rival, err := rivals.BeginTx(ctx, nil)
	check(t, err)
	defer rival.Rollback() // The first run normally does this.
	_, err = rival.ExecContext(ctx, fmt.Sprintf("INSERT INTO item VALUES (%d, 'rival')", id))
	check(t, err)
	o := decreesql.Options{Attempts: 2, LockTimeout: 100 * time.Millisecond, Isolation: sql.LevelRepeatableRead}
	check(t, s.runSQL(ctx, o, id, func(other table) error {
		if runs++; runs > 1 {
			return other.insert(ctx, id, "tea")
		}
		check(t, other.exec(ctx, "SAVEPOINT a"))
		if mysqlerr.Number(other.insert(ctx, id, "tea")) == mysqlerr.LockWaitTimeout && other.exec(ctx, "ROLLBACK TO a") == nil {
			t.Error("the savepoint outlived the transaction")
		}
		check(t, rival.Rollback())
		return other.insert(ctx, id+1, "alone")
	}))
	s.wantRow(t, id, true)
	s.wantRow(t, id+1, false)
}
