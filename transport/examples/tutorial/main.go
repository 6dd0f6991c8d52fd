// Command tutorial is the program of docs/start/tutorial.md. Run it from the top of the clone.
package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log"
	"os"
	"os/exec"

	_ "github.com/jackc/pgx/v5/stdlib"

	"github.com/decree-tx/decree/transport/branch/decreesql"
	"github.com/decree-tx/decree/transport/client"
)

var errOutOfStock = errors.New("out of stock")

func main() {
	if err := run(context.Background()); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context) error {
	c, err := client.New(client.ConfigFromEnv())
	if err != nil {
		return err
	}
	defer c.Close()
	// A transaction would wait until its timeout for a cluster that is not running.
	if _, err := c.Status(ctx); err != nil {
		return fmt.Errorf("start the cluster with make tutorial: %w", err)
	}
	dbs := decreesql.Databases{}
	for name, variable := range map[string]string{"orders": "ORDERS_URL", "stock": "STOCK_URL"} {
		if dbs[name], err = sql.Open("pgx", os.Getenv(variable)); err != nil {
			return err
		}
		defer dbs[name].Close()
	}

	if err := order(ctx, c, dbs, "tea", 3); err != nil {
		return err
	}
	if err := order(ctx, c, dbs, "tea", 1000); err != nil {
		return err
	}
	if err := cluster("kill-leader"); err != nil {
		return err
	}
	err = order(ctx, c, dbs, "tea", 4) // The library waits for the new leader.
	return errors.Join(err, cluster("restart"))
}

func order(ctx context.Context, c *client.Client, dbs decreesql.Databases, item string, quantity int) error {
	// The block commits in both databases when the function returns. An error rolls both back.
	_, _, err := decreesql.Transact(ctx, c, dbs, decreesql.Options{}, func(ctx context.Context, tx *decreesql.Tx) (any, error) {
		_, err := tx.DB("orders").ExecContext(ctx, "INSERT INTO orders (item, quantity) VALUES ($1, $2)", item, quantity)
		if err != nil {
			return nil, err
		}
		taken, err := tx.DB("stock").ExecContext(ctx,
			"UPDATE stock SET quantity = quantity - $2 WHERE item = $1 AND quantity >= $2", item, quantity)
		if err != nil {
			return nil, err
		}
		rows, err := taken.RowsAffected()
		if err == nil && rows == 0 {
			err = errOutOfStock
		}
		return nil, err
	})
	switch {
	case err == nil:
		fmt.Printf("%d %s: committed\n", quantity, item)
	case errors.Is(err, errOutOfStock):
		fmt.Printf("%d %s: aborted, out of stock\n", quantity, item)
	default:
		return err
	}
	return nil
}

func cluster(command string) error {
	cmd := exec.Command("scripts/cluster.sh", "-d", "data/tutorial", command)
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	return cmd.Run()
}
