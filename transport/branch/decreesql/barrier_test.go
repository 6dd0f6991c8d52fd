package decreesql_test

import (
	"context"
	"database/sql"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/transport/branch"
	"github.com/decree-tx/decree/transport/branch/branchtest"
	"github.com/decree-tx/decree/transport/branch/decreesql"
)

// These tests are specific to MariaDB and MySQL. They check that unsafe settings are rejected and
// that a method cannot continue after ignoring a deadlock (R7, R8).

// A server that could lose a commit, or that rolls back a transaction on a lock timeout, is
// rejected. The error names the settings to change (R7).
func TestUnsafeServerSettingsAreRejected(t *testing.T) {
	tier.From(t, tier.CI)
	settings := map[string]string{"innodb_flush_log_at_trx_commit": "2", "innodb_rollback_on_timeout": "1", "log_bin": "binlog", "sync_binlog": "0"}
	words := []string{"innodb_flush_log_at_trx_commit", "innodb_rollback_on_timeout", "sync_binlog"}
	if kit.Engine == databases.MariaDB {
		settings["sql_mode"] = "EMPTY_STRING_IS_NULL"
		words = append(words, "EMPTY_STRING_IS_NULL")
	}
	server := databases.ForTest(t, kit.Engine, databases.Options{Settings: settings})
	db := newDB(t, server.DSN(databases.FreshDatabase(t, server)), nil)
	_, err := decreesql.NewTCC(t.Context(), db, &branchtest.Script[*sql.Tx]{Kit: kit}, branch.Config{})
	for _, word := range words {
		if err == nil || !strings.Contains(err.Error(), word) {
			t.Errorf("%v, want a word about %s", err, word)
		}
	}
}

// If a method ignores a deadlock, its later statements are rejected, because they would autocommit.
// Its vote is discarded and it runs again.
func TestIgnoredDeadlockIsRetried(t *testing.T) {
	met := make(chan struct{})
	var runs, stopped atomic.Int32
	service := &branchtest.Script[*sql.Tx]{Kit: kit}
	service.OnTry = func(ctx context.Context, tx *sql.Tx, b branch.Branch) (branch.Vote, error) {
		first, second, _ := strings.Cut(string(b.Payload), " ")
		raise := func(name string) error {
			_, err := tx.ExecContext(ctx, "UPDATE pile SET n = n + 1 WHERE name = ?", name)
			return err
		}
		if err := raise(first); err != nil {
			return branch.Vote{}, err
		}
		if runs.Add(1) <= 2 {
			if first == "x" {
				met <- struct{}{}
			} else {
				<-met
			}
		}
		lost := raise(second)
		if err := service.Note(ctx, tx, "try", b); err != nil {
			stopped.Add(1)
			if lost == nil {
				t.Errorf("stopped without a reason: %v", err)
			}
		}
		return branch.Yes(), nil
	}
	s := branchtest.NewService(t, kit, service, branch.Config{})
	s.Exec("CREATE TABLE pile (name VARCHAR(9) PRIMARY KEY, n INT NOT NULL DEFAULT 0)")
	s.Exec("INSERT INTO pile (name) VALUES ('x'), ('y')")
	var both sync.WaitGroup
	for _, payload := range []string{"x y", "y x"} {
		both.Go(func() {
			s.Votes(branchtest.NewBranch(), payload, "COMMIT")
		})
	}
	both.Wait()
	s.Notes("try x y", "try y x")
	if stopped.Load() != 1 {
		t.Errorf("%d functions were stopped, want 1", stopped.Load())
	}
}

// Without autocommit, fence updates would not be stored, and calls would inherit the open
// transactions of earlier calls (R8).
func TestAutocommitOffIsRefused(t *testing.T) {
	s := branchtest.NewService(t, kit, &branchtest.Script[*sql.Tx]{Kit: kit}, branch.Config{})
	_, err := decreesql.NewTCC(t.Context(), newDB(t, s.DSN+"?autocommit=0", nil), &branchtest.Script[*sql.Tx]{Kit: kit}, branch.Config{})
	if err == nil || !strings.Contains(err.Error(), "autocommit") {
		t.Errorf("with autocommit off: %v, want a word about it", err)
	}
}

// A cluster's first two calls conflict on its fence row. MariaDB 11.6.2 and later fail the second
// with "record has changed", which must not reach the leader.
func TestConcurrentFirstCallsSucceed(t *testing.T) {
	s := branchtest.NewService(t, kit, &branchtest.Script[*sql.Tx]{Kit: kit}, branch.Config{})
	db := newDB(t, s.DSN, nil)
	first, err := db.Begin()
	if err != nil {
		t.Fatal(err)
	}
	defer first.Rollback() // does nothing after a commit
	if _, err := first.Exec("INSERT INTO decree_tcc_fence VALUES ('c1', 1, 0)"); err != nil {
		t.Fatal(err)
	}
	var later sync.WaitGroup
	later.Go(func() { s.Votes(branchtest.NewBranch(), "a", "COMMIT") })
	poll.Until(t, "the later call to wait for the first", func() bool {
		var waits int
		err := db.QueryRow("SHOW GLOBAL STATUS LIKE 'Innodb_row_lock_current_waits'").Scan(new(string), &waits)
		return err == nil && waits > 0
	})
	if err := first.Commit(); err != nil {
		t.Fatal(err)
	}
	later.Wait()
}
