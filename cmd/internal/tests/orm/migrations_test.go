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

// TestJavaMigrations starts Spring applications with Flyway and Liquibase on new databases, before and after they are registered.
func TestJavaMigrations(t *testing.T) {
	tier.From(t, tier.Verify)
	t.Parallel()
	skipIfEmpty(t, stacks(names(javaStacks)...))
	java := must(t, installed.java)
	for _, engine := range []databases.Engine{databases.MySQL, databases.MariaDB} {
		t.Run(engine.String(), func(t *testing.T) {
			w := startWorld(t, engine, localcluster.Config{Nodes: 1})
			check(t, w.orders.server.Exec(t.Context(), "", "ALTER ROLE app CREATEDB"))
			check(t, w.billing.server.Exec(t.Context(), "", "GRANT ALL ON *.* TO app"))
			env := slices.Concat(java.env, w.newProgram(t, stack{}, false).env,
				[]string{"OPERATOR_TOKEN=" + operatortoken.Find()[0], "BILLING_ENGINE=" + engine.String()})
			check(t, maven(filepath.Join(installed.dir, "java"), env, "surefire:test", "-Dtest=MigrationsIT", "-DtempDir=surefire-migrations"))
			w.settle(t)
		})
	}
}
