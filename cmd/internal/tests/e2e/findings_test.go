package e2e

import (
	"context"
	"errors"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/transport/client"
)

// shopDatabase is a database with one table, and the participant "shop" that writes to it.
type shopDatabase struct {
	*testCluster
	server *databases.Server
}

func (c *testCluster) newShop(server *databases.Server) shopDatabase {
	c.must(server.Create(c.t.Context(), "shop"))
	c.must(server.Exec(c.t.Context(), "shop", "CREATE TABLE paid (cents int)"))
	s := shopDatabase{c, server}
	s.setDSN(server.DSN("shop"))
	return s
}

func (s shopDatabase) setDSN(dsn string) {
	s.must(os.WriteFile(s.Path("shop.dsn"), []byte(dsn), 0o600))
}

func (s shopDatabase) decree(args ...string) ran {
	if !slices.Contains(args, "--endpoints") {
		args = append(args, "--endpoints", strings.Join(s.Endpoints(), ","))
	}
	return run(s.t, args...)
}

func (s shopDatabase) put(flags ...string) ran {
	driver := "mysql"
	if s.server.Engine() == databases.Postgres {
		driver = "postgres"
	}
	return s.decree(append([]string{"participant", "put", "shop", "--driver", driver, "--dsn", "file:" + s.Path("shop.dsn"), "--raw-sql"}, flags...)...)
}

func (s shopDatabase) mustPut(flags ...string) {
	s.t.Helper()
	if r := s.put(flags...); r.exit != exitOK {
		s.t.Fatalf("registration failed: %s", r.stderr)
	}
}

// pay uses the command line, which gives up on BUSY after its timeout.
func (s shopDatabase) pay() ran {
	return s.decree("tx", "submit", "--request-timeout", "1s", "--branch", `shop={"sql": "INSERT INTO paid VALUES (1999)"}`)
}

func (s shopDatabase) mustPay() {
	s.t.Helper()
	r, err := s.Client.Submit(s.t.Context(), client.Transaction{Branches: []client.Branch{
		client.JSON("shop", map[string]any{"sql": "INSERT INTO paid VALUES (1999)"}),
	}})
	s.must(errors.Join(err, r.Err()))
}

// awaitRefusal makes no call that would prompt a check.
func (s shopDatabase) awaitRefusal(finding string) {
	s.await("payments to be refused because of "+finding, func(context.Context) bool { return strings.Contains(s.pay().stderr, finding) })
}

func TestRelaxedDurabilityStopsPaymentsUntilItIsFixedOrAccepted(t *testing.T) {
	tier.From(t, tier.Verify)
	t.Parallel()
	for engine, settings := range map[databases.Engine][2]string{
		databases.Postgres:         {"ALTER SYSTEM SET fsync = off; SELECT pg_reload_conf()", "ALTER SYSTEM SET fsync = on; SELECT pg_reload_conf()"},
		databases.MySQLOrMariaDB(): {"SET GLOBAL innodb_flush_log_at_trx_commit = 0", "SET GLOBAL innodb_flush_log_at_trx_commit = 1"},
	} {
		t.Run(engine.String(), func(t *testing.T) {
			t.Parallel()
			tier.From(t, tier.CI)
			s := startCluster(t).newShop(databases.ForTest(t, engine, databases.Options{}))
			all := strings.Join(s.Endpoints(), ",")
			s.mustPut()
			s.mustPay()
			s.must(s.server.Exec(t.Context(), "", settings[0]))
			s.awaitRefusal("relaxed-durability")
			awaitStatus(t, all, exitFailed, "shop is unsafe: ", `"relaxed-durability"`)
			if r := s.decree("participant", "check", "shop"); r.exit != exitFailed || !strings.Contains(r.stdout, "relaxed-durability (stops new transactions)") {
				t.Errorf("the check returned %+v", r)
			}
			s.must(s.server.Exec(t.Context(), "", settings[1]))
			s.mustPay()

			s.must(s.server.Exec(t.Context(), "", settings[0]))
			s.awaitRefusal("relaxed-durability")
			s.mustPut("--accept", "relaxed-durability")
			s.mustPay()
			if got := s.decree("participant", "check", "shop"); got.exit != exitOK || !strings.Contains(got.stdout, "relaxed-durability (accepted)") {
				t.Errorf("the check returned %+v", got)
			}
			s.await("the audit record", func(context.Context) bool {
				return strings.Contains(s.decree("audit").stdout, "accepting relaxed-durability")
			})
			awaitStatus(t, all, exitOK, "All is well")
		})
	}
}

// The database is registered by release 0.6.0, which only warns about its standby.
func TestUpgradeWithAReadReplicaStopsNoPayment(t *testing.T) {
	tier.From(t, tier.Verify)
	t.Parallel()
	release, current := buildRelease(t, "0.6.0"), build(t, "")
	c := startClusterFrom(t, release, localcluster.Config{Binary: release})
	s := c.newShop(databases.PrimaryForTest(t, databases.Postgres, databases.Options{}))
	standby := databases.ReplicaForTest(t, s.server, databases.Options{})
	s.mustPut()
	for _, n := range c.Nodes {
		c.must(n.Stop())
		n.Use(current)
	}
	c.must(c.StartEnded())
	for _, n := range c.Nodes {
		c.makeLeader(n)
		awaitStatus(t, n.Endpoint, exitFailed, "shop is at risk: ")
		s.mustPay()
	}
	if r := s.put(); r.exit == exitOK || !strings.Contains(r.stderr, `"async-standby"`) {
		t.Errorf("a new registration returned %+v", r)
	}

	// With both hosts in the DSN, decree would follow a failover that loses commits.
	s.setDSN(databases.MultiHostDSN("shop", s.server, standby))
	s.awaitRefusal("async-standby")
	c.must(s.server.SetSynchronous(t.Context(), true))
	s.mustPay()
	s.mustPut()
	awaitStatus(t, strings.Join(c.Endpoints(), ","), exitOK, "All is well")
}
