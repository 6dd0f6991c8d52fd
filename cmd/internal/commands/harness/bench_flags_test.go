package harness

// These tests check that the benchmark's flags are parsed correctly, and that all errors are
// reported before anything starts.

import (
	"bytes"
	"context"
	"slices"
	"testing"

	benchmark "github.com/decree-tx/decree/cmd/internal/bench"
	"github.com/decree-tx/decree/cmd/internal/harness/suite"
)

// readBench reads the flags of a bench.
func readBench(t *testing.T, args ...string) (benchmark.Config, error) {
	t.Helper()
	return parseBench(args)
}

func TestBenchSteps(t *testing.T) {
	for _, tt := range []struct {
		args []string
		want []benchmark.Step
	}{
		{nil, []benchmark.Step{{Clients: 64}}},
		{[]string{"--clients", "7"}, []benchmark.Step{{Clients: 7}}},
		{[]string{"--rate", "250"}, []benchmark.Step{{Rate: 250}}},
		{[]string{"--ramp", "1, 64,500/s"}, []benchmark.Step{{Clients: 1}, {Clients: 64}, {Rate: 500}}},
	} {
		cfg, err := readBench(t, tt.args...)
		if err != nil || !slices.Equal(cfg.Steps, tt.want) {
			t.Errorf("%v: %v, %v; want %v", tt.args, cfg.Steps, err, tt.want)
		}
	}
}

func TestBenchMix(t *testing.T) {
	cfg, err := readBench(t, "--abort", "5%", "--read-only", "0.25")
	if err != nil || cfg.Abort != 0.05 || cfg.ReadOnly != 0.25 {
		t.Errorf("abort %g, read-only %g, %v", cfg.Abort, cfg.ReadOnly, err)
	}
}

func TestBenchTargets(t *testing.T) {
	cfg, err := readBench(t, "--endpoints", "a:1,b:1", "--participant", "x=k=v{n}", "--participant", "y=", "--participant", "z=1")
	want := []benchmark.Target{{Participant: "x", Payload: "k=v{n}"}, {Participant: "y"}, {Participant: "z", Payload: "1"}}
	if err != nil || !slices.Equal(cfg.Targets, want) || cfg.Branches != 3 {
		t.Errorf("targets %v, %d branches, %v", cfg.Targets, cfg.Branches, err)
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
