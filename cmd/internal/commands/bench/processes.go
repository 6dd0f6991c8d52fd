package bench

import (
	"context"

	"github.com/hashicorp/go-hclog"
	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cmd/internal/bench/bare"
	"github.com/decree-tx/decree/cmd/internal/bench/trivial"
	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/cmd/internal/participantserver"
	"github.com/decree-tx/decree/participants"
)

// NewTrivialCommand returns the hidden command "participant trivial", which serves the benchmark's
// participant.
func NewTrivialCommand(env *cli.Env) *cobra.Command {
	var flags participantserver.Flags
	var participant trivial.Participant
	cmd := &cobra.Command{
		Use:    "trivial",
		Short:  "serve a stateless participant that always votes to commit",
		Hidden: true, // the bench starts it
		Args:   cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return participantserver.Serve(cmd.Context(), env, flags, func(context.Context, hclog.Logger) (participants.Participant, error) {
				return participant, nil
			})
		},
	}
	flags.Register(cmd)
	cmd.Flags().DurationVar(&participant.PrepareDelay, "prepare-delay", 0, "`time` that every prepare takes")
	cmd.Flags().BoolVar(&participant.Silent, "silent", false, "never respond")
	return cmd
}

// serveBareCommand runs a Raft-only node as a separate process.
func serveBareCommand(env *cli.Env) *cobra.Command {
	var cfg bare.Config
	var peers, logStore, logLevel string
	cmd := &cobra.Command{
		Use:    "bare",
		Short:  "run a node that contains only Raft",
		Hidden: true, // the bench starts it
		Args:   cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			var err error
			if cfg.Cluster.Peers, err = bare.Peers(peers); err != nil {
				return cli.Usagef("--peers: %w", err)
			}
			cfg.Cluster.LogStore = cluster.LogStore(logStore)
			cfg.Cluster.Logger, _ = cli.NewLogger(env.Stderr, logLevel, "text")
			cfg.Cluster.Exit = env.Fatal
			return bare.Serve(cmd.Context(), cfg)
		},
	}
	flags := cmd.Flags()
	flags.StringVar(&cfg.Cluster.ID, "node-id", "", "this node's `id`")
	flags.StringVar(&cfg.Cluster.Dir, "data-dir", "", "`directory` of this node's log")
	flags.StringVar(&cfg.Cluster.Bind, "raft-addr", "", "listen for other nodes at `host:port`")
	flags.StringVar(&peers, "peers", "", "all nodes, as `id=host:port,...`")
	flags.StringVar(&cfg.Control, "control", "", "listen for control requests at `host:port`")
	flags.StringVar(&logStore, "log-store", "", "log `store`, as in decree server --log-store")
	flags.StringVar(&logLevel, "log-level", "warn", "trace, debug, info, warn, error or off")
	return cmd
}
