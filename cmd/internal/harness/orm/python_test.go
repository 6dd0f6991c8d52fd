//go:build orm

package orm

import (
	"path/filepath"
	"slices"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/databases"
)

// pythonStacks are the stacks of the Python library's scenario program.
var pythonStacks = []support{
	{name: "psycopg", postgres: true},
	{name: "sqlalchemy", postgres: true, mysql: true},
	{name: "django", postgres: true, mysql: true},
	{name: "django+pgbouncer", postgres: true},
}

// installPython installs the library from a pip requirement, beside a copy of the scenario program.
func (in *installation) installPython(name, requirement string) (launcher, error) {
	bin, err := in.script("orm-programs.sh", "python")
	if err != nil {
		return launcher{}, err
	}
	python, app, site := filepath.Join(bin, "python"), filepath.Join(in.dir, name), filepath.Join(in.dir, name+"-site")
	if err := in.copy(pythonLibrary+"/tests", app); err != nil {
		return launcher{}, err
	}
	// The environment has no bytecode yet. Without it, every start would compile the ORM again.
	env := []string{"PYTHONPATH=" + site, "PYTHONDONTWRITEBYTECODE="}
	_, err = run(app, env, python, "-m", "pip", "install", "--no-index", "--no-build-isolation", "--target", site, requirement)
	return launcher{args: []string{python, filepath.Join(app, "scenario.py")}, env: env}, err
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
	skipIfEmpty(t, stacks(names(pythonStacks)...))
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
