package main

import (
	"bytes"
	"context"
	"encoding/json"
	"os/exec"
	"testing"

	benchmark "github.com/decree-tx/decree/cmd/internal/bench"
	"github.com/decree-tx/decree/cmd/internal/bench/suite"
	"github.com/decree-tx/decree/participants/participanttest/databases"
)

// runDatabaseBench runs a bench, which fails unless its audit passes. Unlike runBench it keeps
// TMPDIR, because the database servers need a short path that their own user can reach.
func runDatabaseBench(t *testing.T, args ...string) (r benchmark.Report) {
	t.Helper()
	if testing.Short() {
		t.Skip("starts database servers and a cluster")
	}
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
	r := runDatabaseBench(t, "--participants", "postgres+mariadb", "--clients", "4", "--keys", "--against-no-log", "--warmup", "200ms", "--duration", "1s")
	round := r.Steps[0].Rounds[0]
	for name, m := range map[string]benchmark.Measured{"decree": round.Decree, "no log": *round.NoLog} {
		if m.Committed == 0 || m.Failed > 0 || m.CPU.Participants == 0 {
			t.Errorf("%s: %+v", name, m)
		}
	}
	if r.Setting.Wait != "delivery" {
		t.Errorf("clients wait for the %s, want the delivery", r.Setting.Wait)
	}
}

func TestBenchSuiteUsesValidFlagsForDatabases(t *testing.T) {
	for _, quick := range []bool{false, true} {
		var out bytes.Buffer
		results, err := suite.RunDatabases(t.Context(), suite.Config{
			Parse: parseBench, Out: &out, Baseline: "decree-old", Quick: quick,
			Run: func(context.Context, benchmark.Config) (*benchmark.Report, error) { return &benchmark.Report{}, nil },
		})
		if err != nil || results.Err() != nil {
			t.Errorf("%v\n%s", err, &out)
		}
	}
}
