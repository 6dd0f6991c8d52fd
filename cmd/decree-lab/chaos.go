package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"

	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/cmd/internal/harness/chaos"
)

func chaosCommand(env *cli.Env) *cobra.Command {
	var cfg chaos.Config
	binary := &binaryFlag{name: "decree-failpoints", builder: "scripts/chaos.sh"}
	cmd := &cobra.Command{
		Use:   "chaos",
		Short: "inject faults at every step of the protocol and audit the result",
		Long: `Pauses the leader of a three-node cluster at each step of the protocol while clients transfer
money. At each step it kills, stops, partitions or breaks the disk of the leader, a follower
or a participant. Every cell of this matrix (step x fault x victim) is audited. A failed cell
keeps its data and logs, and prints the command that reproduces it.

Five faults lead Raft connections to the wrong process: another member (member), the sender
(self), a lagging sender that has restarted alone (stale), another cluster (foreign), and a
second process on a copy of a node's data directory (copy).

The overload fault kills the leader while keyed orders arrive at four times a participant's
capacity. The new leader must keep committing, and an order that got BUSY must have no effect.

Further cells crash a leader or a follower while the transaction history is flushed, while
a snapshot is taken, and while a follower receives the history.

Everything runs on this machine, on free loopback ports, and is cleaned up however the command
ends. Cells that need something unavailable (root, loop devices, strace) are reported as
skipped.

The nodes need a decree binary with the build tag failpoints. scripts/chaos.sh builds one and
runs this command.`,
		Example: "  scripts/chaos.sh --failovers 500\n  scripts/chaos.sh --slice 3 --parts 1\n  scripts/chaos.sh --only 'after-votes/*/leader'",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if !cmd.Flags().Changed("seed") {
				cfg.Seed = rand.Uint64()
			}
			return runChaos(cmd.Context(), env, cfg, binary)
		},
	}
	flags := cmd.Flags()
	flags.StringVar(&cfg.Only, "only", "", "run only these `cells`, as step/fault/victim; each may be *")
	flags.IntVar(&cfg.Slice, "slice", 0, "start with this `part` of the matrix, 0 to 8; each part pairs every fault with each of its victims once")
	flags.IntVar(&cfg.Parts, "parts", 0, "`number` of parts to run; 0 runs all")
	flags.IntVar(&cfg.Failovers, "failovers", 0, "repeat the cells that cause a failover until this `number` of failovers has occurred")
	flags.IntVar(&cfg.Round, "round", 0, "`number` of the first round; each round varies the details that a cell does not fix")
	flags.DurationVar(&cfg.Budget, "budget", 0, "start no new cell after this `time`; 0 means no limit")
	flags.BoolVar(&cfg.Require, "require", false, "fail if a cell cannot run on this machine")
	flags.StringVar(&cfg.LogStore, "log-store", "", "the nodes' log store, `boltdb` or wal (default: wal on one node and boltdb on two)")
	flags.BoolVar(&cfg.TLS, "tls", false, "use mutual TLS everywhere, with short-lived certificates that are rotated during the run")
	flags.Uint64Var(&cfg.Seed, "seed", 0, "random seed, to repeat a run (default: chosen at random and printed)")
	binary.register(cmd)
	return cmd
}

func runChaos(ctx context.Context, env *cli.Env, cfg chaos.Config, binary *binaryFlag) (err error) {
	if err := cfg.Validate(); err != nil {
		return cli.UsageError(err)
	}
	if cfg.Binary, err = binary.path(); err != nil {
		return err
	}
	cfg.Out = env.ProgressWriter()
	result, err := chaos.Run(ctx, cfg)
	if result != nil && env.Out.IsJSON() {
		env.Out.Object(result)
	}
	switch {
	case errors.Is(err, chaos.ErrWrong):
		return cli.AlreadyShown(err)
	case err != nil && ctx.Err() != nil:
		return fmt.Errorf("stopped early: %w", err)
	}
	return err
}
