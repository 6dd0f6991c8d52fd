package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/transport/client"
)

// tenants is a cluster whose participants are many databases on one server.
type tenants struct {
	*testCluster
	tb       testing.TB
	server   *databases.Server
	postgres bool
	names    []string
	dsns     string // the directory of the DSN files
}

// startTenants registers the databases with one run of participant apply, and commits one payment in each.
func startTenants(t testing.TB, engine databases.Engine, nodes, count int, settings map[string]string) *tenants {
	tier.From(t, tier.CI)
	s := &tenants{tb: t, server: databases.ForTest(t, engine, databases.Options{Settings: settings}), postgres: engine == databases.Postgres}
	s.testCluster = startClusterOf(t, localcluster.Config{Nodes: nodes})
	driver, use, dir := "mysql", "USE", t.TempDir()
	if s.postgres {
		driver, use = "postgres", `\connect`
	}
	s.dsns = dir
	var file, schema strings.Builder
	for i := range count {
		name := fmt.Sprint("t", i)
		s.names = append(s.names, name)
		s.must(os.WriteFile(filepath.Join(dir, name), []byte(s.server.DSN(name)), 0o600))
		fmt.Fprintf(&schema, "CREATE DATABASE %s;\n%s %[1]s\nCREATE TABLE paid (n int); INSERT INTO paid VALUES (0);\n", name, use)
		fmt.Fprintf(&file, "%s: {driver: %s, dsn: 'file:%s/%[1]s', raw_sql: true, lock_timeout: 1m}\n", name, driver, dir)
	}
	s.must(s.server.Exec(t.Context(), "", schema.String()))
	apply := exec.Command(build(t, ""), "participant", "apply", "-f", "-", "--endpoints", s.Nodes[0].Endpoint)
	apply.Stdin, apply.Env = strings.NewReader(file.String()), localcluster.Environment()
	if out, err := apply.CombinedOutput(); err != nil {
		t.Fatalf("apply: %v\n%s", err, out)
	}
	for _, name := range s.names {
		s.pay(name)
	}
	return s
}

func (s *tenants) pay(names ...string) {
	tx := client.Transaction{Timeout: time.Minute}
	for _, name := range names {
		tx.Branches = append(tx.Branches, client.JSONText(name, []byte(`{"sql": "UPDATE paid SET n = n + 1"}`)))
	}
	if r, err := s.Client.Submit(s.tb.Context(), tx); err != nil || r.Outcome != client.Committed {
		s.tb.Errorf("a payment in %v failed: %+v, %v", names, r, err)
	}
}

// number returns the last field of a query's result, on a new connection.
func (s *tenants) number(database, query string) (n int) {
	poll.NoError(s.tb, "the server to accept another client", func() error {
		out, err := s.server.Query(s.tb.Context(), database, query)
		if fields := strings.Fields(out); err == nil {
			n, err = strconv.Atoi(fields[len(fields)-1])
		}
		return err
	})
	return n
}

func (s *tenants) connections() int {
	if s.postgres {
		return s.number("", "SELECT count(*) FROM pg_stat_activity WHERE application_name LIKE 'decree/%'")
	}
	return s.number("", "SELECT count(*) FROM information_schema.processlist WHERE db LIKE 't%'")
}

// statements needs log_statement = all on PostgreSQL.
func (s *tenants) statements() int {
	if !s.postgres {
		return s.number("", "SHOW GLOBAL STATUS LIKE 'Questions'")
	}
	log, err := os.ReadFile(filepath.Join(s.server.Dir(), "log"))
	s.must(err)
	return strings.Count(string(log), "LOG:  statement: ") + strings.Count(string(log), "LOG:  execute ")
}

func TestMoreTenantsThanConnections(t *testing.T) {
	tier.From(t, tier.Verify)
	t.Parallel()
	// Both servers allow 12 connections, so the budget is 9.
	for engine, limit := range map[databases.Engine]string{databases.Postgres: "15", databases.MySQLOrMariaDB(): "12"} {
		t.Run(fmt.Sprint(engine), func(t *testing.T) {
			s := startTenants(t, engine, 1, 14, map[string]string{"max_connections": limit})
			s.pay(s.names[:10]...)
			var clients sync.WaitGroup
			for _, name := range s.names {
				for range 3 { // They wait for each other's row lock.
					clients.Go(func() { s.pay(name) })
				}
			}
			clients.Wait()
			poll.Until(t, "every payment in the first database", func() bool { return s.number("t0", "SELECT n FROM paid") == 5 })
			poll.Until(t, "decree to leave room for applications", func() bool { return s.connections() <= 9 })
		})
	}
}

func TestIdleTenantsAreStillCheckedForLossesAndOrphans(t *testing.T) {
	tier.From(t, tier.Verify)
	t.Parallel()
	s := startTenants(t, databases.Postgres, 1, 12, nil)
	poll.Until(t, "the idle databases to release their connections", func() bool { return s.connections() <= 6 })
	cluster, err := s.ID(t.Context())
	s.must(err)
	orphan := marker.Branch{Cluster: cluster, TxID: participanttest.NewTxID(txn.Time(time.Now().UnixNano())), Number: 1}
	s.must(s.server.Exec(t.Context(), "t1", "BEGIN; UPDATE paid SET n = 9; PREPARE TRANSACTION '"+orphan.GID()+"'"))
	s.must(s.server.Exec(t.Context(), "t2", "DELETE FROM decree_branch"))
	poll.Until(t, "the loss to be reported", func() bool {
		return strings.Contains(run(t, "tx", "list", "--damaged", "--endpoints", s.Nodes[0].Endpoint).stdout, "committed")
	})
	poll.Until(t, "the orphan to be rolled back", func() bool { return s.number("", "SELECT count(*) FROM pg_prepared_xacts") == 0 })
}

// BenchmarkIdleDatabases measures what three nodes cost a server with 200 idle databases. Each iteration takes one
// second, and its own query is included in the statements.
func BenchmarkIdleDatabases(b *testing.B) {
	for engine, settings := range map[databases.Engine]map[string]string{
		databases.Postgres: {"max_connections": "100", "log_statement": "all"}, databases.MySQLOrMariaDB(): {"max_connections": "151"},
	} {
		b.Run(fmt.Sprint(engine), func(b *testing.B) {
			s := startTenants(b, engine, 3, 200, settings)
			time.Sleep(15 * time.Second)
			most, before := 0, s.statements()
			for b.Loop() {
				time.Sleep(time.Second)
				most = max(most, s.connections())
			}
			b.ReportMetric(float64(most), "most-connections")
			b.ReportMetric(float64(s.statements()-before)/b.Elapsed().Seconds(), "statements/s")
		})
	}
}
