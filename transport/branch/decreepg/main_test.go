package decreepg_test

import (
	"context"
	"errors"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/participants/postgres"
	"github.com/decree-tx/decree/transport/branch"
	"github.com/decree-tx/decree/transport/branch/branchtest"
	"github.com/decree-tx/decree/transport/branch/decreepg"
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

var kit = branchtest.Kit[pgx.Tx]{
	Engine: databases.Postgres, Driver: postgres.Driver{},
	Open: func(t testing.TB, dsn string, dial branchtest.Dial) branchtest.Pool[pgx.Tx] {
		return pool{newPool(t, dsn, func(c *pgxpool.Config) {
			if dial != nil {
				c.ConnConfig.DialFunc = pgconn.DialFunc(dial)
			}
		})}
	},
	Exec: func(ctx context.Context, tx pgx.Tx, statement string, args ...any) error {
		_, err := tx.Exec(ctx, numbered(statement), args...)
		return err
	},
	Hold: hold,
	Account: func(t testing.TB, dsn string, owner branchtest.Pool[pgx.Tx], grants ...string) (string, func() branchtest.Pool[pgx.Tx]) {
		role := "r" + strings.ReplaceAll(uuid.NewString(), "-", "")
		statements := []string{"REVOKE CREATE ON SCHEMA public FROM PUBLIC", "CREATE ROLE " + role}
		for _, grant := range grants {
			statements = append(statements, "GRANT "+grant+" TO "+role)
		}
		for _, statement := range statements {
			if err := owner.Exec(t.Context(), statement); err != nil {
				t.Fatal(err)
			}
		}
		return role, func() branchtest.Pool[pgx.Tx] {
			return pool{newPool(t, dsn, func(c *pgxpool.Config) {
				c.AfterConnect = func(ctx context.Context, conn *pgx.Conn) error {
					_, err := conn.Exec(ctx, "SET ROLE "+role)
					return err
				}
			})}
		}
	},
	Commit:  "Q\x00\x00\x00\x0bcommit\x00", // must not match READ COMMITTED
	Prepare: "PREPARE TRANSACTION",
	Ends: map[string]branchtest.End[pgx.Tx]{
		"commit":           {Do: func(ctx context.Context, tx pgx.Tx) error { return tx.Commit(ctx) }, Says: "decree ends it"},
		"rollback, unseen": {Do: func(ctx context.Context, tx pgx.Tx) error { _ = tx.Rollback(ctx); return nil }, Says: "rolled its transaction back"},
		"commit in SQL":    {Do: func(ctx context.Context, tx pgx.Tx) error { _, err := tx.Exec(ctx, "COMMIT"); return err }, Says: "ended the transaction"},
	},
	Aborted: decreepg.ErrAborted, Taken: decreepg.ErrTaken, Unmarked: decreepg.ErrUnmarked, Ambiguous: decreepg.ErrAmbiguous,
}

func hold(ctx context.Context, tx pgx.Tx, counter, holder string) (branch.Vote, error) {
	const lockNotAvailable = "55P03"
	if _, err := tx.Exec(ctx, "SET LOCAL lock_timeout = '300ms'"); err != nil {
		return branch.Vote{}, err
	}
	tag, err := tx.Exec(ctx, `INSERT INTO counter AS c (name, holder) VALUES ($1, $2)
ON CONFLICT (name) DO UPDATE SET holder = $2 WHERE c.holder IS NULL`, counter, holder)
	var answer *pgconn.PgError
	switch {
	case errors.As(err, &answer) && answer.Code == lockNotAvailable:
		return branch.Conflict("%s: %s", counter, answer.Message), nil
	case err != nil:
		return branch.Vote{}, err
	case tag.RowsAffected() == 0:
		return branch.Conflict("%s is locked", counter), nil
	}
	return branch.Yes(), nil
}

// numbered replaces ? placeholders with $1, $2 and so on.
func numbered(statement string) string {
	for n := 1; strings.Contains(statement, "?"); n++ {
		statement = strings.Replace(statement, "?", "$"+strconv.Itoa(n), 1)
	}
	return statement
}

func newPool(t testing.TB, dsn string, change func(*pgxpool.Config)) *pgxpool.Pool {
	t.Helper()
	config, err := pgxpool.ParseConfig(dsn)
	if err != nil {
		t.Fatal(err)
	}
	config.MaxConns = 16
	if change != nil {
		change(config)
	}
	pool, err := pgxpool.NewWithConfig(t.Context(), config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(pool.Close)
	return pool
}

// pool implements branchtest.Pool with decreepg.
type pool struct{ *pgxpool.Pool }

func (p pool) Exec(ctx context.Context, statement string, args ...any) error {
	_, err := p.Pool.Exec(ctx, numbered(statement), args...)
	return err
}

func (p pool) Number(ctx context.Context, query string, args ...any) (n int, err error) {
	err = p.QueryRow(ctx, numbered(query), args...).Scan(&n)
	return n, err
}

func (p pool) Lock(ctx context.Context, query string, args ...any) (func() error, error) {
	tx, err := p.Pool.Begin(ctx)
	if err != nil {
		return nil, err
	}
	_, err = tx.Exec(ctx, numbered(query), args...)
	return func() error { return tx.Rollback(context.Background()) }, err
}

func (p pool) Idle(ctx context.Context) (bool, error) {
	n, err := p.Number(ctx, "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND state LIKE 'idle in transaction%'")
	return n == 0 && p.Stat().AcquiredConns() == 0, err
}

func (p pool) NewTCC(ctx context.Context, s branch.TCC[pgx.Tx], c branch.Config) (*branch.Server, error) {
	return decreepg.NewTCC(ctx, p.Pool, s, c)
}

func (p pool) Run(ctx context.Context, schema string, b branch.Branch, f func(context.Context, pgx.Tx) error) (branch.Vote, error) {
	return decreepg.Config{Schema: schema, LockTimeout: 2 * time.Second}.Run(ctx, p.Pool, b, f)
}

func (p pool) Begin(ctx context.Context, b branch.Branch) (branchtest.Work[pgx.Tx], error) {
	return decreepg.Begin(ctx, p.Pool, b)
}

func (p pool) Read(ctx context.Context, f func(context.Context, pgx.Tx) error) (branch.Vote, error) {
	return decreepg.Read(ctx, p.Pool, f)
}
