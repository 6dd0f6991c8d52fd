package differential

import (
	"context"
	"database/sql"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	_ "github.com/jackc/pgx/v5/stdlib"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/mysql"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/testseed"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/participants/postgres"
)

func engines(t testing.TB) []databases.Engine {
	if tier.Current() < tier.Verify {
		return []databases.Engine{databases.Postgres, databases.MariaDB}
	}
	bin, err := exec.Command("../../../scripts/database-programs.sh", "mysql-8.4").Output()
	must(t, err)
	t.Setenv("PATH", strings.TrimSpace(string(bin))+string(os.PathListSeparator)+os.Getenv("PATH"))
	return []databases.Engine{databases.Postgres, databases.MariaDB, databases.MySQL}
}

func TestDecreeAllowsOnlyWhatTheServerAllows(t *testing.T) {
	tier.From(t, tier.CI)
	t.Logf("DECREE_TEST_SEED=%d", testseed.Get())
	for _, engine := range engines(t) {
		t.Run(engine.String(), func(t *testing.T) {
			server := databases.ForTest(t, engine, databases.Options{})
			random := func() *rand.Rand { return rand.New(rand.NewPCG(uint64(testseed.Get()), uint64(engine))) }
			t.Run("values", func(t *testing.T) { compareValues(t, open(t, server, ""), random(), tier.Size(3, 3, 20, 200)) })
			t.Run("default level", func(t *testing.T) { compareRaces(t, open(t, server, ""), random(), tier.Size(100, 100, 600, 3000)) })
			t.Run("outside application", func(t *testing.T) { compareOutsiders(t, server, random(), tier.Size(8, 8, 40, 400)) })
			t.Run("batches", func(t *testing.T) {
				server := server
				if engine == databases.MariaDB { // With its default, most inserts and all triggers would run alone.
					server = databases.ForTest(t, engine, databases.Options{Settings: map[string]string{"innodb_autoinc_lock_mode": "2"}})
				}
				compareBatches(t, server, random(), tier.Size(1, 1, 10, 100))
			})
			others := []string{"read committed", "serializable"}
			if engine == databases.Postgres {
				others[0] = "repeatable read"
			}
			for _, level := range others {
				t.Run(level, func(t *testing.T) { compareRaces(t, open(t, server, level), random(), tier.Size(20, 20, 150, 1000)) })
			}
		})
	}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// database is a new database, which is open both directly and as a participant.
type database struct {
	*sql.DB
	engine      databases.Engine
	participant participants.Participant
	template    participants.BranchTemplate
}

type driver interface {
	participants.SQLDriver
	participants.Prober
}

// open creates a database whose connections have an isolation level by default. decree is not told that level.
func open(t *testing.T, server *databases.Server, level string) *database {
	return openWith(t, server, level, nil)
}

// openWith is like open, but also runs some statements and then registers a catalogue.
func openWith(t testing.TB, server *databases.Server, level string, catalogue map[string]any, setup ...string) *database {
	name := databases.FreshDatabase(t, server)
	dsn, library, d := server.DSN(name), "mysql", driver(mysql.Driver{})
	switch engine := server.Engine(); {
	case engine == databases.Postgres:
		library, d = "pgx", postgres.Driver{}
		if level != "" {
			must(t, server.Exec(t.Context(), name, fmt.Sprintf("ALTER DATABASE %s SET default_transaction_isolation = '%s'", name, level)))
		}
	case level != "":
		variable := map[databases.Engine]string{databases.MariaDB: "tx_isolation", databases.MySQL: "transaction_isolation"}[engine]
		dsn += fmt.Sprintf("?clientFoundRows=true&%s='%s'", variable, strings.ReplaceAll(level, " ", "-"))
	default:
		dsn += "?clientFoundRows=true"
	}
	db := &database{engine: server.Engine()}
	var err error
	db.DB, err = sql.Open(library, dsn)
	must(t, err)
	db.SetMaxIdleConns(4)
	t.Cleanup(func() { db.Close() })
	db.exec(t, setup...)

	path := filepath.Join(t.TempDir(), "dsn")
	must(t, os.WriteFile(path, []byte(dsn), 0o600))
	r := participants.Registration{Name: "shop"}
	r.Config, err = json.Marshal(map[string]any{"dsn": "file:" + path, "raw_sql": true, "lock_timeout": "1m", "catalogue": catalogue})
	must(t, err)
	r.Identity, err = d.Probe(t.Context(), r, hclog.NewNullLogger())
	must(t, err)
	db.participant, err = d.Open(context.Background(), r, hclog.NewNullLogger())
	must(t, err)
	t.Cleanup(func() { db.participant.Close() })
	poll.Until(t, "the participant to connect", db.participant.Recovers)
	db.template, err = d.BranchTemplate(r, cluster, 1, participants.BranchOptions{})
	must(t, err)
	return db
}

func (db *database) exec(t testing.TB, statements ...string) {
	t.Helper()
	for _, statement := range statements {
		if _, err := db.ExecContext(t.Context(), statement); err != nil {
			t.Fatalf("%s: %v", statement, err)
		}
	}
}

func (db *database) dialect(sql string) string { return numbered(db.engine, sql) }

// numbered numbers the placeholders of a statement for PostgreSQL.
func numbered(engine databases.Engine, sql string) string {
	for n := 1; engine == databases.Postgres && strings.Contains(sql, "?"); n++ {
		sql = strings.Replace(sql, "?", "$"+strconv.Itoa(n), 1)
	}
	return sql
}

const cluster = "c1"

// item is one statement of a payload.
type item struct {
	Name       string   `json:"name,omitempty"`
	SQL        string   `json:"sql,omitempty"`
	Args       []any    `json:"args,omitempty"`
	Types      []string `json:"types,omitempty"`
	ExpectRows int      `json:"expect_rows,omitempty"`
	Returns    string   `json:"returns,omitempty"`
}

func branchOf(items ...item) participants.Branch {
	payload, err := json.Marshal(map[string]any{"statements": items})
	if err != nil {
		panic(err)
	}
	return participants.Branch{
		Cluster: cluster, TxID: participanttest.NewTxID(txn.Time(time.Now().UnixNano())), Number: 1, Epoch: 1,
		Digest: txn.NewBranch("shop", payload).Digest, Payload: payload,
	}
}
