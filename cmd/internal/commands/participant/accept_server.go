package participant

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/cmd/internal/cli"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

func participantAcceptServerCommand(env *cli.Env) *cobra.Command {
	return cli.WithReason(&cobra.Command{
		Use:   "accept-server NAME",
		Short: "use a database server that decree refuses as a former primary",
		Long: `After a database has failed over, decree refuses the primary that was replaced. This command makes
decree use the next server that it reaches, even that one. It requires --reason.

Run it only if the current primary is permanently lost, or to choose between two writable servers.
It applies to all names of the database. Make sure first that the DSN leads only to the server that
you want, because decree stays with its current one if it can still reach that through the DSN.

Every commit that the accepted server lacks is lost. decree reports those back to the horizon as
damage; it cannot detect older ones, or writes that did not go through decree. If both servers stay
writable, their data diverges.`,
		Example: `  decree participant accept-server orders --reason "db2 was destroyed, ticket 4711"`,
		Args:    cobra.ExactArgs(1),
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			if err := c.AcceptServer(ctx, args[0]); err != nil {
				return err
			}
			return env.ReportChange(&decreev1.AcceptServerResponse{},
				"%s will use the next server that it reaches; run decree status to see whether commits were lost", args[0])
		}),
	})
}
