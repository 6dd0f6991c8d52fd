package participant

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/cmd/internal/cli"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

// maintenanceTimeout is the default limit of both commands. An open block or a long history takes longer than
// an ordinary request.
const maintenanceTimeout = 2 * time.Minute

func withMaintenanceTimeout(env *cli.Env, activity string, run cli.ClientFunc) func(*cobra.Command, []string) error {
	return env.WithClientNoTimeout(func(ctx context.Context, c *client.Client, args []string) error {
		timeout := cmp.Or(env.Conn.ExplicitTimeout(), maintenanceTimeout)
		defer env.Progress(fmt.Sprintf("%s %s, at most %s", activity, args[0], timeout))()
		_, err := cli.Request(ctx, timeout, func(ctx context.Context) (any, error) { return nil, run(ctx, c, args) })
		return err
	})
}

func participantPauseCommand(env *cli.Env) *cobra.Command {
	return cli.WithReason(&cobra.Command{
		Use:        "pause NAME",
		SuggestFor: []string{"drain", "disable", "stop", "suspend"},
		Short:      "stop new work at a participant for maintenance",
		Long: `Stops new work at a participant and at the other names of its database, waits until nothing is
prepared or in progress there, and closes decree's connections. Start the maintenance once the
command has succeeded. New transactions wait for up to two seconds and then get BUSY, until you
run decree participant resume.

The command waits for two minutes, unless you set --request-timeout. If it fails, new work stays
stopped, and you can run it again.`,
		Example: `  decree participant pause orders --reason "restore, ticket 4711"`,
		Args:    cobra.ExactArgs(1),
		RunE: withMaintenanceTimeout(env, "finishing the work in progress at", func(ctx context.Context, c *client.Client, args []string) error {
			paused, err := c.PauseParticipant(ctx, args[0])
			if errors.Is(err, client.ErrParticipantInUse) {
				env.Advice = "run the command again to keep waiting, or let new work in again with decree participant resume " + cli.ShellQuote(args[0]) + " --skip-check"
			}
			if err != nil {
				return err
			}
			return env.ReportChange(paused, "paused %s; nothing is prepared or in progress there", strings.Join(paused.GetParticipants(), ", "))
		}),
	})
}

func participantResumeCommand(env *cli.Env) *cobra.Command {
	var skipCheck, acceptContents bool
	cmd := &cobra.Command{
		Use:        "resume NAME",
		SuggestFor: []string{"unpause", "enable", "continue"},
		Short:      "check a paused participant, and let new work in again",
		Long: `Opens new connections, checks a database as decree participant verify does, and ends the pause.
If commits are lost, it still ends the pause, and exits with code 7. If the participant is
unreachable, or the check takes longer than two minutes or --request-timeout, the pause continues.

decree pauses a database automatically when a restore replaces its marker tables. Resume it once the
restore is complete. If you have refreshed it on purpose, as with a staging database, add
--accept-contents, and decree gives up the earlier commits instead of reporting them as damage.`,
		Example: `  decree participant resume orders
  decree participant resume orders --accept-contents --reason "weekly refresh"`,
		Args: cobra.ExactArgs(1),
		RunE: withMaintenanceTimeout(env, "checking", func(ctx context.Context, c *client.Client, args []string) error {
			var resumed *decreev1.ResumeResponse
			var err error
			if acceptContents {
				resumed, err = c.ResumeWithNewContents(ctx, args[0])
			} else {
				resumed, err = c.ResumeParticipant(ctx, args[0], skipCheck)
			}
			if errors.Is(err, client.ErrParticipantUnfit) {
				env.Advice = "it is still paused; finish the maintenance, including any restore, and run the command again"
			}
			if err != nil {
				return err
			}
			if names := resumed.GetParticipants(); len(names) > 0 {
				err = env.ReportChange(resumed, "resumed %s", strings.Join(names, ", "))
			} else if acceptContents {
				err = env.ReportChange(resumed, "accepted the contents of %s, which is not paused", args[0])
			} else {
				err = env.ReportChange(resumed, "%s is not paused", args[0])
			}
			if err != nil || resumed.GetCommits() == nil {
				return err
			}
			return reportCommits(env, args[0], resumed.GetCommits())
		}),
	}
	cmd.Flags().BoolVar(&skipCheck, "skip-check", false, "end the pause at once, even if the participant is unreachable")
	cmd.Flags().BoolVar(&acceptContents, "accept-contents", false, "accept the database as it is now, and report no earlier commit as damage")
	cmd.MarkFlagsMutuallyExclusive("skip-check", "accept-contents")
	return cli.WithReason(cmd)
}
