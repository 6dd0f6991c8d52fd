//go:build orm

package orm

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/databases"
)

// allStacks work on PostgreSQL, and mysqlStacks also on MySQL.
var (
	allStacks   = []string{"psycopg", "sqlalchemy", "django", "pg", "knex", "prisma", "prisma7", "sql", "gorm"}
	mysqlStacks = []string{"sqlalchemy", "django", "knex", "sql", "gorm"}
)

func TestPostgreSQL(t *testing.T) {
	t.Parallel()
	variants := stacks("django+pgbouncer")
	if full() || *onlyStacks != "" {
		variants = append(variants, stacks("pq")...) // database/sql with lib/pq instead of pgx
	}
	testStacks(t, databases.Postgres, append(stacks(allStacks...), variants...))
}

// In this test "billing" is on MySQL, and "orders" stays on PostgreSQL.
func TestMySQL(t *testing.T) {
	t.Parallel()
	testStacks(t, databases.MySQL, stacks(mysqlStacks...))
}

func testStacks(t *testing.T, billingEngine databases.Engine, stacks []stack) {
	skipIfEmpty(t, stacks)
	for _, s := range stacks {
		go s.install() // This only starts the download early; program.start reports its error.
	}
	w := newWorld(t, billingEngine)
	programs := w.startPrograms(t, stacks, true)
	staging := w.newStaging(t)
	for _, p := range programs {
		w.wantUsable(t, p)
	}
	ok := t.Run("Scenarios", func(t *testing.T) {
		if *programCommand == "" && slices.ContainsFunc(stacks, func(s stack) bool { return s.language == "node" }) {
			t.Run("NodeAdapters", func(t *testing.T) {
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
	}{{"RoundTrips", testRoundTrips}, {"Rules", testRules}, {"Faults", testFaults}} {
		ok = t.Run(part.name, func(t *testing.T) {
			forEach(t, programs, func(t *testing.T, p *program) { part.test(t, w, p) })
		}) && ok
	}
	// After a failure a transaction may still be open, so the later parts cannot run.
	ok = ok && t.Run("Joins", func(t *testing.T) { testJoins(t, w, programs) })
	ok = ok && t.Run("ChangedRegistration", func(t *testing.T) { testChangedRegistration(t, w, programs, staging) })
	ok = ok && t.Run("LeaderKilled", func(t *testing.T) { testLeaderKills(t, w, programs) })
	ok = ok && t.Run("Orders", func(t *testing.T) { testOrders(t, w, programs) })
	ok = ok && t.Run("OwedCommit", func(t *testing.T) { testOwedCommit(t, w, programs) })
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

// testNodeAdapters runs the Node library's own tests of its adapters, which need the same
// environment as its scenario program.
func testNodeAdapters(t *testing.T, w *world) {
	node := must(t, installed.node)
	env := slices.Concat(node.env, w.newProgram(t, stack{}, false).env)
	_, err := run(filepath.Dir(node.args[1]), env, node.args[0], "adapters.mjs")
	check(t, err)
}

// MariaDB keeps a prepared branch attached to its session, so an ORM cannot finish its block.
func TestMariaDBIsRejected(t *testing.T) {
	t.Parallel()
	skipIfEmpty(t, stacks("knex", "gorm"))
	w := newWorld(t, databases.MariaDB)
	// Python is missing because the MySQL client library from conda-forge cannot log in to MariaDB.
	for _, p := range w.startPrograms(t, stacks("knex", "gorm"), false) {
		got := p.run(t, order(w.newID()), "database_error", "rejected", "refused")
		if got.Ran || !strings.Contains(got.Error, "MariaDB") {
			t.Errorf("%s responded with %+v, want an error that names MariaDB before the function runs", p, got)
		}
	}
	w.audit(t)
}

// pip installs the last commit here, so this test does not see uncommitted changes.
func TestPythonLibraryInstallsFromAGitURL(t *testing.T) {
	t.Parallel()
	skipIfEmpty(t, stacks("psycopg"))
	w := newWorld(t, databases.Postgres)
	p := w.startPrograms(t, []stack{{orm: "psycopg", install: installed.pythonFromGit}}, false)[0]
	id := w.newID()
	p.run(t, order(id), "committed")
	w.wantRows(t, id, true)
}

// TestPythonUnitTests runs the library's own tests, which need a decree binary and two databases.
func TestPythonUnitTests(t *testing.T) {
	t.Parallel()
	skipIfEmpty(t, stacks("psycopg", "sqlalchemy", "django"))
	python := must(t, installed.python)
	must(t, installed.manual) // A test compares the manual's fixture with its own.
	must(t, installed.mysql)
	ordersDB, billingDB := startDatabase(t, databases.Postgres, orders), startDatabase(t, databases.MySQL, billing)
	check(t, billingDB.server.Exec(t.Context(), "", "GRANT XA_RECOVER_ADMIN, PROCESS ON *.* TO app"))
	env := slices.Concat(python.env, []string{"DECREE_BIN=" + must(t, installed.decree),
		"ORDERS_URL=" + ordersDB.url(ordersDB.address), "BILLING_URL=" + billingDB.url(billingDB.address)})
	_, err := run(installed.source(pythonLibrary+"/tests"), env, python.args[0], "-m", "unittest")
	check(t, err)
	forEachRelease(t, pythonLibrary, func(t *testing.T, released string, upgraded bool) {
		env := env
		if !upgraded {
			env = append(slices.Clip(env), "PYTHONPATH="+filepath.Join(released, "src"))
		}
		_, err := run(filepath.Join(released, "tests"), env, python.args[0], "-m", "unittest")
		check(t, err)
	})
}

// TestNodeUnitTests runs the library's own tests, which need a decree binary.
func TestNodeUnitTests(t *testing.T) {
	t.Parallel()
	skipIfEmpty(t, stacks("pg", "knex", "prisma", "prisma7"))
	node := must(t, installed.node)
	env := slices.Concat(node.env, []string{"DECREE_BIN=" + must(t, installed.decree)})
	_, err := run(installed.source(nodeLibrary), env, filepath.Join(filepath.Dir(node.args[0]), "npm"), "test")
	check(t, err)
	forEachRelease(t, nodeLibrary, func(t *testing.T, released string, upgraded bool) {
		current := installed.source(nodeLibrary)
		if upgraded {
			check(t, os.CopyFS(filepath.Join(released, "dist"), os.DirFS(filepath.Join(current, "dist"))))
		} else {
			check(t, os.Symlink(filepath.Join(current, "node_modules"), filepath.Join(released, "node_modules")))
			_, err := run(released, env, node.args[0], "node_modules/typescript/bin/tsc", "--noCheck")
			check(t, err)
		}
		_, err := run(released, env, "sh", "-c", "node --test test/*.test.mjs")
		check(t, err)
	})
}
