package e2e

import (
	"context"
	"database/sql"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	mysqldriver "github.com/go-sql-driver/mysql"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/transport/branch/decreesql"
	"github.com/decree-tx/decree/transport/client"
)

// dumpProgram returns the command line that dumps the database "shop" for a replica.
func dumpProgram(t *testing.T, server *databases.Server) []string {
	dsn, err := mysqldriver.ParseDSN(server.DSN("shop"))
	if err != nil {
		t.Fatal(err)
	}
	program, position := "mariadb-dump", "--master-data"
	if server.Engine() == databases.MySQL {
		// The mysqldump on PATH may be MariaDB's, so this takes the one beside MySQL's client.
		path, _ := exec.LookPath("mysql")
		path, _ = filepath.EvalSymlinks(path)
		program, position = filepath.Join(filepath.Dir(path), "mysqldump"), "--source-data"
	}
	if _, err := exec.LookPath(program); err != nil {
		t.Skipf("the dump program is not installed: %v", err)
	}
	return []string{program, "--no-defaults", "-uroot", "-S", dsn.Addr, "--single-transaction", position, "--hex-blob", "--databases", "shop"}
}

// paymentWriters returns the ways to record one payment in both "ledger" and the database "shop".
func paymentWriters(c *client.Client, shop *sql.DB) []func(context.Context, int64) (client.Result, error) {
	pay := func(name string, id int64) client.Branch {
		return client.JSONText(name, fmt.Appendf(nil, `{"name": "pay", "args": [%d]}`, id))
	}
	submit := func(name string) func(context.Context, int64) (client.Result, error) {
		return func(ctx context.Context, id int64) (client.Result, error) {
			return c.Submit(ctx, client.Transaction{Branches: []client.Branch{pay(name, id), pay("ledger", id)}})
		}
	}
	own := func(ctx context.Context, id int64) (r client.Result, err error) {
		tx, err := c.Begin(ctx, 0)
		if err != nil {
			return r, err
		}
		if _, err := tx.Enlist(ctx, pay("ledger", id)); err != nil {
			return r, err
		}
		branch, err := tx.Enlist(ctx, client.External("orders"))
		if err != nil {
			return r, err
		}
		vote, err := decreesql.Run(ctx, shop, branch, func(ctx context.Context, tx *sql.Tx) error {
			_, err := tx.ExecContext(ctx, "INSERT INTO payment VALUES (?)", id)
			return err
		})
		if err != nil {
			return r, err
		}
		return tx.Commit(ctx, branch.Voted(vote))
	}
	return []func(context.Context, int64) (client.Result, error){submit("orders"), submit("orders"), submit("alias"), submit("alias"), own}
}

// startPayments runs the writers until stop is called. awaitMore waits for some more commits.
func startPayments(t *testing.T, c *client.Client, dsn string) (awaitMore, stop func()) {
	shop, err := sql.Open("mysql", dsn)
	if err != nil {
		t.Fatal(err)
	}
	var ids, commits atomic.Int64
	var stopped atomic.Bool
	var writers sync.WaitGroup
	for _, write := range paymentWriters(c, shop) {
		writers.Go(func() {
			for !stopped.Load() {
				if r, err := write(t.Context(), ids.Add(1)); err != nil || r.Outcome != client.Committed {
					t.Errorf("a payment failed: %+v, %v", r, err)
					return
				}
				commits.Add(1)
			}
		})
	}
	stop = func() {
		stopped.Store(true)
		writers.Wait()
		shop.Close()
	}
	t.Cleanup(stop)
	return func() {
		want := commits.Load() + 30
		poll.Until(t, "more payments to commit", func() bool { return commits.Load() >= want })
	}, stop
}

func TestReplicaSeededUnderLoadCatchesUp(t *testing.T) {
	tier.From(t, tier.Verify)
	ctx, engine := t.Context(), databases.MySQLOrMariaDB()
	c := startClusterOf(t, localcluster.Config{Nodes: 1})
	primary, pg := databases.PrimaryForTest(t, engine, databases.Options{}), databases.ForTest(t, databases.Postgres, databases.Options{})
	program, replica := dumpProgram(t, primary), databases.ReplicaForTest(t, primary, databases.Options{})
	reset := "STOP SLAVE; DROP DATABASE IF EXISTS shop; CHANGE MASTER TO MASTER_USE_GTID = no"
	if engine == databases.MySQL {
		reset = "STOP REPLICA; SET GLOBAL read_only = OFF; DROP DATABASE IF EXISTS shop; CHANGE REPLICATION SOURCE TO SOURCE_AUTO_POSITION = 0;" +
			"RESET BINARY LOGS AND GTIDS"
	}
	c.must(replica.Exec(ctx, "", reset))
	for _, s := range []*databases.Server{primary, pg} {
		c.must(s.Create(ctx, "shop"))
		c.must(s.Exec(ctx, "shop", "CREATE TABLE payment (id int PRIMARY KEY)"))
	}
	register := func(name, driver, placeholder string, s *databases.Server) {
		dsn := filepath.Join(t.TempDir(), "dsn")
		c.must(os.WriteFile(dsn, []byte(s.DSN("shop")), 0o600))
		if got := run(t, "participant", "put", name, "--driver", driver, "--dsn", "file:"+dsn, "--endpoints", c.Nodes[0].Endpoint,
			"--catalogue", `{"pay": {"sql": "INSERT INTO payment VALUES (`+placeholder+`)", "params": ["id"]}}`); got.exit != exitOK {
			t.Fatalf("cannot register %s: %+v", name, got)
		}
	}
	register("orders", "mysql", "?", primary)
	register("alias", "mysql", "?", primary)
	register("ledger", "postgres", "$1", pg)

	const payments = "SELECT CONCAT(count(*), ' ', sum(id)) FROM payment"
	const script = `"$@"; psql -XAtq -c "BEGIN ISOLATION LEVEL REPEATABLE READ" -c "SET TRANSACTION SNAPSHOT '$DECREE_SNAPSHOT_LEDGER'" -c "` + payments + `" "$0" >&2`
	awaitMore, stop := startPayments(t, c.Client, primary.DSN("shop"))
	ledgers := map[string]string{} // by dump
	for range 3 {
		awaitMore()
		got := run(t, append([]string{"tx", "export-snapshots", "orders", "ledger", "--endpoints", c.Nodes[0].Endpoint, "--max-pause", "5s",
			"--", "sh", "-ec", script, pg.DSN("shop")}, program...)...)
		if got.exit != exitOK {
			t.Fatalf("the dump failed: %+v", got)
		}
		lines := strings.Split(strings.TrimSpace(got.stderr), "\n")
		ledgers[got.stdout] = lines[len(lines)-1]
	}
	awaitMore()
	stop()

	all, err := pg.Query(ctx, "shop", payments)
	c.must(err)
	for dump, ledger := range ledgers {
		c.must(replica.Exec(ctx, "", reset+";\n"+dump))
		if got, err := replica.Query(ctx, "shop", payments); err != nil || got != ledger {
			t.Errorf("the dump has the payments %q (%v), but PostgreSQL's snapshot has %q", got, err, ledger)
		}
		c.must(replica.Exec(ctx, "", "START REPLICA"))
		poll.NoError(t, "the replica to have every payment", func() error {
			got, err := replica.Query(ctx, "shop", payments)
			if err == nil && got != all {
				err = fmt.Errorf("it has %q, want %q\n%s", got, all, replica.Log())
			}
			return err
		})
	}
}
