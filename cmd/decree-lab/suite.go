package main

import (
	"cmp"
	"context"
	"errors"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	benchmark "github.com/decree-tx/decree/cmd/internal/bench"
	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/cmd/internal/commands/bench"
	"github.com/decree-tx/decree/cmd/internal/harness/suite"
)

// suiteCommand implements `make bench`. The figures in docs/reference/performance.md come from its reports.
func suiteCommand(env *cli.Env) *cobra.Command {
	cfg := suite.Config{Parse: bench.ParseFlags, Run: benchmark.Run}
	binary := decreeBinary()
	var page, only string
	cmd := &cobra.Command{
		Use:   "suite",
		Short: "run the full benchmark suite and write its reports",
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return runSuite(cmd.Context(), env, cfg, binary, page, only)
		},
	}
	cmd.Flags().StringVar(&page, "page", "bin/bench/README.md", "write the coordinator report to this `file`, with its chart and DATABASES.md in the same directory")
	cmd.Flags().StringVar(&only, "only", "", "measure only this `part`: coordinator or databases (default: both)")
	cmd.Flags().StringVar(&cfg.Baseline, "baseline", "", "compare uncontended transfers with the decree binary in this `file`")
	cmd.Flags().StringVar(&cfg.BaselineVersion, "baseline-name", "an earlier release", "the baseline's `name` in the report")
	cmd.Flags().BoolVar(&cfg.Quick, "quick", false, "run each measurement very briefly, as a smoke test")
	binary.register(cmd)
	return cmd
}

func runSuite(ctx context.Context, env *cli.Env, cfg suite.Config, binary *binaryFlag, page, only string) (err error) {
	if only != "" && only != "coordinator" && only != "databases" {
		return cli.Usagef("--only %q: must be coordinator or databases", only)
	}
	if cfg.Baseline != "" {
		if cfg.Baseline, err = cli.FindProgram("baseline", cfg.Baseline); err != nil {
			return err
		}
	}
	if cfg.Binary, err = binary.path(); err != nil {
		return err
	}
	cfg.Version, cfg.Out = cmp.Or(binary.given, cli.ReadBuildInfo().String()), env.Out.Writer
	if err := os.MkdirAll(filepath.Dir(page), 0o755); err != nil {
		return err
	}
	if only != "coordinator" {
		err = benchDatabases(ctx, cfg, filepath.Join(filepath.Dir(page), suite.DatabasesPage))
	}
	if only != "databases" && ctx.Err() == nil {
		err = errors.Join(err, benchCoordinator(ctx, cfg, page))
	}
	return err
}

func benchDatabases(ctx context.Context, cfg suite.Config, page string) error {
	results, err := suite.RunDatabases(ctx, cfg)
	if err != nil {
		return err
	}
	return errors.Join(os.WriteFile(page, results.DatabasesPage(), 0o644), results.Err())
}

func benchCoordinator(ctx context.Context, cfg suite.Config, page string) error {
	results, err := suite.Run(ctx, cfg)
	if err != nil {
		return err
	}
	err = os.WriteFile(page, results.Page(), 0o644)
	if ramp := results.Ramp(); ramp != nil {
		picture := filepath.Join(filepath.Dir(page), suite.Picture)
		err = errors.Join(err, os.WriteFile(picture, ramp.Plot(), 0o644))
	}
	return errors.Join(err, results.Err())
}
