//go:build orm

package orm

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/cmd/internal/version"
	"github.com/decree-tx/decree/participants/participanttest/databases"
)

// TestJavaXAResources runs the JUnit tests of XA resources. They have their own cluster because they cause damage,
// and they all run at once because many wait for recovery.
func TestJavaXAResources(t *testing.T) {
	t.Parallel()
	skipIfEmpty(t, stacks(names(javaStacks)...))
	must(t, installed.java)
	testXAResources(t, filepath.Join(installed.dir, "java"), "surefire:test")
	forEachXARelease(t, func(t *testing.T, released string) { testXAResources(t, filepath.Join(released, "tests"), "test") })
}

// forEachXARelease runs the tests of each release that has XA against the current library, unless -quick is set.
func forEachXARelease(t *testing.T, test func(t *testing.T, released string)) {
	if *quick {
		return
	}
	forEachRelease(t, javaLibrary, func(t *testing.T, released string, upgraded bool) {
		if _, err := os.Stat(filepath.Join(released, "jms-tests")); err != nil || !upgraded {
			return
		}
		for _, project := range []string{"tests", "jms-tests"} {
			editPOM(t, filepath.Join(released, project), `(decree-spring-boot-starter</artifactId>\s*<version>)[^<]+`, "${1}"+version.Number)
		}
		test(t, released)
	})
}

func testXAResources(t *testing.T, project, goal string) {
	java := must(t, installed.java)
	w := startWorld(t, databases.MariaDB, testcluster.Config{Nodes: 1})
	const login, parallel = "?user=app&password=secret", "-Djunit.jupiter.execution.parallel."
	env := slices.Concat(java.env, []string{
		"DECREE_ENDPOINTS=" + w.cluster.Nodes[0].HTTP,
		"POSTGRES_URL=jdbc:postgresql://" + w.orders.address + "/" + orders + login,
		"MARIADB_URL=jdbc:mariadb://" + w.billing.address + "/" + billing + login,
		"H2_DIR=" + t.TempDir(),
	})
	check(t, maven(project, env, goal, "-Dtest=**/xa/*IT", "-DtempDir=surefire-xa",
		parallel+"enabled=true", parallel+"mode.default=concurrent", parallel+"config.strategy=fixed", parallel+"config.fixed.parallelism=48"))
}
