package disasters

import (
	"context"
	"database/sql"
	"fmt"
	"net"
	"os"
	"strings"
	"sync"
	"testing"

	_ "github.com/jackc/pgx/v5/stdlib" // the driver of the application's pool

	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/proxy"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// binary is the path of decree. It is set once by TestMain.
var binary string

func TestMain(m *testing.M) { os.Exit(testcluster.Main(&binary, m.Run)) }

// world is three nodes, three databases and their clients, which all end with the test.
type world struct {
	// set once by newWorld
	*localcluster.Cluster
	t             *testing.T
	orders, stock *database // in one PostgreSQL server
	billing       *database // in MariaDB
	pool          *sql.DB   // the application's connections to orders

	commands int // how many decree commands were run; owned by the test's goroutine

	mu     sync.Mutex
	placed []order          // guarded by mu
	txids  map[order]string // of the commits that clients have received; guarded by mu
}

// database is a participant, which decree reaches through a proxy.
type database struct {
	name         string
	server       *databases.Server
	registration *decreev1.Participant
	network      *proxy.Network
}

func newWorld(t *testing.T, flags ...string) *world {
	w := &world{t: t, txids: map[order]string{}}
	postgres, postgresAddress := w.startServer(databases.Postgres)
	maria, mariaAddress := w.startServer(databases.MariaDB)
	w.Cluster = testcluster.Start(t, binary, localcluster.Config{Args: append(flags, "--auto-admit")})
	w.orders = w.addDatabase("orders", postgres, postgresAddress, insertSQL)
	// The hot row makes batches the faster way, so that decree keeps using them.
	w.stock = w.addDatabase("stock", postgres, postgresAddress, "WITH hot AS (UPDATE sold SET n = n + 1) "+insertSQL)
	w.billing = w.addDatabase("billing", maria, mariaAddress, "INSERT INTO paid VALUES (?)")
	var err error
	w.pool, err = sql.Open("pgx", postgres.DSN(w.orders.name))
	w.must(err)
	w.pool.SetMaxIdleConns(clients)
	t.Cleanup(func() { w.pool.Close() })
	return w
}

func (w *world) must(err error) {
	w.t.Helper()
	if err != nil {
		w.t.Fatal(err)
	}
}

func (w *world) startServer(engine databases.Engine) (_ *databases.Server, address string) {
	free, err := ports.Free(1)
	w.must(err)
	at, err := net.ResolveTCPAddr("tcp", free[0])
	w.must(err)
	return databases.ForTest(w.t, engine, databases.Options{Port: at.Port}), free[0]
}

func (w *world) addDatabase(name string, server *databases.Server, address, pay string) *database {
	d, dsn := &database{name: name, server: server, network: proxy.New(w.t)}, w.Path(name+".dsn")
	w.must(server.Create(w.t.Context(), name))
	// There is no unique index, so only decree keeps an order from being paid twice.
	w.query(d, "CREATE TABLE paid (name varchar(40)); CREATE TABLE sold AS SELECT 0 AS n")
	w.must(os.WriteFile(dsn, []byte(server.DSNAt(d.network.Route(address), name)), 0o600))
	driver, statement := "mysql", map[string]any{"sql": pay, "params": []any{"name"}}
	if server.Engine() == databases.Postgres {
		driver = "postgres"
	}
	d.registration = testcluster.Registration(w.t, name, driver, map[string]any{"dsn": "file:" + dsn, "catalogue": map[string]any{"pay": statement}})
	_, err := w.Admin.PutParticipant(w.context(), d.registration)
	w.must(err)
	return d
}

// dropRequests silences each connection from the first request that drops selects.
func (d *database) dropRequests(drops func(request string) bool) {
	d.network.SetFilter(func(_ context.Context, c proxy.Chunk) proxy.Action {
		if c.Request && drops(string(c.Data)) {
			return proxy.Silence
		}
		return proxy.Forward
	})
}

func (w *world) databases() []*database { return []*database{w.orders, w.stock, w.billing} }

// context returns a context for one step, whose deadline only detects a hang.
func (w *world) context() context.Context {
	ctx, cancel := context.WithTimeout(w.t.Context(), poll.Timeout)
	w.t.Cleanup(cancel)
	return ctx
}

func (w *world) query(d *database, sql string) string {
	w.t.Helper()
	rows, err := d.server.Query(w.context(), d.name, sql)
	w.must(err)
	return rows
}

// decree runs a command as the operator.
func (w *world) decree(args ...string) {
	w.t.Helper()
	w.must(w.tryDecree(args...))
}

func (w *world) tryDecree(args ...string) error {
	w.commands++
	if out, err := testcluster.Command(w.context(), w.Cluster, binary, args...).CombinedOutput(); err != nil {
		err = fmt.Errorf("decree %s: %w\n%s", strings.Join(args, " "), err, out)
		w.t.Log(err)
		return err
	}
	return nil
}

func (w *world) leader() *localcluster.Node { return testcluster.Leader(w.t, w.Cluster) }

// logged returns the lines of all nodes' logs that contain a text.
func (w *world) logged(text string) (lines []string) {
	for _, n := range w.Nodes {
		log, err := n.Log()
		w.must(err)
		for line := range strings.SplitSeq(log, "\n") {
			if strings.Contains(line, text) {
				lines = append(lines, line)
			}
		}
	}
	return lines
}

func (w *world) dataDir(n *localcluster.Node) string { return w.Path(n.Name()) }

func (w *world) start(nodes ...*localcluster.Node) {
	for _, n := range nodes {
		w.must(n.Start())
	}
}

// killAll pauses the nodes first, so that none of them sees another one fail.
func (w *world) killAll() {
	for _, n := range w.Nodes {
		w.must(n.Pause())
	}
	for _, n := range w.Nodes {
		w.must(n.Kill())
	}
}

func (w *world) wipe(nodes ...*localcluster.Node) {
	for _, n := range nodes {
		w.must(os.RemoveAll(w.dataDir(n)))
	}
}
