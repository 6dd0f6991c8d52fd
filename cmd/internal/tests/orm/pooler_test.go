package orm

import (
	"context"
	"fmt"
	"net"
	"os"
	"slices"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// TestSaturatedPooler gives several workers one server connection for each database. They share it
// with another application that follows rule 8, so any wait out of order ends in a deadlock.
func TestSaturatedPooler(t *testing.T) {
	tier.From(t, tier.Verify)
	t.Parallel()
	const blocks, workers = 24, 4
	stacks := stacksOn(databases.Postgres)
	skipIfEmpty(t, stacks)
	installAll(t, stacks)
	w := startWorld(t, databases.Postgres, localcluster.Config{Nodes: 1})
	for _, s := range stacks {
		s.pgbouncer = false
		t.Run(s.String(), func(t *testing.T) {
			pooler, p := w.startPgBouncer(t, 1), w.newProgram(t, s, false)
			p.env = append(p.env, "ORDERS_URL="+w.orders.url(pooler), "BILLING_URL="+w.billing.url(pooler))
			check(t, p.start())
			rival := make(chan error, 1)
			go func() { rival <- beginInOrder(t.Context(), w.billing.url(pooler), w.orders.url(pooler)) }()
			t.Cleanup(func() { check(t, <-rival) })
			for _, reversed := range []bool{false, true} {
				first := w.lastID.Add(blocks) - blocks + 1
				if p.language != "java" {
					r := orderWithHooks(first, reversed)
					r.Repeat, r.Clients = blocks, workers
					p.run(t, r, "committed")
				}
				for id := range int64(blocks) {
					if p.language == "java" { // Its program runs one request at a time.
						r := orderWithHooks(first+id, reversed)
						if !reversed {
							r.Attempts = 1 // This makes it a block. A JTA transaction takes its connections in the order of use.
						}
						p.run(t, r, "committed")
					}
					w.wantRows(t, first+id, true)
				}
			}
			w.wantAborts(t, p)
		})
	}
}

func orderWithHooks(id int64, billingFirst bool) request {
	r := order(id)
	if billingFirst {
		slices.Reverse(r.Databases)
		slices.Reverse(r.Steps)
	}
	r.Steps = append(r.Steps, hook(billing, id), hook(orders, id))
	return r
}

// wantAborts checks that a block also ends after an error and after a no vote.
func (w *world) wantAborts(t *testing.T, p *program) {
	id := w.newID()
	p.run(t, withKey(id, order(id, raise())), "user_error")
	p.run(t, withKey(id, order(id, add(id, declinedCard))), "aborted")
	w.wantRows(t, id, false)
}

// beginInOrder keeps opening a transaction in each database and then ending them, until ctx ends.
func beginInOrder(ctx context.Context, urls ...string) (err error) {
	defer func() {
		if ctx.Err() != nil {
			err = nil
		}
	}()
	var conns []*pgconn.PgConn
	for _, url := range urls {
		conn, err := pgconn.Connect(ctx, url)
		if err != nil {
			return err
		}
		defer conn.Close(ctx)
		conns = append(conns, conn)
	}
	for {
		for _, statement := range []string{"BEGIN; SELECT pg_sleep(0.002)", "COMMIT"} {
			for _, conn := range conns {
				if err := conn.Exec(ctx, statement).Close(); err != nil {
					return err
				}
			}
		}
	}
}

// startPgBouncer starts a pooler in transaction mode for both databases, and returns its address.
// Round robin gives a client a different server session for each transaction whenever it can.
func (w *world) startPgBouncer(t testing.TB, connections int) string {
	supervisor := testcluster.Supervise(t, must(t, installed.pgbouncer))
	address := ports.ForTest(t)
	config := fmt.Sprintf(`[databases]
orders = host=127.0.0.1 port=%d user=app
billing = host=127.0.0.1 port=%d user=app
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = %d
unix_socket_dir =
auth_type = any
pool_mode = transaction
default_pool_size = %d
min_pool_size = %d
server_round_robin = 1
`, port(t, w.orders.address), port(t, w.billing.address), port(t, address), connections, min(connections, 3))
	if os.Getuid() == 0 {
		config += "user = nobody\n" // PgBouncer refuses to run as root.
	}
	file := supervisor.Path("pgbouncer.ini")
	check(t, os.WriteFile(file, []byte(config), 0o644))
	process, err := supervisor.Start("pgbouncer", file)
	check(t, err)
	poll.NoError(t, "PgBouncer to listen", func() error {
		if !process.Alive() {
			t.Fatalf("PgBouncer exited:\n%s", supervisor.Logs())
		}
		conn, err := net.Dial("tcp", address)
		if err != nil {
			return err
		}
		return conn.Close()
	})
	return address
}
