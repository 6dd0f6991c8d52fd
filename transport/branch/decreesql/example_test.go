package decreesql_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"time"

	"github.com/decree-tx/decree/transport/branch/decreesql"
	"github.com/decree-tx/decree/transport/client"
)

// This example records a payment in the application's own database, atomically with any
// other enlisted branches. The database is registered as the participant "payments" with
// the driver "mysql".
func ExampleRun() {
	charge := func(ctx context.Context, decree *client.Client, db *sql.DB, customer string, amount int) error {
		tx, err := decree.Begin(ctx, 10*time.Second)
		if err != nil {
			return err
		}
		payment, err := tx.Enlist(ctx, client.External("payments"))
		if err != nil {
			return err // the transaction aborts when it times out
		}
		vote, err := decreesql.Run(ctx, db, payment, func(ctx context.Context, tx *sql.Tx) error {
			taken, err := tx.ExecContext(ctx, "UPDATE wallet SET balance = balance - ? WHERE customer = ? AND balance >= ?", amount, customer, amount)
			if err != nil {
				return err
			}
			if n, err := taken.RowsAffected(); err != nil || n == 0 {
				return errors.Join(fmt.Errorf("%s cannot pay %d", customer, amount), err)
			}
			return nil
		})
		if err != nil {
			_, abortErr := tx.Abort(ctx, err.Error())
			return errors.Join(err, abortErr)
		}
		// Also pass the votes of any other external branches.
		result, err := tx.Commit(ctx, payment.Voted(vote))
		if err != nil {
			return err // the outcome is unknown: inquire with result.TxID
		}
		return result.Err()
	}
	_ = charge
}
