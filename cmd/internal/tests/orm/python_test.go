package orm

import (
	"path/filepath"
	"slices"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// pythonStacks are the stacks of the Python library's scenario program.
var pythonStacks = []support{
	{name: "psycopg", postgres: true},
	{name: "sqlalchemy", postgres: true, mysql: true},
	{name: "sqlmodel", postgres: true, mysql: true, long: true}, // with helpers that commit
	{name: "django", postgres: true, mysql: true},
	{name: "django+pgbouncer", postgres: true},
	{name: "asyncpg", postgres: true},
	{name: "psycopg-async", postgres: true},
	{name: "sqlalchemy-async", postgres: true, mysql: true},                     // with asyncpg and asyncmy
	{name: "sqlalchemy-async-psycopg", postgres: true, mysql: true, long: true}, // with psycopg and aiomysql
	{name: "sqlalchemy-binds", postgres: true, mysql: true, long: true},         // one scoped_session for both databases
	{name: "peewee", postgres: true, long: true},                                // the manual's example of an adapter
}

// installPython builds a wheel from a pip requirement, and installs it in a new virtual environment
// beside a copy of the scenario program.
func (in *installation) installPython(name, requirement string) (launcher, error) {
	program := "python"
	if *oldest {
		program = "python-oldest"
	}
	bin, err := in.script("orm-programs.sh", program)
	if err != nil {
		return launcher{}, err
	}
	base, app := filepath.Join(bin, "python"), filepath.Join(in.dir, name)
	python := filepath.Join(app, "venv", "bin", "python")
	if err := in.copy(pythonLibrary+"/tests", app); err != nil {
		return launcher{}, err
	}
	// The environment has no bytecode yet. Without it, every start would compile the ORM again.
	env := []string{"PYTHONDONTWRITEBYTECODE="}
	for _, command := range [][]string{
		{base, "-m", "pip", "wheel", "--no-index", "--no-build-isolation", "--wheel-dir", "wheels", requirement},
		{base, "-m", "venv", "--without-pip", "venv"},
		{base, "-m", "pip", "--python", python, "install", "--no-index", "--find-links", "wheels", "decree"},
		{python, "-c", "import decree.adapter"},                                 // It needs no other package.
		{base, "-m", "venv", "--without-pip", "--system-site-packages", "venv"}, // This adds the ORMs.
	} {
		if _, err := run(app, env, command[0], command[1:]...); err != nil {
			return launcher{}, err
		}
	}
	return launcher{args: []string{python, filepath.Join(app, "scenario.py")}, env: env}, nil
}

// pip installs the last commit here, so this test does not see uncommitted changes.
func TestPythonLibraryInstallsFromAGitURL(t *testing.T) {
	tier.From(t, tier.Verify)
	t.Parallel()
	skipIfEmpty(t, stacks("psycopg"))
	w := startWorld(t, databases.Postgres, localcluster.Config{Nodes: 1})
	p := w.startPrograms(t, []stack{{orm: "psycopg", install: installed.pythonFromGit}}, false)[0]
	id := w.newID()
	p.run(t, order(id), "committed")
	w.wantRows(t, id, true)
}

// TestPythonUnitTests runs the library's own tests, which need a decree binary and two databases.
func TestPythonUnitTests(t *testing.T) {
	tier.From(t, tier.Verify)
	t.Parallel()
	skipIfEmpty(t, stacks(names(pythonStacks)...))
	python := must(t, installed.python)
	must(t, installed.manual) // A test compares the manual's fixture with its own.
	must(t, installed.vectors)
	must(t, installed.mysql)
	ordersDB, billingDB := startDatabase(t, databases.Postgres, orders), startDatabase(t, databases.MySQL, billing)
	check(t, billingDB.server.Exec(t.Context(), "", "GRANT XA_RECOVER_ADMIN, PROCESS ON *.* TO app"))
	check(t, ordersDB.server.Exec(t.Context(), "", "ALTER ROLE app CREATEDB")) // Django creates its test databases.
	env := slices.Concat(python.env, []string{"DECREE_BIN=" + must(t, installed.decree), "PGBOUNCER_BIN=" + must(t, installed.pgbouncer),
		"ORDERS_URL=" + ordersDB.url(ordersDB.address), "BILLING_URL=" + billingDB.url(billingDB.address)})
	unittest := []string{"-m", "unittest"}
	_, err := run(installed.source(pythonLibrary+"/tests"), env, python.args[0], unittest...)
	check(t, err)
	if tier.Current() < tier.Soak {
		unittest = append(unittest, "test_blocks.Psycopg")
	}
	withReleasedLibrary(t, pythonLibrary, func(t *testing.T, released string) {
		env := append(slices.Clip(env), "PYTHONPATH="+filepath.Join(released, "src"))
		_, err := run(filepath.Join(released, "tests"), env, python.args[0], unittest...)
		check(t, err)
	})
	withReleasedServer(t, func(t *testing.T, decree string) {
		_, err := run(installed.source(pythonLibrary+"/tests"), append(slices.Clip(env), "DECREE_BIN="+decree), python.args[0], unittest...)
		check(t, err)
	})
}
