package main

// These tests run each program in the library's own transaction and in a block, and compare the
// rows, the hooks and the errors.

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"slices"
	"testing"

	"github.com/jackc/pgx/v5"
	"gorm.io/gorm"

	"github.com/decree-tx/decree/transport/branch/decreegorm"
	"github.com/decree-tx/decree/transport/branch/decreepg"
	"github.com/decree-tx/decree/transport/client"
)

// takeRows returns the items of the other database, and deletes them.
func (s *shopTest) takeRows(t *testing.T) (rows []item) {
	check(t, s.dbs[s.other].Order("id").Find(&rows).Error)
	check(t, s.dbs[s.other].Exec("DELETE FROM item").Error)
	return rows
}

// wantParity alternates, because one way can leave something in a cache that breaks the other.
func (s *shopTest) wantParity(t *testing.T, own, block func() string) {
	t.Helper()
	s.takeRows(t)
	var got []string
	for _, run := range []func() string{block, own, block, own} {
		got = append(got, fmt.Sprint(run(), s.takeRows(t)))
	}
	if len(slices.Compact(slices.Clone(got))) != 1 {
		t.Errorf("a block and a plain transaction in turn ended with %q", got)
	}
}

// An audited item records its hooks, and writes another row in one of them.
type audited struct {
	ID    int64
	Note  string
	hooks *[]string
}

func (audited) TableName() string { return "item" }

func (a *audited) BeforeCreate(*gorm.DB) error {
	*a.hooks = append(*a.hooks, "before "+a.Note)
	return nil
}

func (a *audited) AfterCreate(db *gorm.DB) error {
	*a.hooks = append(*a.hooks, "after "+a.Note)
	return create(db.Session(&gorm.Session{NewDB: true, PrepareStmt: true}), -a.ID)
}

func (s *shopTest) testGORMParity(t *testing.T) {
	var hooks []string
	prepared := &gorm.Session{PrepareStmt: true}
	for name, program := range map[string]func(*gorm.DB) error{
		"hooks":     func(db *gorm.DB) error { return db.Create([]*audited{{1, "a", &hooks}, {2, "b", &hooks}}).Error },
		"duplicate": func(db *gorm.DB) error { return errors.Join(create(db, 1), create(db, 1)) },
		"PrepareStmt": func(db *gorm.DB) error {
			db = db.Session(prepared)
			return errors.Join(create(db, 1), create(db, 2), db.Exec("UPDATE item SET note = 'raw'").Error,
				db.First(&item{}, 1).Error, db.Delete(&item{}, 2).Error)
		},
		"PrepareStmt and a savepoint": func(db *gorm.DB) error {
			_ = db.Session(prepared).Transaction(func(db *gorm.DB) error { return errors.Join(create(db, 2), errUser) })
			return create(db.Session(prepared).Session(prepared), 1)
		},
		"grouped conditions": func(db *gorm.DB) error {
			return errors.Join(create(db, 1), create(db, 2), create(db, 3),
				db.Where(db.Where("id = 1").Or("id = 2")).Where("id > 1").Delete(&item{}).Error)
		},
		"a job queue that needs the sql.Tx": func(db *gorm.DB) error {
			_, err := db.Statement.ConnPool.(*sql.Tx).Exec("INSERT INTO item VALUES (1, 'job')")
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			report := func(err error) string {
				defer func() { hooks = nil }()
				if (err != nil) != (name == "duplicate") {
					t.Errorf("got the error %v", err)
				}
				return fmt.Sprint(err, hooks)
			}
			s.wantParity(t, func() string { return report(s.dbs[s.other].Transaction(program)) }, func() string {
				return report(s.run(t, s.newID(), func(_ context.Context, tx *decreegorm.Tx) error { return program(tx.DB(s.other)) }))
			})
		})
	}
}

func errorOf[T any](_ T, err error) error { return err }

func batchOf(statements ...string) *pgx.Batch {
	batch := &pgx.Batch{}
	for _, statement := range statements {
		batch.Queue(statement)
	}
	return batch
}

const insertOne, insertTwo = "INSERT INTO item VALUES (1, 'a')", "INSERT INTO item VALUES (2, 'b')"

func (s *shopTest) testPgx(t *testing.T) {
	ctx := t.Context()
	stack, err := openPgx(s.decree, map[string]string{"billing": os.Getenv("BILLING_DSN")})
	check(t, err)
	pool := stack.dbs["billing"]
	defer pool.Close() // It waits for a connection that was not released.
	block := func(ctx context.Context, program func(pgx.Tx) error) error {
		_, _, err := decreepg.Transact(ctx, s.decree, stack.dbs, decreepg.Options{},
			func(_ context.Context, tx *decreepg.Tx) (any, error) { return nil, program(tx.DB("billing")) })
		return err
	}
	for name, program := range pgxPrograms(ctx) {
		t.Run(name, func(t *testing.T) {
			s.wantParity(t, func() string { return fmt.Sprint(pgx.BeginFunc(ctx, pool, program)) }, func() string { return fmt.Sprint(block(ctx, program)) })
		})
	}
	for name, end := range pgxEndings(ctx) {
		err := block(ctx, func(db pgx.Tx) error {
			check(t, errorOf(db.Exec(ctx, insertOne)))
			_ = end(db)
			_, _ = db.Exec(ctx, insertTwo)
			return nil
		})
		if rows := s.takeRows(t); err == nil || len(rows) > 0 {
			t.Errorf("after %s, the block returned %v and left %v", name, err, rows)
		}
	}

	wantIgnoredConflictRetried(t, stack)

	// The function is still running when another connection writes the same row.
	canceled, cancel := context.WithCancel(ctx)
	defer cancel()
	err = block(canceled, func(db pgx.Tx) error {
		check(t, errorOf(db.Exec(ctx, insertOne)))
		cancel()
		check(t, errorOf(pool.Exec(ctx, insertOne)))
		return errorOf(db.Exec(ctx, insertTwo))
	})
	if rows := s.takeRows(t); !errors.Is(err, context.Canceled) || len(rows) != 1 {
		t.Errorf("a canceled block returned %v and left %v", err, rows)
	}

	var ended *decreepg.Tx
	page, r, err := decreepg.Transact(ctx, s.decree, stack.dbs, decreepg.Options{}, func(ctx context.Context, tx *decreepg.Tx) (string, error) {
		ended = tx
		return "sold out", errors.Join(errorOf(tx.DB("billing").Exec(ctx, insertOne)), tx.Abort("no stock"))
	})
	if rows := s.takeRows(t); page != "sold out" || !errors.Is(err, client.ErrAborted) || len(rows) > 0 {
		t.Errorf("an aborted block returned %q and %v, and left %v", page, err, rows)
	}
	if r, err = s.decree.Inquire(ctx, r.TxID); err != nil || r.Reason.Detail != "no stock" {
		t.Errorf("decree recorded %+v (%v), want the application's reason", r.Reason, err)
	}
	rows, _ := ended.DB("billing").Query(ctx, insertOne)
	if late := ended.Abort(""); !errors.Is(late, client.ErrSealed) || !errors.Is(rows.Err(), pgx.ErrTxClosed) {
		t.Errorf("after the block, Abort returned %v and Query %v", late, rows.Err())
	}
}

// The error of the statement that follows an ignored conflict says only that the transaction has failed.
func wantIgnoredConflictRetried(t *testing.T, s pgxStack) {
	runs := 0
	_, _, err := decreepg.Transact(t.Context(), s.decree, s.dbs, decreepg.Options{Attempts: 2}, func(ctx context.Context, tx *decreepg.Tx) (any, error) {
		if runs++; runs == 1 {
			_, _ = tx.DB("billing").Exec(ctx, "DO 'BEGIN RAISE serialization_failure; END'")
		}
		return tx.DB("billing").Exec(ctx, "SELECT 1")
	})
	if err != nil || runs != 2 {
		t.Errorf("a block that ignored a conflict returned %v after %d runs, want a commit after 2", err, runs)
	}
}

// pgxPrograms use every method that sqlc's generated code calls.
func pgxPrograms(ctx context.Context) map[string]func(pgx.Tx) error {
	return map[string]func(pgx.Tx) error{
		"batch":     func(db pgx.Tx) error { return db.SendBatch(ctx, batchOf(insertOne, insertTwo)).Close() },
		"duplicate": func(db pgx.Tx) error { return db.SendBatch(ctx, batchOf(insertOne, insertOne)).Close() },
		"no rows":   func(db pgx.Tx) error { return db.QueryRow(ctx, "SELECT id FROM item").Scan(new(int)) },
		"CLOSE ALL": func(db pgx.Tx) error { return errorOf(db.Exec(ctx, insertOne+"; CLOSE ALL")) },
		"copy": func(db pgx.Tx) error {
			return errorOf(db.CopyFrom(ctx, pgx.Identifier{"item"}, []string{"id", "note"}, pgx.CopyFromRows([][]any{{1, "a"}})))
		},
		"rows": func(db pgx.Tx) error {
			rows, _ := db.Query(ctx, insertOne+" RETURNING id, note")
			return errorOf(pgx.CollectExactlyOneRow(rows, pgx.RowToStructByName[item]))
		},
		"a helper with its own transaction": func(db pgx.Tx) error {
			_ = pgx.BeginFunc(ctx, db, func(db pgx.Tx) error { return db.SendBatch(ctx, batchOf(insertTwo, insertTwo)).Close() })
			return pgx.BeginFunc(ctx, db, func(db pgx.Tx) error { return errorOf(db.Exec(ctx, insertOne)) })
		},
	}
}

// pgxEndings are the ways in which a function can end or break its transaction.
func pgxEndings(ctx context.Context) map[string]func(pgx.Tx) error {
	return map[string]func(pgx.Tx) error{
		"Commit":           func(db pgx.Tx) error { return db.Commit(ctx) },
		"Rollback":         func(db pgx.Tx) error { return db.Rollback(ctx) },
		"a query":          func(db pgx.Tx) error { return db.QueryRow(ctx, "COMMIT").Scan() },
		"a batch":          func(db pgx.Tx) error { return db.SendBatch(ctx, batchOf("ROLLBACK", insertTwo)).Close() },
		"COMMIT on Conn":   func(db pgx.Tx) error { return errorOf(db.Conn().Exec(ctx, "COMMIT")) },
		"a new BEGIN":      func(db pgx.Tx) error { return errorOf(db.Conn().Exec(ctx, "ROLLBACK; BEGIN")) },
		"open rows":        func(db pgx.Tx) error { return errorOf(db.Query(ctx, "SELECT 1")) },
		"an ignored error": func(db pgx.Tx) error { return db.QueryRow(ctx, insertOne).Scan() },
		"a statement in a savepoint": func(db pgx.Tx) error {
			return pgx.BeginFunc(ctx, db, func(db pgx.Tx) error { return errorOf(db.Exec(ctx, "ROLLBACK; "+insertTwo)) })
		},
	}
}
