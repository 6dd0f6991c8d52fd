package main

import (
	"context"
	"errors"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	benchmark "github.com/decree-tx/decree/cmd/internal/bench"
	"github.com/decree-tx/decree/cmd/internal/bench/suite"
)

// benchSuiteCommand is behind `make bench`. It is hidden: its page lies in the
// repository.
func (p *program) benchSuiteCommand() *cobra.Command {
	cfg := suite.Config{Parse: parseBench, Run: benchmark.Run}
	var page, only string
	cmd := &cobra.Command{
		Use:    "suite",
		Short:  "measure all goals for decree's speed, and write the pages about it",
		Hidden: true,
		Args:   cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return p.benchSuite(cmd.Context(), cfg, page, only)
		},
	}
	cmd.Flags().StringVar(&page, "page", "scripts/bench/README.md", "write the coordinator's page to this `file`, and its picture and DATABASES.md beside it")
	cmd.Flags().StringVar(&only, "only", "", "measure only this `part`: coordinator or databases (default: both)")
	cmd.Flags().StringVar(&cfg.Baseline, "baseline", "", "compare uncontended transfers with the decree binary in this `file`")
	cmd.Flags().StringVar(&cfg.BaselineVersion, "baseline-name", "an earlier release", "the baseline's `name` on the page")
	cmd.Flags().BoolVar(&cfg.Quick, "quick", false, "measure everything for an instant, to see that it works")
	return cmd
}

// parseBench reads the flags of a bench, as the command does.
func parseBench(args []string) (benchmark.Config, error) {
	var f benchFlags
	cmd := &cobra.Command{}
	f.register(cmd)
	if err := cmd.ParseFlags(args); err != nil {
		return benchmark.Config{}, err
	}
	return f.config()
}

func (p *program) benchSuite(ctx context.Context, cfg suite.Config, page, only string) (err error) {
	if only != "" && only != "coordinator" && only != "databases" {
		return usagef("--only %q: want coordinator or databases", only)
	}
	if cfg.Baseline != "" {
		if cfg.Baseline, _, err = benchBinary("baseline", cfg.Baseline); err != nil {
			return err
		}
	}
	if cfg.Binary, err = os.Executable(); err != nil {
		return err
	}
	cfg.Version, cfg.Out = buildInfo().String(), p.out.w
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
	return errors.Join(os.WriteFile(page, results.DatabasesPage(), 0o644), results.Err()) //nolint:gosec // for everybody
}

func benchCoordinator(ctx context.Context, cfg suite.Config, page string) error {
	results, err := suite.Run(ctx, cfg)
	if err != nil {
		return err
	}
	err = os.WriteFile(page, results.Page(), 0o644) //nolint:gosec // for everybody
	if ramp := results.Ramp(); ramp != nil {
		picture := filepath.Join(filepath.Dir(page), suite.Picture)
		err = errors.Join(err, os.WriteFile(picture, ramp.Plot(), 0o644)) //nolint:gosec // for everybody
	}
	return errors.Join(err, results.Err())
}
