package orm

import (
	"slices"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestPostgreSQL(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	testStacks(t, databases.Postgres, stacksOn(databases.Postgres))
}

// In this test "billing" is on MySQL, and "orders" stays on PostgreSQL.
func TestMySQL(t *testing.T) {
	tier.From(t, tier.Verify)
	t.Parallel()
	testStacks(t, databases.MySQL, stacksOn(databases.MySQL))
}

func testStacks(t *testing.T, billingEngine databases.Engine, stacks []stack) {
	skipIfEmpty(t, stacks)
	installAll(t, stacks)
	w := newWorld(t, billingEngine)
	programs := w.startPrograms(t, stacks, true)
	staging := w.newStaging(t)
	for _, p := range programs {
		w.wantUsable(t, p)
	}
	ok := t.Run("Scenarios", func(t *testing.T) {
		if *programCommand == "" && slices.ContainsFunc(stacks, func(s stack) bool { return s.language == "node" }) {
			t.Run("NodeAdapters", func(t *testing.T) {
				tier.From(t, tier.Verify)
				t.Parallel()
				testNodeAdapters(t, w)
			})
		}
		forEach(t, programs, func(t *testing.T, p *program) {
			for _, s := range scenarios {
				w.subtest(t, p, s.name, func(t *testing.T) { s.run(t, w, p, w.newID()) })
			}
			if !p.pgbouncer {
				t.Run("WrongDatabase", func(t *testing.T) { wrongDatabase(t, w, p.stack, staging) })
			}
		})
	})
	for _, part := range []struct {
		name string
		test func(*testing.T, *world, *program)
	}{{"RoundTrips", testRoundTrips}, {"Rules", testRules}, {"Escapes", testEscapes}, {"Faults", testFaults}} {
		ok = t.Run(part.name, func(t *testing.T) {
			forEach(t, programs, func(t *testing.T, p *program) { part.test(t, w, p) })
		}) && ok
	}
	// After a failure a transaction may still be open, so the later parts cannot run.
	ok = ok && t.Run("Joins", func(t *testing.T) { testJoins(t, w, programs) })
	ok = ok && t.Run("DroppedProcedure", func(t *testing.T) { testDroppedProcedure(t, w, programs) })
	ok = ok && t.Run("ChangedRegistration", func(t *testing.T) { testChangedRegistration(t, w, programs, staging) })
	ok = ok && t.Run("LeaderKilled", func(t *testing.T) { testLeaderKills(t, w, programs) })
	ok = ok && t.Run("Orders", func(t *testing.T) { testOrders(t, w, programs) })
	ok = ok && t.Run("OwedCommit", func(t *testing.T) { testOwedCommit(t, w, programs) })
	ok = ok && t.Run("Serializable", func(t *testing.T) { testSerializable(t, w, programs) })
	if ok {
		w.audit(t)
	}
}

func skipIfEmpty(t *testing.T, stacks []stack) {
	if len(stacks) == 0 {
		t.Skip("the flag -stacks selects none of this test's stacks")
	}
}

// forEach runs a parallel subtest for each program.
func forEach(t *testing.T, programs []*program, test func(*testing.T, *program)) {
	for _, p := range programs {
		t.Run(p.String(), func(t *testing.T) {
			t.Parallel()
			test(t, p)
		})
	}
}

// MariaDB keeps a prepared branch attached to its session, so an ORM cannot finish its block.
func TestMariaDBIsRejected(t *testing.T) {
	tier.From(t, tier.Verify)
	t.Parallel()
	skipIfEmpty(t, stacks("knex", "gorm"))
	w := startWorld(t, databases.MariaDB, localcluster.Config{Nodes: 1})
	// Python is missing because the MySQL client library from conda-forge cannot log in to MariaDB.
	for _, p := range w.startPrograms(t, stacks("knex", "gorm"), false) {
		got := p.run(t, order(w.newID()), "database_error", "rejected", "refused")
		if got.Ran || !strings.Contains(got.Error, "MariaDB") {
			t.Errorf("%s responded with %+v, want an error that names MariaDB before the function runs", p, got)
		}
	}
	w.audit(t)
}
