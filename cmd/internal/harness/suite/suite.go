// Package suite implements `make bench`. It measures all of decree's performance goals on one
// machine and writes a report.
//
// It takes no measurements of its own. Every figure comes from a run of package bench with ordinary
// flags, so anyone can reproduce it.
package suite

import (
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/decree-tx/decree/cmd/internal/bench"
)

// Config configures a suite.
type Config struct {
	// Parse reads the flags of `decree bench`.
	Parse func(args []string) (bench.Config, error)
	// Run runs one benchmark. It is bench.Run except in tests.
	Run func(ctx context.Context, cfg bench.Config) (*bench.Report, error)
	// Binary, Version and Out are passed to every run.
	Binary, Version string
	Out             io.Writer
	// Baseline is the binary of an earlier release that RunDatabases compares with, or empty.
	// BaselineVersion is its name in the report.
	Baseline, BaselineVersion string
	// Quick makes every run very short, as a smoke test.
	Quick bool
}

// run is one invocation of `decree bench`. Goals and tables refer to it by name.
type run struct {
	name  string
	flags string // separated by spaces
}

// The kinds of flags that runs share.
const (
	short  = " --duration 4s --warmup 1s"
	ratios = " --against-raft --rounds 5"
	kill   = " --kill-leader-at 3s --duration 8s --warmup 1s"
	stuck  = "--stuck 10000 --rate 2000 --rounds 9 --duration 8s --warmup 3s"
)

// runs measure the coordinator alone, in a quarter of an hour.
func runs() []run {
	return []run{
		{"decision", "--clients 1" + ratios + short},
		{"delivery", "--clients 1 --wait delivery" + ratios + short},

		{"trivial", "--ramp 64,256,1024 --against-raft --rounds 3" + short},
		{"kv", "--ramp 64,256,1024 --participants kv" + short},

		{"boltdb", "--ramp 1,64,1024 --log-store boltdb" + short},
		{"wal", "--ramp 1,64,1024 --log-store wal" + short},

		{"stuck", stuck},

		{"kill", "--rounds 5" + kill},
		{"kill, 200 ms heartbeat", "--rounds 3 --server-arg --heartbeat-timeout=200ms --server-arg --election-timeout=200ms --server-arg --leader-lease=150ms" + kill},
		{"transfer", "--transfer-leader-at 2s --duration 4s --warmup 1s --rounds 5"},

		{"2 branches", "--branches 2 --participants-count 64" + short},
		{"16 branches", "--branches 16 --participants-count 64" + short},
		{"64 branches", "--branches 64 --participants-count 64" + short},

		{"1 node", "--nodes 1 --ramp 64,1024" + short},
		{"5 nodes", "--nodes 5 --ramp 64,1024" + short},

		{"3 groups", "--groups 3 --ramp 64,1024 --rounds 3" + short},

		{"8 KiB", "--payload 8192" + short},
		{"64 KiB", "--payload 65536" + short},
	}
}

// quickly rewrites a run's flags to make it very short.
func quickly(flags string) string {
	shorter := strings.NewReplacer(
		short, " --duration 300ms --warmup 100ms", kill, " --kill-leader-at 300ms --duration 4s --warmup 100ms",
		"--transfer-leader-at 2s --duration 4s --warmup 1s", "--transfer-leader-at 300ms --duration 2s --warmup 100ms",
		transfers, " --duration 300ms --warmup 100ms", burst, " --hot-for 600ms --duration 300ms --warmup 100ms",
		stuck, "--stuck 200 --rate 200 --rounds 2 --duration 300ms --warmup 100ms",
		"--rounds 5", "--rounds 1", "--rounds 3", "--rounds 2",
	)
	return shorter.Replace(flags)
}

// Results are the reports, by the names of the runs. A run that failed has an error
// instead.
type Results struct {
	Version  string
	Baseline string // the baseline's version; empty without a baseline
	Started  time.Time
	Took     time.Duration
	Quick    bool // nothing was measured for long enough to mean anything
	reports  map[string]*bench.Report
	failures map[string]error
	runs     []run
}

// Run measures the coordinator alone. The results list the runs that fail; only the end of ctx
// stops it early.
func Run(ctx context.Context, cfg Config) (*Results, error) { return cfg.measure(ctx, runs()) }

func (c Config) measure(ctx context.Context, all []run) (*Results, error) {
	r := &Results{
		Version: c.Version, Started: time.Now(), Quick: c.Quick,
		reports: map[string]*bench.Report{}, failures: map[string]error{}, runs: all,
	}
	if c.Baseline != "" {
		r.Baseline = c.BaselineVersion
	}
	for i := range r.runs {
		one := &r.runs[i]
		if c.Quick {
			one.flags = quickly(one.flags)
		}
		fmt.Fprintf(c.Out, "\n%s: decree bench %s\n", one.name, one.flags)
		report, err := c.one(ctx, one.flags)
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		if err != nil {
			fmt.Fprintf(c.Out, "FAILED: %s\n", err)
			r.failures[one.name] = err
			continue
		}
		r.reports[one.name] = report
	}
	r.Took = time.Since(r.Started)
	return r, nil
}

func (c Config) one(ctx context.Context, flags string) (*bench.Report, error) {
	cfg, err := c.Parse(strings.Fields(flags))
	if err != nil {
		return nil, err
	}
	cfg.Out = c.Out
	if cfg.Binary == baseline {
		cfg.Binary, cfg.Version = c.Baseline, c.BaselineVersion
	} else {
		cfg.Binary, cfg.Version = c.Binary, c.Version
	}
	return c.Run(ctx, cfg)
}

// Err returns an error if any run failed.
func (r *Results) Err() error {
	if len(r.failures) > 0 {
		return fmt.Errorf("%d runs failed; see the report for details", len(r.failures))
	}
	return nil
}

// pictured is the run that is plotted.
const pictured = "trivial"

// Ramp returns the report of the plotted run, or nil if it failed.
func (r *Results) Ramp() *bench.Report { return r.reports[pictured] }
