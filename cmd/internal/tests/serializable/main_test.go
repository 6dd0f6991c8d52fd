package serializable

import (
	"database/sql"
	"fmt"
	"os"
	"testing"

	_ "github.com/jackc/pgx/v5/stdlib" // the driver of the application's pools

	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/databases"
)

// binary is the path of decree. It is set once by TestMain.
var binary string

func TestMain(m *testing.M) { os.Exit(testcluster.Main(&binary, m.Run)) }

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// world is three decree nodes and some PostgreSQL servers, which all end with the test.
type world struct {
	*localcluster.Cluster
	t       testing.TB
	servers []*databases.Server
}

func newWorld(t testing.TB, servers int) *world {
	t.Helper()
	w := &world{t: t}
	for range servers {
		w.servers = append(w.servers, databases.ForTest(t, databases.Postgres, databases.Options{Fresh: true}))
	}
	w.Cluster = testcluster.Start(t, binary, localcluster.Config{})
	return w
}

// database is a registered database and an application's pool for it.
type database struct {
	name string
	pool *sql.DB
}

// addDatabases creates a database on each server, and registers it at the isolation level serializable.
func (w *world) addDatabases(schema string, catalogue map[string]any, serializable bool) (added []database) {
	w.t.Helper()
	for i, server := range w.servers {
		name, inServer := fmt.Sprintf("db%d-%t", i+1, serializable), databases.FreshDatabase(w.t, server)
		must(w.t, server.Exec(w.t.Context(), inServer, schema))
		dsn := w.Path(name + ".dsn")
		must(w.t, os.WriteFile(dsn, []byte(server.DSN(inServer)), 0o600))
		testcluster.Register(w.t, w.Cluster, name, "postgres", map[string]any{
			"dsn": "file:" + dsn, "catalogue": catalogue, "isolation": "serializable", "serializable": serializable, "lock_timeout": "250ms",
			"accept": []any{"weak-isolation"}, // Every writer of this test chooses its level.
		})
		pool, err := sql.Open("pgx", server.DSN(inServer))
		must(w.t, err)
		pool.SetMaxIdleConns(64)
		w.t.Cleanup(func() { pool.Close() })
		added = append(added, database{name, pool})
	}
	return added
}
