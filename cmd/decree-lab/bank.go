package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/cmd/internal/harness/bank"
	"github.com/decree-tx/decree/cmd/internal/harness/banktest"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/cmd/internal/participantserver"
)

func bankCommand(env *cli.Env) *cobra.Command {
	cfg := banktest.Config{Port: localcluster.UsualPort}
	binary := decreeBinary()
	var faults, hot string
	cmd := &cobra.Command{
		Use:   "bank",
		Short: "run bank transfers across real local databases and audit them",
		Long: `Starts a temporary environment on this machine: two PostgreSQL servers, a MariaDB server, a
MySQL server if it is installed, a key-value store, a wallet service and three nodes. Workers
transfer money between accounts in all of them. A final audit reads the databases directly
and compares every account, marker row and prepared transaction with each node's log and with
the outcomes that clients received.

--faults injects failures during the run. The seed determines their order and timing, and the
calls of all clients are checked as one history. The kinds of fault are:

  leader, follower  kill -9 the leader or a follower, then restart it
  pause             SIGSTOP the leader until another node replaces it
  partition         cut the leader off from the other nodes, in one or both directions
  database, hang    kill -9 or SIGSTOP a database server
  service           kill -9 the key-value store or the wallet
  link              delay traffic between the nodes and a participant

Ctrl-C stops the transfers early and runs the audit. A second Ctrl-C exits immediately. No
processes are left running in either case. The exit code is 1 if the audit finds a problem.

PostgreSQL and MariaDB must be installed; scripts/test-databases.sh installs them. To use
MySQL too, put its programs before MariaDB's in PATH.`,
		Example: "  decree-lab bank\n  decree-lab bank --for 10m --workers 32 --kill-leader-every 15s\n  decree-lab bank --faults all --failovers 200\n  decree-lab bank --for 10s -o json",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			if !cmd.Flags().Changed("seed") {
				cfg.Seed = rand.Uint64()
			}
			if !cmd.Flags().Changed("mysql") {
				cfg.MySQL = banktest.WithMySQL()
			}
			if cfg.Failovers > 0 && !cmd.Flags().Changed("for") {
				cfg.For = banktest.MaxFor
			}
			if cfg.Hot, err = cli.ParseShare("hot", hot); err != nil {
				return cli.UsageError(err)
			}
			if cfg.Faults, err = banktest.ParseFaults(faults); err != nil {
				return cli.UsageError(fmt.Errorf("--faults: %w", err))
			}
			return runBank(cmd.Context(), env, cfg, binary)
		},
	}
	flags := cmd.Flags()
	flags.DurationVar(&cfg.For, "for", time.Minute, "`time` to run transfers for")
	flags.IntVar(&cfg.Workers, "workers", 16, "`number` of concurrent clients")
	flags.IntVar(&cfg.Accounts, "accounts", 100, "the `number` of accounts in each bank")
	flags.StringVar(&hot, "hot", "0%", "the `share` of transfers that use one hot account in each database")
	flags.BoolVar(&cfg.MySQL, "mysql", false, "also keep accounts in MySQL (default: if it is installed)")
	flags.Uint64Var(&cfg.Seed, "seed", 0, "random seed, to repeat a run (default: chosen at random and printed)")
	flags.DurationVar(&cfg.KillLeaderEvery, "kill-leader-every", 0, "kill -9 and restart the leader at this `interval`; 0 disables it")
	flags.StringVar(&faults, "faults", "", "`kinds` of fault to inject, separated by commas, or all")
	flags.DurationVar(&cfg.FaultEvery, "fault-every", 3*time.Second, "`interval` between faults")
	flags.IntVar(&cfg.Failovers, "failovers", 0, "run until this `number` of failovers has occurred; there is no time limit unless --for is set")
	flags.DurationVar(&cfg.Pace, "pace", 0, "minimum `interval` between transfers; 0 means no limit")
	flags.BoolVar(&cfg.TLS, "tls", false, "use mutual TLS everywhere, with short-lived certificates that are rotated during the run")
	flags.StringVar(&cfg.Dir, "dir", "", "keep the nodes' data and logs in this `directory` (default: a temporary one, kept only on failure)")
	binary.register(cmd)
	cmd.AddCommand(serveWalletCommand(env))
	return cmd
}

func runBank(ctx context.Context, env *cli.Env, cfg banktest.Config, binary *binaryFlag) (err error) {
	if err := cfg.Validate(); err != nil {
		return cli.UsageError(err)
	}
	if cfg.Binary, err = binary.path(); err != nil {
		return err
	}
	if cfg.Lab, err = os.Executable(); err != nil {
		return err
	}
	cfg.Out = env.ProgressWriter()
	fmt.Fprintf(cfg.Out, "seed %d\n", cfg.Seed)
	result, err := banktest.Run(ctx, cfg)
	if (err == nil || errors.Is(err, banktest.ErrWrong)) && env.Out.IsJSON() {
		env.Out.Object(result)
	}
	if errors.Is(err, banktest.ErrWrong) {
		return cli.AlreadyShown(err)
	}
	return err
}

// serveWalletCommand runs the bank's gRPC service as a separate process.
func serveWalletCommand(env *cli.Env) *cobra.Command {
	var flags participantserver.Flags
	var path string
	cmd := &cobra.Command{
		Use:    "wallet",
		Short:  "serve the bank's wallet as a participant",
		Hidden: true, // the bank starts it
		Args:   cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return participantserver.Run(cmd.Context(), env, flags, func(ctx context.Context, s participantserver.Server) error {
				return bank.ServeWallet(ctx, s.Listener, path, s.Options...)
			})
		},
	}
	flags.Register(cmd)
	cmd.Flags().StringVar(&path, "path", "", "keep the data in this `file`; its directory must exist")
	_ = cmd.MarkFlagRequired("path")
	return cmd
}
