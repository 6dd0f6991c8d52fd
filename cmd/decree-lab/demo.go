package main

import (
	"fmt"
	"math/rand/v2"

	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/cmd/internal/harness/demo"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
)

// demoCommand implements `make demo`.
func demoCommand(env *cli.Env) *cobra.Command {
	cfg := demo.Config{Out: env.Out.Writer}
	binary := decreeBinary()
	cmd := &cobra.Command{
		Use:   "demo",
		Short: "run a guided demo with real processes and audit the result",
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			if cfg.Port < 0 || cfg.Port > 65000 {
				return cli.Usagef("--port %d: must be between 1 and 65000, or 0 for any free ports", cfg.Port)
			}
			if cfg.Binary, err = binary.path(); err != nil {
				return err
			}
			if !cmd.Flags().Changed("seed") {
				cfg.Seed = rand.Uint64()
			}
			fmt.Fprintf(cfg.Out, "seed %d\n", cfg.Seed)
			return demo.Run(cmd.Context(), cfg)
		},
	}
	cmd.Flags().StringVar(&cfg.Dir, "dir", "", "keep data and logs in this `directory` (default: a temporary one)")
	cmd.Flags().IntVar(&cfg.Port, "port", localcluster.UsualPort, "serve gRPC at `port`+1 to +3, HTTP at +101 to +103 and Raft at +201 to +203, if they are free")
	cmd.Flags().Uint64Var(&cfg.Seed, "seed", 0, "random seed, to repeat a run")
	binary.register(cmd)
	return cmd
}
