package participant

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/cmd/internal/cli"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

func participantVerifyCommand(env *cli.Env) *cobra.Command {
	return &cobra.Command{
		Use:   "verify NAME",
		Short: "check that a database still has the commits that it acknowledged",
		Long: `Looks in a PostgreSQL, MySQL or MariaDB database for the marker row of each commit, back to the
horizon, and says how far back that is. It commits branches that are only prepared, reports missing
commits as damage, and withdraws the report of a commit that is there again. It exits with code 7
if commits are lost and not yet resolved.

The counts include the database's other names, but not branches that an operator has resolved. A
commit is unknown if the marker table was recreated, replaced or cleaned up after it. It is possibly
lost, which is damage too, if a dump that was being loaded replaced tables after it.

The leader confirms recent commits every second, and starts this check if one is missing.
If the check takes longer than --request-timeout, it continues in the background.`,
		Example: "  decree participant verify orders\n  decree participant verify orders --request-timeout 10m",
		Args:    cobra.ExactArgs(1),
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			found, err := c.VerifyParticipant(ctx, args[0])
			if err != nil {
				return err
			}
			if env.Out.IsJSON() {
				env.Out.Message(found)
			}
			return reportCommits(env, args[0], found)
		}),
	}
}

// reportCommits prints the result of a check unless the output is JSON, and returns an error if commits are damaged.
func reportCommits(env *cli.Env, name string, found *decreev1.VerifyCommitsResponse) error {
	if !env.Out.IsJSON() {
		possiblyLost := ""
		if found.GetPossiblyLost() > 0 {
			possiblyLost = fmt.Sprint(found.GetPossiblyLost())
		}
		env.Out.Fields(
			"participant", name,
			"intact", fmt.Sprint(found.GetIntact()),
			"lost", fmt.Sprint(found.GetLost()),
			"possibly lost", possiblyLost,
			"committed again", fmt.Sprint(found.GetCommittedAgain()),
			"unknown", fmt.Sprint(found.GetUnknown()),
			"oldest checked", cli.FormatTime(cli.AsTime(found.GetOldest())),
			"horizon", cli.FormatTime(cli.AsTime(found.GetHorizon()))+" (earlier commits cannot be checked)",
		)
	}
	if found.GetWarning() != "" {
		env.WarnAll([]string{found.GetWarning()})
	}
	if found.GetUnknown() > 0 {
		env.WarnAll([]string{"the unknown commits may be lost: the marker table was recreated, replaced or cleaned up after them"})
	}
	if found.GetPossiblyLost() > 0 {
		env.WarnAll([]string{"look for the changes of the possibly lost commits in the database before you apply them again"})
	}
	if found.GetLost()+found.GetPossiblyLost() > 0 {
		env.WarnAll([]string{"list the lost commits with decree tx lost-commits"})
		return cli.AlreadyShown(client.ErrDamaged)
	}
	return nil
}
