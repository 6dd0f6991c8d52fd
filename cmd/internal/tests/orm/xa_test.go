package orm

import (
	"path/filepath"
	"slices"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/transport/operatortoken"
)

// TestJavaXAResources runs the JUnit tests of XA resources. They have their own cluster because they cause damage,
// and they all run at once because many wait for recovery.
func TestJavaXAResources(t *testing.T) {
	tier.From(t, tier.Verify)
	t.Parallel()
	skipIfEmpty(t, stacks(names(javaStacks)...))
	must(t, installed.java)
	current, tests := must(t, installed.decree), filepath.Join(installed.dir, "java")
	testXAResources(t, current, tests, "surefire:test")
	withReleasedLibrary(t, javaLibrary, func(t *testing.T, released string) {
		testXAResources(t, current, released, addTestsModule(t, released)...)
	})
	withReleasedServer(t, func(t *testing.T, decree string) { testXAResources(t, decree, tests, "surefire:test") })
}

func testXAResources(t *testing.T, decree string, project string, args ...string) {
	java := must(t, installed.java)
	w := startWorldOf(t, decree, databases.MariaDB, localcluster.Config{Nodes: 1})
	check(t, w.orders.server.Exec(t.Context(), orders, "CREATE ROLE tenant; GRANT tenant TO app"))
	check(t, w.billing.server.Exec(t.Context(), billing, "CREATE DATABASE engines; GRANT ALL ON engines.* TO app"))
	const login, parallel = "?user=app&password=secret", "-Djunit.jupiter.execution.parallel."
	env := slices.Concat(java.env, []string{
		"DECREE_ENDPOINTS=" + w.cluster.Nodes[0].HTTP,
		"POSTGRES_URL=jdbc:postgresql://" + w.orders.address + "/" + orders + login,
		"MARIADB_URL=jdbc:mariadb://" + w.billing.address + "/" + billing + login,
		"OPERATOR_TOKEN=" + operatortoken.Find()[0],
		"H2_DIR=" + t.TempDir(),
	})
	check(t, maven(project, env, append(args, "-Dtest=**/xa/*IT", "-DtempDir=surefire-xa",
		parallel+"enabled=true", parallel+"mode.default=concurrent", parallel+"config.strategy=fixed", parallel+"config.fixed.parallelism=48")...))
}
