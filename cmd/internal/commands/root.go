// Package commands assembles the decree command line from its command groups and runs it.
package commands

import (
	"context"
	"io"

	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/cmd/internal/commands/auth"
	"github.com/decree-tx/decree/cmd/internal/commands/bench"
	"github.com/decree-tx/decree/cmd/internal/commands/cluster"
	"github.com/decree-tx/decree/cmd/internal/commands/participant"
	"github.com/decree-tx/decree/cmd/internal/commands/rollout"
	"github.com/decree-tx/decree/cmd/internal/commands/server"
	"github.com/decree-tx/decree/cmd/internal/commands/tx"
	"github.com/decree-tx/decree/cmd/internal/daemon"
)

const rootHelp = `decree commits a transaction atomically across several databases and services.

To try it, run "decree dev". It starts three nodes and a few participants, and prints
example commands to run in another terminal.

Exit codes:
` + cli.ExitCodeHelp + `

"decree help output" describes the output of -o json. To disable color, set NO_COLOR or
pass --color never.`

// Run runs one command line and returns its exit code. Cancel ctx with the cause cli.ErrStopped to
// ask the command to stop.
func Run(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	env := cli.NewEnv(args, stdin, stdout, stderr)
	return env.Execute(ctx, newRoot(env))
}

// NewRoot returns the command tree, for callers that inspect it without running a command.
func NewRoot() *cobra.Command {
	return newRoot(cli.NewEnv(nil, nil, io.Discard, io.Discard))
}

func newRoot(env *cli.Env) *cobra.Command {
	root := &cobra.Command{
		Use:           "decree",
		Short:         "a distributed transaction coordinator",
		Version:       cli.ReadBuildInfo().String(),
		Long:          rootHelp,
		SilenceUsage:  true,
		SilenceErrors: true,
	}
	env.RegisterGlobalFlags(root)
	env.AddHint(daemon.ErrPortInUse, "another node or cluster may be running on this machine; choose other ports (for decree dev, use --port)")
	participants := participant.NewCommand(env)
	participants.AddCommand(bench.NewTrivialCommand(env))
	root.AddCommand(tx.NewCommand(env), tx.NewDeliveryCommand(env), participants)
	root.AddCommand(server.NewCommands(env)...)
	root.AddCommand(cluster.NewCommands(env)...)
	root.AddCommand(auth.NewCommands(env)...)
	root.AddCommand(bench.NewCommand(env), manCommand(), rollout.NewCommand(env), outputTopic())
	groupCommands(env, root)
	complete(env, root)
	cli.AddFlagAliases(root)
	return cli.AsGroup(root)
}
