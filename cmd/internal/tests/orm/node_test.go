package orm

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// nodeStacks are the stacks of the Node library's scenario program.
var nodeStacks = []support{
	{name: "pg", postgres: true},
	{name: "knex", postgres: true, mysql: true},
	{name: "prisma", postgres: true},
	{name: "prisma7", postgres: true},
	{name: "mysql2", mysql: true},
	{name: "drizzle", postgres: true, mysql: true},
	{name: "typeorm", postgres: true, mysql: true},
	{name: "typeorm-ambient", postgres: true, mysql: true},
	{name: "drizzle-postgres-js", postgres: true},
	{name: "sequelize", postgres: true, mysql: true},
	{name: "kysely", postgres: true, mysql: true},
	{name: "pg-promise", postgres: true, long: true}, // the manual's example of an adapter
}

// installNode packs the library, and installs the archive and the ORMs beside a copy of the
// scenario program.
func (in *installation) installNode() (launcher, error) {
	bin, err := in.script("orm-programs.sh", "node")
	if err != nil {
		return launcher{}, err
	}
	source, app := in.source(nodeLibrary), filepath.Join(in.dir, "node")
	if err := in.copy(nodeLibrary, source); err != nil {
		return launcher{}, err
	}
	if err := in.copy(nodeLibrary+"/test", app); err != nil {
		return launcher{}, err
	}
	if *oldest { // This replaces package.json and its lock file.
		if err := in.copy(nodeLibrary+"/test/oldest", app); err != nil {
			return launcher{}, err
		}
	}
	env := []string{"PATH=" + bin + string(os.PathListSeparator) + os.Getenv("PATH"),
		"npm_config_audit=false", "npm_config_fund=false", "npm_config_update_notifier=false", "npm_config_prefer_offline=true",
		"NODE_COMPILE_CACHE=" + filepath.Join(in.dir, "node-compile-cache")}
	npm := func(dir string, args ...string) (out string) {
		if err == nil {
			out, err = run(dir, env, filepath.Join(bin, "npm"), args...)
		}
		return out
	}
	cleanInstall := func(dir string) {
		if err == nil {
			_, err = run(dir, env, filepath.Join(in.checkout, "scripts", "npm-ci.sh"))
		}
	}
	cleanInstall(source)
	archive := npm(source, "pack", "--silent")
	cleanInstall(app)
	npm(app, "install", "--no-save", filepath.Join(source, archive))
	npm(app, "run", "--if-present", "setup")
	return launcher{args: []string{filepath.Join(bin, "node"), filepath.Join(app, "scenario.mjs")}, env: env}, err
}

// testNodeAdapters runs the Node library's own tests of its adapters, which need the same
// environment as its scenario program.
func testNodeAdapters(t *testing.T, w *world) {
	node := must(t, installed.node)
	env := slices.Concat(node.env, w.newProgram(t, stack{}, false).env)
	runFiles := func(env []string, files ...string) {
		for _, file := range files {
			_, err := run(filepath.Dir(node.args[1]), env, node.args[0], file)
			check(t, err)
		}
	}
	runFiles(env, "adapters.mjs", "orms.mjs", "escapes.mjs", "simulated-stacks.mjs")
	if w.billing.isPostgres() {
		runFiles(env, "ambient.mjs", "nestjs.mjs", "replicas.mjs", "private-names.mjs")
		// The long timeout only detects a hang.
		_, err := run(filepath.Dir(node.args[1]), env, node.args[0], "node_modules/jest/bin/jest.js", "--runInBand", "--no-watchman",
			"--testTimeout=600000", "--cacheDirectory="+t.TempDir(), "--testMatch=**/jest.spec.cjs")
		check(t, err)
		// A block inside a method of typeorm-transactional needs a second connection.
		pooler := w.startPgBouncer(t, 2)
		runFiles(append(env, "ORDERS_URL="+w.orders.url(pooler), "BILLING_URL="+w.billing.url(pooler)), "parity.mjs")
	} else {
		runFiles(env, "ambient.mjs", "parity.mjs", "replicas.mjs", "private-names.mjs")
	}
}

// TestNodeUnitTests runs the library's own tests, which need a decree binary.
func TestNodeUnitTests(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	skipIfEmpty(t, stacks(names(nodeStacks)...))
	node := must(t, installed.node)
	must(t, installed.manual) // Some tests compare the manual's code with their own.
	must(t, installed.vectors)
	env := slices.Concat(node.env, []string{"DECREE_BIN=" + must(t, installed.decree)})
	tests := "node --test test/*.test.mjs" // "npm test" would compile the library again.
	_, err := run(installed.source(nodeLibrary), env, "sh", "-c", tests)
	check(t, err)
	if tier.Current() < tier.Soak {
		tests = "node --test test/cluster.test.mjs"
	}
	current := installed.source(nodeLibrary)
	withReleasedLibrary(t, nodeLibrary, func(t *testing.T, released string) {
		check(t, os.Symlink(filepath.Join(current, "node_modules"), filepath.Join(released, "node_modules")))
		_, err := run(released, env, node.args[0], "node_modules/typescript/bin/tsc", "--noCheck")
		check(t, err)
		_, err = run(released, env, "sh", "-c", tests)
		check(t, err)
	})
	withReleasedServer(t, func(t *testing.T, decree string) {
		// The other files either use no server, or use features that the release lacks.
		_, err := run(current, append(slices.Clip(env), "DECREE_BIN="+decree), node.args[0], "--test", "test/cluster.test.mjs")
		check(t, err)
	})
}
