package cluster

import (
	"context"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/cmd/internal/cli"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
	"github.com/decree-tx/decree/transport/troubles"
)

const dismissHelp = `Ends a problem that "decree status" reports, and records your reason in the audit log.

  lost-log     Ignore the commits that a database or a node has and the log lacks. This ends
               a halt, and recovers nothing. Use it for a clone, or for stray marker rows.
               It is refused if another copy of the cluster has used a database since this
               one started, or if a database would reject this cluster's leader.
  unread       Confirm that the nodes' data was not rolled back at their last restart, so that
               no outcome waits for the databases that decree has not read since.
  old-backups  Confirm that this cluster was meant to start empty, although there are backups
               of an earlier cluster with the same nodes.
  reconcile    Confirm that you have reconciled the services and brokers after a restore.

If there is nothing to dismiss, the command says so and exits with 0.`

func dismissCommand(env *cli.Env) *cobra.Command {
	var reason string
	var yes, force bool
	kinds := []string{"lost-log", "unread", "old-backups", "reconcile"}
	cmd := &cobra.Command{
		Use:       "dismiss lost-log|unread|old-backups|reconcile",
		Short:     "end a halt, or a wait or warning about lost commits",
		Long:      dismissHelp,
		Example:   "  decree cluster dismiss reconcile --reason 'captured the 3 open holds'",
		Args:      cobra.ExactArgs(1),
		ValidArgs: kinds,
		RunE: env.WithClientNoTimeout(func(ctx context.Context, c *client.Client, args []string) error {
			kind := args[0]
			switch {
			case !slices.Contains(kinds, kind):
				return cli.Usagef("cannot dismiss %q: expected lost-log, unread, old-backups or reconcile", kind)
			case reason == "":
				return cli.Usagef("--reason is required: describe why the problem can be dismissed")
			case kind == "lost-log" && !yes:
				if err := confirmResume(ctx, env, c); err != nil {
					return err
				}
			}
			dismiss := c.Dismiss
			if force {
				dismiss = c.ForceDismiss
			}
			dismissed, err := cli.Request(ctx, env.Conn.RequestTimeout, func(ctx context.Context) (bool, error) { return dismiss(ctx, kind, reason) })
			if err != nil {
				return err
			}
			if !dismissed {
				return env.ReportChange(&decreev1.DismissResponse{}, "there is nothing to dismiss: the cluster does not report %s", kind)
			}
			env.MarkChanged()
			return env.ReportChange(&decreev1.DismissResponse{Dismissed: true}, "%s is dismissed", kind)
		}),
	}
	cmd.Flags().StringVar(&reason, "reason", "", "reason to record in the audit log (required)")
	cmd.Flags().BoolVar(&yes, "yes", false, "do not ask for confirmation before ending a halt")
	cmd.Flags().BoolVar(&force, "force", false, "dismiss lost-log even if a database shows another copy of the cluster, or would reject its leader")
	return cmd
}

// confirmResume asks for confirmation if the cluster has halted.
func confirmResume(ctx context.Context, env *cli.Env, c *client.Client) error {
	state, err := cli.Request(ctx, env.Conn.RequestTimeout, c.Recovery)
	if err != nil || !state.GetLostLog().GetHalted() {
		return err
	}
	halt := troubles.LostLog(state.GetLostLog())[0]
	fmt.Fprintln(env.Stderr, halt.Problem, cli.Escape(halt.Lost))
	fmt.Fprintln(env.Stderr, "If it resumes, it will report those commits as aborted, ROLL BACK their prepared branches and run their keys again.\n"+
		"To keep the commits, use decree cluster recover instead.")
	return env.Confirm(false, "resume")
}
