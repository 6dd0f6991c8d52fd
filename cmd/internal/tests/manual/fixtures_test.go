package manual

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// TestFixturesRunTwiceOnOneDatabase runs a suite twice with each guide's fixture. Each run starts a new cluster and
// commits the same key. The libraries' tests check that the guides show these files.
func TestFixturesRunTwiceOnOneDatabase(t *testing.T) {
	tier.From(t, tier.CI)
	for _, program := range []string{"psql", "python3", "node"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("%s is not installed", program)
		}
	}
	term := newTerminal(t)
	for name, content := range map[string]string{
		"fixture.py":        readRepositoryFile(t, "transport/sdk/python/tests/decree_fixture.py"),
		"fixture.mjs":       readRepositoryFile(t, "transport/sdk/node/test/fixture.mjs"),
		"participants.yaml": fmt.Sprintf("orders: {driver: postgres, dsn: 'file:%s/data/orders.dsn', raw_sql: true}", term.dir),
		"order.json":        `{"key": "order-1", "branches": [{"participant": "orders", "json": {"sql": "INSERT INTO paid VALUES (1)"}}]}`,
		"suite.py": `import os, urllib.request, fixture
with fixture.throwaway_decree("-f", "participants.yaml"):
    urllib.request.urlopen(os.environ["DECREE_ENDPOINTS"].split(",")[0] + "/v1/transactions", open("order.json", "rb").read())`,
		"suite.mjs": `import { readFileSync } from "node:fs";
import { startDecree } from "./fixture.mjs";
const { endpoints, stop } = await startDecree("participants.yaml");
await fetch(endpoints[0] + "/v1/transactions", { method: "POST", body: readFileSync("order.json") }).finally(stop);`,
	} {
		if err := os.WriteFile(filepath.Join(term.dir, name), []byte(content), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	term.mustRun(`scripts/tutorial-databases.sh start orders
		psql -q "$(cat data/orders.dsn)" -c "CREATE TABLE paid (cents int)"
		for run in 1 2; do python3 suite.py; node suite.mjs; done`)
	term.want(`psql -At "$(cat data/orders.dsn)" -c "SELECT count(*) FROM paid"`, 0, "4\n")
}
