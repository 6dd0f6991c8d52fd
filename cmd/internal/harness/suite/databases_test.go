package suite

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/bench"
)

// goodTransfers returns a report that meets every goal for databases.
func goodTransfers(string) (*bench.Report, error) {
	step := bench.StepReport{Step: bench.Step{Clients: 1}, Summary: bench.Summary{
		Committed: 900, CommitRate: exactly(300), NoLog: &bench.NoLogSummary{CommitRate: exactly(600), RateRatio: exactly(0.5)},
	}}
	return &bench.Report{Steps: []bench.StepReport{step, step}, Bursts: []bench.Burst{{Adapted: 0.1, Parallel: 2}}}, nil
}

func TestDatabasesPageJudgesEveryGoal(t *testing.T) {
	for _, baseline := range []string{"", "/opt/decree"} {
		cfg := (&fake{run: goodTransfers}).config()
		cfg.Baseline, cfg.BaselineVersion = baseline, "v1.0.0"
		results, err := RunDatabases(t.Context(), cfg)
		if err != nil {
			t.Fatal(err)
		}
		page := string(results.DatabasesPage())
		if strings.Count(page, "| yes |") != len(setups())*len(setup{}.goals(baseline != "")) || !strings.Contains(page, "| 300 | 600 | 50% |") {
			t.Errorf("a goal or the comparison is missing:\n%s", page)
		}
		if strings.Contains(page, "is v1.0.0") != (baseline != "") || strings.Contains(page, "/opt") {
			t.Errorf("the report names the wrong baseline:\n%s", page)
		}
	}
}

func TestDatabasesPageReportsMissedGoals(t *testing.T) {
	f := &fake{run: func(flags string) (*bench.Report, error) {
		r, _ := goodTransfers(flags)
		r.Bursts[0].Adapted = -1
		switch {
		case strings.Contains(flags, "--rows 4"):
			r.Steps[0].Summary = bench.Summary{}
		case strings.Contains(flags, "--zipf"):
			return nil, errors.New("the audit failed")
		}
		return r, nil
	}}
	results, err := RunDatabases(t.Context(), f.config())
	if err != nil || results.Err() == nil {
		t.Fatal(err, results.Err())
	}
	page := string(results.DatabasesPage())
	for _, want := range []string{"0%: 0 against 300 commits/s | **no**", "nothing committed | **no**", "not during the run | **no**", "its run failed"} {
		if strings.Count(page, want) != len(setups()) {
			t.Errorf("%q is not listed for every setup:\n%s", want, page)
		}
	}
}

func TestBaselineRunsUseTheBaselineBinary(t *testing.T) {
	var used string
	cfg := Config{
		Binary: "new", Baseline: "old",
		Parse: func(args []string) (bench.Config, error) { return bench.Config{Binary: strings.Join(args, "")}, nil },
		Run: func(_ context.Context, cfg bench.Config) (*bench.Report, error) {
			used = cfg.Binary
			return &bench.Report{}, nil
		},
	}
	for flags, want := range map[string]string{"": "new", baseline: "old"} {
		if _, err := cfg.one(t.Context(), flags); err != nil || used != want {
			t.Errorf("flags %q ran %q (%v), want %q", flags, used, err, want)
		}
	}
}
