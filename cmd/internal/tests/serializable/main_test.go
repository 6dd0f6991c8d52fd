package serializable

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"testing"

	_ "github.com/jackc/pgx/v5/stdlib" // the driver of the application's pools
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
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
	s, err := localcluster.New(binary, "")
	must(t, err)
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(s.Logs())
		}
		must(t, s.Close())
	})
	w.Cluster, err = s.StartCluster(localcluster.Config{})
	must(t, err)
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
		w.register(name, map[string]any{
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

// register retries, because the cluster's level rises only after its first election.
func (w *world) register(name string, settings map[string]any) {
	w.t.Helper()
	config, err := structpb.NewStruct(settings)
	must(w.t, err)
	ctx, cancel := context.WithTimeout(w.t.Context(), poll.Timeout)
	defer cancel()
	poll.NoError(w.t, "the registration of "+name, func() error {
		_, err := w.Admin.PutParticipant(ctx, &decreev1.Participant{Name: name, Driver: "postgres", Config: config})
		if errors.Is(err, client.ErrInvalidRequest) {
			w.t.Fatal(err)
		}
		return err
	})
}
