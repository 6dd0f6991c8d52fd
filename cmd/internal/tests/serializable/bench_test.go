package serializable

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/decree-tx/decree/transport/branch/decreesql"
	"github.com/decree-tx/decree/transport/client"
)

const (
	accounts     = 100_000
	accountTable = `CREATE TABLE account (id int PRIMARY KEY, balance int NOT NULL) WITH (fillfactor = 80);
INSERT INTO account SELECT generate_series(0, 99999), 0; ANALYZE account`
	balanceSQL = `SELECT balance FROM account WHERE id = $1`
	depositSQL = `UPDATE account SET balance = balance + 1 WHERE id = $1`

	// turn is short, so that both sides of a comparison see the same noise.
	turn = 500 * time.Millisecond
)

var accountCatalogue = map[string]any{
	"balance": map[string]any{"sql": balanceSQL, "params": []any{"id"}},
	"deposit": map[string]any{"sql": depositSQL, "params": []any{"id"}},
}

// A style runs one transaction in all databases.
type style func(context.Context, *client.Client, []database) error

// submit returns a style that runs each of the named statements on a random row.
func submit(names ...string) style {
	return func(ctx context.Context, c *client.Client, all []database) error {
		var tx client.Transaction
		for _, db := range all {
			var statements []any
			for _, name := range names {
				statements = append(statements, map[string]any{"name": name, "args": []int{rand.IntN(accounts)}})
			}
			tx.Branches = append(tx.Branches, client.JSON(db.name, map[string]any{"statements": statements}))
		}
		r, err := c.Submit(ctx, tx)
		return errors.Join(err, r.Err())
	}
}

func block(ctx context.Context, c *client.Client, all []database) error {
	own := decreesql.Databases{}
	for _, db := range all {
		own[db.name] = db.pool
	}
	_, _, err := decreesql.Transact(ctx, c, own, decreesql.Options{Isolation: sql.LevelSerializable}, func(ctx context.Context, tx *decreesql.Tx) (any, error) {
		for _, db := range all {
			for _, statement := range []string{balanceSQL, depositSQL} {
				if _, err := tx.DB(db.name).ExecContext(ctx, statement, rand.IntN(accounts)); err != nil {
					return nil, err
				}
			}
		}
		return nil, nil
	})
	return err
}

type tally struct {
	commits, conflicts atomic.Int64
	elapsed            time.Duration
}

func (t *tally) rate() float64 { return float64(t.commits.Load()) / t.elapsed.Seconds() }

// BenchmarkSerializable compares the throughput with and without the setting, in alternating turns. A transaction
// reads one random row and updates another in each of two databases, both at the isolation level serializable.
func BenchmarkSerializable(b *testing.B) {
	w := newWorld(b, 2)
	without, with := w.addDatabases(accountTable, accountCatalogue, false), w.addDatabases(accountTable, accountCatalogue, true)
	for _, s := range []struct {
		name string
		run  style
	}{{"Submitted", submit("balance", "deposit")}, {"Block", block}, {"SubmittedReadOnly", submit("balance")}} {
		for _, clients := range []int{1, 16, 64} {
			b.Run(fmt.Sprintf("%s/%d", s.name, clients), func(b *testing.B) {
				var warmUp, off, on tally
				w.runTurn(b, s.run, without, clients, &warmUp)
				w.runTurn(b, s.run, with, clients, &warmUp)
				for b.Loop() {
					w.runTurn(b, s.run, without, clients, &off)
					w.runTurn(b, s.run, with, clients, &on)
				}
				b.ReportMetric(0, "ns/op")
				b.ReportMetric(off.rate(), "without/s")
				b.ReportMetric(on.rate(), "with/s")
				b.ReportMetric(100*on.rate()/off.rate(), "%")
				b.ReportMetric(100*float64(on.conflicts.Load())/float64(on.commits.Load()+on.conflicts.Load()), "%conflicts")
			})
		}
	}
}

func (w *world) runTurn(b *testing.B, run style, all []database, clients int, t *tally) {
	var running sync.WaitGroup
	began := time.Now()
	for range clients {
		running.Go(func() {
			for time.Since(began) < turn {
				var aborted *client.AbortedError
				var failed *pgconn.PgError
				switch err := run(b.Context(), w.Client, all); {
				case err == nil:
					t.commits.Add(1)
				case errors.As(err, &aborted) && aborted.Reason.Retry, errors.As(err, &failed) && (failed.Code == "40001" || failed.Code == "55P03"):
					t.conflicts.Add(1)
				default:
					b.Error(err)
					return
				}
			}
		})
	}
	running.Wait()
	t.elapsed += time.Since(began)
}
