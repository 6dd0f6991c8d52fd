package decreesql_test

import (
	"context"
	"database/sql"
	"errors"
	"os"
	"strings"
	"testing"
	"time"

	mysqldriver "github.com/go-sql-driver/mysql"
	"github.com/google/uuid"

	"github.com/decree-tx/decree/participants/mysql"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/transport/branch"
	"github.com/decree-tx/decree/transport/branch/branchtest"
	"github.com/decree-tx/decree/transport/branch/decreesql"
)

func TestMain(m *testing.M) { os.Exit(databases.Run(m)) }

// These run the shared tests. The other files have the database-specific ones.
func TestContract(t *testing.T) { kit.Contract(t) }
func TestBarrier(t *testing.T)  { kit.Barrier(t) }
func TestApplication(t *testing.T) {
	tier.From(t, tier.CI)
	kit.Application(t)
}
func TestDeadlocks(t *testing.T) {
	tier.From(t, tier.CI)
	kit.Deadlocks(t)
}

var kit = branchtest.Kit[*sql.Tx]{
	Engine: databases.MySQLOrMariaDB(), Driver: mysql.Driver{},
	Open: func(t testing.TB, dsn string, dial branchtest.Dial) branchtest.Pool[*sql.Tx] {
		return pool{newDB(t, dsn, dial)}
	},
	Exec: func(ctx context.Context, tx *sql.Tx, statement string, args ...any) error {
		_, err := tx.ExecContext(ctx, statement, args...)
		return err
	},
	Hold: hold,
	Account: func(t testing.TB, dsn string, owner branchtest.Pool[*sql.Tx], grants ...string) (string, func() branchtest.Pool[*sql.Tx]) {
		user := newUser()
		statements := []string{"CREATE USER " + user + "@localhost"}
		for _, grant := range grants {
			statements = append(statements, "GRANT "+grant+" TO "+user+"@localhost")
		}
		for _, statement := range statements {
			if err := owner.Exec(t.Context(), statement); err != nil {
				t.Fatal(err)
			}
		}
		return user + "@localhost", func() branchtest.Pool[*sql.Tx] { return pool{newDB(t, as(t, dsn, user), nil)} }
	},
	Commit:  "\x03COMMIT", // must not match READ COMMITTED
	Prepare: "XA PREPARE",
	Ends: map[string]branchtest.End[*sql.Tx]{
		"commit":           {Do: func(_ context.Context, tx *sql.Tx) error { return tx.Commit() }, Says: "decree ends it"},
		"commit, unseen":   {Do: func(_ context.Context, tx *sql.Tx) error { _ = tx.Commit(); return nil }, Says: "decree ends it"},
		"rollback, unseen": {Do: func(_ context.Context, tx *sql.Tx) error { _ = tx.Rollback(); return nil }, Says: "rolled its transaction back"},
		"commit in SQL":    {Do: func(ctx context.Context, tx *sql.Tx) error { _, err := tx.ExecContext(ctx, "COMMIT"); return err }, Says: "ended the transaction"},
		"a table": {Do: func(ctx context.Context, tx *sql.Tx) error {
			_, err := tx.ExecContext(ctx, "CREATE TABLE extra (n INT)")
			return err
		}, Says: "ended the transaction"},
	},
	Aborted: decreesql.ErrAborted, Taken: decreesql.ErrTaken, Unmarked: decreesql.ErrUnmarked, Ambiguous: decreesql.ErrAmbiguous,
}

func hold(ctx context.Context, tx *sql.Tx, counter, holder string) (branch.Vote, error) {
	const lockWaitTimeout = 1205
	if _, err := tx.ExecContext(ctx, "SET innodb_lock_wait_timeout = 1"); err != nil {
		return branch.Vote{}, err
	}
	defer tx.ExecContext(ctx, "SET innodb_lock_wait_timeout = DEFAULT")
	result, err := tx.ExecContext(ctx, `INSERT INTO counter (name, holder) VALUES (?, ?) ON DUPLICATE KEY UPDATE holder = IF(holder IS NULL, VALUES(holder), holder)`, counter, holder)
	var answer *mysqldriver.MySQLError
	if errors.As(err, &answer) && answer.Number == lockWaitTimeout {
		return branch.Conflict("%s: %s", counter, answer.Message), nil
	}
	if err != nil {
		return branch.Vote{}, err
	}
	if n, err := result.RowsAffected(); err != nil || n == 0 {
		return branch.Conflict("%s is locked", counter), err
	}
	return branch.Yes(), nil
}

// newUser returns a unique user name within MySQL's limit of 32 characters.
func newUser() string { return "u" + strings.ReplaceAll(uuid.NewString(), "-", "")[:31] }

// as returns dsn with a different user.
func as(t testing.TB, dsn, user string) string {
	t.Helper()
	config, err := mysqldriver.ParseDSN(dsn)
	if err != nil {
		t.Fatal(err)
	}
	config.User = user
	return config.FormatDSN()
}

func newDB(t testing.TB, dsn string, dial branchtest.Dial) *sql.DB {
	t.Helper()
	config, err := mysqldriver.ParseDSN(dsn)
	if err != nil {
		t.Fatal(err)
	}
	if dial != nil {
		config.DialFunc = dial
	}
	connector, err := mysqldriver.NewConnector(config)
	if err != nil {
		t.Fatal(err)
	}
	db := sql.OpenDB(connector)
	db.SetMaxOpenConns(16)
	db.SetMaxIdleConns(16)
	t.Cleanup(func() { db.Close() })
	return db
}

// pool implements branchtest.Pool with decreesql.
type pool struct{ *sql.DB }

func (p pool) Close() { p.DB.Close() } // Ignore errors from dead connections.

func (p pool) Exec(ctx context.Context, statement string, args ...any) error {
	_, err := p.ExecContext(ctx, statement, args...)
	return err
}

func (p pool) Number(ctx context.Context, query string, args ...any) (n int, err error) {
	err = p.QueryRowContext(ctx, query, args...).Scan(&n)
	return n, err
}

func (p pool) Lock(ctx context.Context, query string, args ...any) (func() error, error) {
	tx, err := p.BeginTx(context.WithoutCancel(ctx), nil) // Canceling ctx must not release the lock.
	if err != nil {
		return nil, err
	}
	_, err = tx.ExecContext(ctx, query, args...)
	return tx.Rollback, err
}

func (p pool) Idle(ctx context.Context) (bool, error) {
	n, err := p.Number(ctx, "SELECT COUNT(*) FROM information_schema.innodb_trx WHERE trx_mysql_thread_id IN (SELECT id FROM information_schema.processlist WHERE db = DATABASE() AND id <> CONNECTION_ID())")
	if err == nil && n != 0 {
		err = p.Exec(ctx, "DO SLEEP(0.105)") // InnoDB refreshes innodb_trx only after 0.1s without a read.
	}
	return n == 0 && p.Stats().InUse == 0, err
}

func (p pool) NewTCC(ctx context.Context, s branch.TCC[*sql.Tx], c branch.Config) (*branch.Server, error) {
	return decreesql.NewTCC(ctx, p.DB, s, c)
}

func (p pool) Run(ctx context.Context, schema string, b branch.Branch, f func(context.Context, *sql.Tx) error) (branch.Vote, error) {
	return decreesql.Config{Schema: schema, LockTimeout: 2 * time.Second}.Run(ctx, p.DB, b, f)
}

func (p pool) Begin(ctx context.Context, b branch.Branch) (branchtest.Work[*sql.Tx], error) {
	return decreesql.Begin(ctx, p.DB, b)
}

func (p pool) Read(ctx context.Context, f func(context.Context, *sql.Tx) error) (branch.Vote, error) {
	return decreesql.Read(ctx, p.DB, f)
}
