package orm

import (
	"database/sql"
	"errors"
	"fmt"
	"maps"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	_ "github.com/go-sql-driver/mysql"
	_ "github.com/jackc/pgx/v5/stdlib"

	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest/databases"
)

// A world is a cluster with its participants: "orders" on PostgreSQL, "billing" on a server of its
// own, and the payment provider.
type world struct {
	cluster         *localcluster.Cluster
	orders, billing *database
	provider        *provider
	route           func(name, address string) (string, error) // the cluster's Config.Proxy
	lastID          atomic.Int64
}

// A database has the table "item". Applications reach it as the unprivileged user "app".
type database struct {
	name, address string
	server        *databases.Server
	admin         *sql.DB
}

func newWorld(t testing.TB, billingEngine databases.Engine) *world {
	return startWorld(t, billingEngine, localcluster.Config{})
}

// startWorld applies config.Proxy to the links of the programs and the databases too.
func startWorld(t testing.TB, billingEngine databases.Engine, config localcluster.Config) *world {
	return startWorldOf(t, must(t, installed.decree), billingEngine, config)
}

// startWorldOf is startWorld with the nodes of another binary.
func startWorldOf(t testing.TB, binary string, billingEngine databases.Engine, config localcluster.Config) *world {
	if billingEngine == databases.MySQL {
		must(t, installed.mysql)
	}
	w := &world{cluster: testcluster.Start(t, binary, config), provider: newProvider(t), route: config.Proxy}
	w.orders = startDatabase(t, databases.Postgres, orders)
	w.billing = startDatabase(t, billingEngine, billing)
	if billingEngine == databases.MySQL {
		check(t, w.billing.server.Exec(t.Context(), "", "GRANT SELECT ON performance_schema.events_transactions_current TO app"))
		check(t, w.billing.cachePassword())
	}
	w.register(t, w.orders)
	w.register(t, w.billing)
	w.put(t, payments, "service", w.provider.config())
	last := w.provider.config()
	last["prepare_last"] = true
	w.put(t, lastPayments, "service", last)
	return w
}

// reach returns the address at which other processes connect to a server.
func (w *world) reach(t testing.TB, address string) string {
	if w.route == nil {
		return address
	}
	address, err := w.route("", address)
	check(t, err)
	return address
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func port(t testing.TB, address string) int {
	_, text, _ := strings.Cut(address, ":")
	n, err := strconv.Atoi(text)
	check(t, err)
	return n
}

// startDatabase starts a server with one database.
func startDatabase(t testing.TB, engine databases.Engine, name string) *database {
	address := ports.ForTest(t)
	server := databases.ForTest(t, engine, databases.Options{Port: port(t, address)})
	user := "CREATE USER app PASSWORD 'secret'"
	if engine != databases.Postgres {
		user = "CREATE USER app IDENTIFIED BY 'secret'; GRANT ALL ON " + name + ".* TO app"
	}
	check(t, server.Exec(t.Context(), "", user))
	return createDatabase(t, server, address, name)
}

func createDatabase(t testing.TB, server *databases.Server, address, name string) *database {
	check(t, server.Create(t.Context(), name))
	driver, schema := "mysql", "CREATE TABLE item (id bigint PRIMARY KEY, note varchar(200) NOT NULL)"
	if server.Engine() == databases.Postgres {
		driver, schema = "pgx", "ALTER DATABASE "+name+" OWNER TO app; SET ROLE app; "+schema
	}
	check(t, server.Exec(t.Context(), name, schema))
	admin, err := sql.Open(driver, server.DSN(name))
	check(t, err)
	t.Cleanup(func() { check(t, admin.Close()) })
	return &database{name: name, address: address, server: server, admin: admin}
}

func (d *database) isPostgres() bool { return d.server.Engine() == databases.Postgres }

// url returns the application's URL of the database, at the server's address or a pooler's.
func (d *database) url(address string) string {
	scheme := "mysql"
	if d.isPostgres() {
		scheme = "postgres"
	}
	return fmt.Sprintf("%s://app:secret@%s/%s", scheme, address, d.name)
}

// register makes the database a participant. On PostgreSQL decree uses the application's role,
// because only that role or a superuser can end the application's branches.
func (w *world) register(t testing.TB, d *database) { w.registerAs(t, d.name, d, nil) }

// registerAs is register with another name, and with more settings.
func (w *world) registerAs(t testing.TB, name string, d *database, settings map[string]any) {
	driver, dsn, placeholder := "mysql", d.server.DSN(d.name), "?"
	if d.isPostgres() {
		driver, dsn, placeholder = "postgres", d.url(w.reach(t, d.address)), "$1"
	}
	query := map[string]any{"sql": "SELECT note FROM item WHERE id = " + placeholder, "params": []any{"id"}, "returns": "rows"}
	file := w.cluster.Path(d.name + ".dsn")
	check(t, os.WriteFile(file, []byte(dsn), 0o600))
	catalogue := map[string]any{"note": query}
	if d.isPostgres() {
		catalogue["insert"] = map[string]any{"sql": "INSERT INTO item VALUES ($1, '" + note + "') RETURNING note", "params": []any{"id"}, "returns": "rows"}
	}
	config := map[string]any{"dsn": "file:" + file, "catalogue": catalogue}
	maps.Copy(config, settings)
	w.put(t, name, driver, config)
}

func (w *world) put(t testing.TB, name, driver string, config map[string]any) {
	check(t, w.cluster.Register(t.Context(), testcluster.Registration(t, name, driver, config)))
}

func (w *world) database(name string) *database {
	if name == orders {
		return w.orders
	}
	return w.billing
}

// newID returns an ID that no row has.
func (w *world) newID() int64 { return w.lastID.Add(1) }

// newProgram returns a program that has not been started. It connects to the nodes and databases
// directly, or through proxies of its own.
func (w *world) newProgram(t testing.TB, s stack, proxied bool) *program {
	p := &program{stack: s}
	var endpoints []string
	for _, n := range w.cluster.Nodes {
		if s.grpc {
			endpoints = append(endpoints, w.reach(t, n.Endpoint))
		} else {
			endpoints = append(endpoints, w.reach(t, n.HTTP))
		}
	}
	if proxied {
		p.tap = &tap{}
		p.proxy = newAPIProxy(t, p.tap, endpoints, s.grpc)
		endpoints = p.proxy.addresses
	}
	list := strings.Join(endpoints, ",")
	if !s.grpc {
		list = "http://" + strings.Join(endpoints, ",http://")
	}
	ordersAt, billingAt := w.reach(t, w.orders.address), w.reach(t, w.billing.address)
	if s.pgbouncer {
		ordersAt = w.startPgBouncer(t, 20)
		billingAt = ordersAt
	}
	if proxied {
		p.wires = []*wireProxy{newWireProxy(t, p.tap, w.orders, ordersAt), newWireProxy(t, p.tap, w.billing, billingAt)}
		ordersAt, billingAt = p.wires[0].address, p.wires[1].address
	}
	p.env = []string{"DECREE_ENDPOINTS=" + list, "ORDERS_URL=" + w.orders.url(ordersAt), "BILLING_URL=" + w.billing.url(billingAt)}
	p.env = append(p.env, "PGSSLMODE=disable") // lib/pq requires TLS by default.
	t.Cleanup(p.kill)
	return p
}

// startPrograms installs and starts a program for each stack, all at once.
func (w *world) startPrograms(t testing.TB, stacks []stack, proxied bool) []*program {
	var programs []*program
	for _, s := range stacks {
		programs = append(programs, w.newProgram(t, s, proxied))
	}
	errs := make([]error, len(programs))
	var starting sync.WaitGroup
	for i, p := range programs {
		starting.Go(func() { errs[i] = p.start() })
	}
	starting.Wait()
	check(t, errors.Join(errs...))
	return programs
}

// killLeader kills the leader and calls next while the cluster has none. It returns when another
// node leads and the killed one has been started again.
func (w *world) killLeader(t testing.TB, next func()) {
	leader, epoch := testcluster.NextLeader(t, w.cluster, 0, nil)
	check(t, leader.Kill())
	next()
	testcluster.NextLeader(t, w.cluster, epoch, leader)
	check(t, leader.Start())
}
