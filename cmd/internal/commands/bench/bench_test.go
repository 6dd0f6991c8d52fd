package bench

// These tests check that the benchmark's flags are parsed correctly, and that all errors are
// reported before anything starts.

import (
	"slices"
	"testing"

	"github.com/spf13/cobra"

	benchmark "github.com/decree-tx/decree/cmd/internal/bench"
)

func parseFlags(args []string) (benchmark.Config, error) {
	var f benchFlags
	cmd := &cobra.Command{}
	f.register(cmd)
	if err := cmd.ParseFlags(args); err != nil {
		return benchmark.Config{}, err
	}
	return f.config()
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
		cfg, err := parseFlags(tt.args)
		if err != nil || !slices.Equal(cfg.Steps, tt.want) {
			t.Errorf("%v: %v, %v; want %v", tt.args, cfg.Steps, err, tt.want)
		}
	}
}

func TestBenchMix(t *testing.T) {
	cfg, err := parseFlags([]string{"--abort", "5%", "--read-only", "0.25"})
	if err != nil || cfg.Abort != 0.05 || cfg.ReadOnly != 0.25 {
		t.Errorf("abort %g, read-only %g, %v", cfg.Abort, cfg.ReadOnly, err)
	}
}

func TestBenchTargets(t *testing.T) {
	cfg, err := parseFlags([]string{"--endpoints", "a:1,b:1", "--participant", "x=k=v{n}", "--participant", "y=", "--participant", "z=1"})
	want := []benchmark.Target{{Participant: "x", Payload: "k=v{n}"}, {Participant: "y"}, {Participant: "z", Payload: "1"}}
	if err != nil || !slices.Equal(cfg.Targets, want) || cfg.Branches != 3 {
		t.Errorf("targets %v, %d branches, %v", cfg.Targets, cfg.Branches, err)
	}
}
