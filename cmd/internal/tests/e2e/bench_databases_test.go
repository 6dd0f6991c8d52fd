package e2e

import (
	"bytes"
	"encoding/json"
	"os/exec"
	"testing"
	"time"

	benchmark "github.com/decree-tx/decree/cmd/internal/bench"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// runDatabaseBench runs a bench, which fails unless its audit passes. Unlike runBench it keeps
// TMPDIR, because the database servers need a short path that their own user can reach.
func runDatabaseBench(t *testing.T, args ...string) (r benchmark.Report) {
	t.Helper()
	tier.From(t, tier.CI)
	databases.Require(t, databases.Postgres, databases.MariaDB)
	cmd := exec.CommandContext(t.Context(), build(t, ""), append([]string{"bench", "-o", "json"}, args...)...)
	var progress bytes.Buffer
	cmd.Stderr = &progress
	out, err := cmd.Output()
	if err == nil {
		err = json.Unmarshal(out, &r)
	}
	if err != nil || !bytes.Contains(progress.Bytes(), []byte("audit: the balances match")) {
		t.Fatalf("%v\n%s", err, &progress)
	}
	return r
}

func TestBenchTransfersBetweenDatabases(t *testing.T) {
	tier.From(t, tier.Verify)
	var r benchmark.Report
	extendUntil(t, time.Second, func(window time.Duration) bool {
		r = runDatabaseBench(t, "--participants", "postgres+mariadb", "--clients", "4", "--keys", "--warmup", "200ms", "--duration", window.String())
		m := r.Steps[0].Rounds[0].Decree
		if m.Failed > 0 {
			t.Fatalf("%+v", m)
		}
		return m.Committed > 0 && m.CPU.Participants > 0
	})
	if r.Setting.Wait != "delivery" {
		t.Errorf("clients wait for the %s, want the delivery", r.Setting.Wait)
	}
}
