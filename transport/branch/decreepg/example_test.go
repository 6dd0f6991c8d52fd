package decreepg_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"net"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/decree-tx/decree/transport/branch"
	"github.com/decree-tx/decree/transport/branch/decreepg"
	"github.com/decree-tx/decree/transport/client"
)

// This example writes to two databases, which are registered as "orders" and "billing". Code from
// sqlc takes the same transactions, as in queries.WithTx(tx.DB("orders")).
func ExampleTransact() {
	order := func(ctx context.Context, decree *client.Client, orders, billing *pgxpool.Pool) (int64, error) {
		dbs := decreepg.Databases{"orders": orders, "billing": billing}
		id, _, err := decreepg.Transact(ctx, decree, dbs, decreepg.Options{Key: "order-4711"},
			func(ctx context.Context, tx *decreepg.Tx) (id int64, err error) {
				if err := tx.DB("orders").QueryRow(ctx, "INSERT INTO purchase (item) VALUES ('tea') RETURNING id").Scan(&id); err != nil {
					return 0, err
				}
				_, err = tx.DB("billing").Exec(ctx, "INSERT INTO invoice (purchase) VALUES ($1)", id)
				return id, err
			})
		return id, err
	}
	_ = order
}

// This example inserts an order in the application's own database, atomically with any
// other enlisted branches. The database is registered as the participant "orders" with the
// driver "postgres".
func ExampleRun() {
	order := func(ctx context.Context, decree *client.Client, pool *pgxpool.Pool, item string) error {
		tx, err := decree.Begin(ctx, 10*time.Second)
		if err != nil {
			return err
		}
		orders, err := tx.Enlist(ctx, client.External("orders"))
		if err != nil {
			return err // the transaction aborts when it times out
		}
		vote, err := decreepg.Run(ctx, pool, orders, func(ctx context.Context, tx pgx.Tx) error {
			taken, err := tx.Exec(ctx, "UPDATE stock SET available = available - 1 WHERE item = $1 AND available > 0", item)
			if err == nil && taken.RowsAffected() == 0 {
				err = fmt.Errorf("%s is sold out", item)
			}
			return err
		})
		if err != nil {
			_, abortErr := tx.Abort(ctx, err.Error())
			return errors.Join(err, abortErr)
		}
		// Also pass the votes of any other external branches.
		result, err := tx.Commit(ctx, orders.Voted(vote))
		if err != nil {
			return err // the outcome is unknown: inquire with result.TxID
		}
		return result.Err()
	}
	_ = order
}

// seats reserves seats. Try removes them from the free seats so that no other transaction can book
// them, and Confirm marks them as sold.
type seats struct{}

type reservation struct {
	Flight string
	Seats  int
}

func (seats) Try(ctx context.Context, tx pgx.Tx, b branch.Branch) (branch.Vote, error) {
	var r reservation
	if err := json.Unmarshal(b.Payload, &r); err != nil {
		return branch.No("payload: %v", err), nil
	}
	taken, err := tx.Exec(ctx, "UPDATE flight SET free = free - $2, held = held + $2 WHERE name = $1 AND free >= $2", r.Flight, r.Seats)
	if err != nil {
		return branch.Vote{}, err
	}
	if taken.RowsAffected() == 0 {
		return branch.No("%s has no %d seats", r.Flight, r.Seats), nil
	}
	return branch.Yes(), nil
}

func (seats) Confirm(ctx context.Context, tx pgx.Tx, b branch.Branch) error {
	return end(ctx, tx, b, "UPDATE flight SET held = held - $2, sold = sold + $2 WHERE name = $1")
}

func (seats) Cancel(ctx context.Context, tx pgx.Tx, b branch.Branch) error {
	return end(ctx, tx, b, "UPDATE flight SET held = held - $2, free = free + $2 WHERE name = $1")
}

func end(ctx context.Context, tx pgx.Tx, b branch.Branch, sql string) error {
	var r reservation // the same payload that Try received
	if err := json.Unmarshal(b.Payload, &r); err != nil {
		return err
	}
	_, err := tx.Exec(ctx, sql, r.Flight, r.Seats)
	return err
}

// This example is a complete try-confirm-cancel service that books seats on flights.
// Register it with `decree participant put seats --driver grpc`.
func ExampleNewTCC() {
	serve := func(ctx context.Context, dsn, address string) error {
		pool, err := pgxpool.New(ctx, dsn)
		if err != nil {
			return err
		}
		defer pool.Close()
		server, err := decreepg.NewTCC(ctx, pool, seats{}, branch.Config{})
		if err != nil {
			return err
		}
		listener, err := net.Listen("tcp", address)
		if err != nil {
			return err
		}
		return server.Serve(ctx, listener) // runs until ctx is done; in main, use signal.NotifyContext
	}
	if err := serve(context.Background(), "postgres:///flights", "127.0.0.1:7301"); err != nil {
		log.Fatal(err)
	}
}
