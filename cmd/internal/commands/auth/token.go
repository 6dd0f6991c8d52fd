package auth

import (
	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/transport/access"
	"github.com/decree-tx/decree/transport/certs"
)

const tokenHelp = `Creates a bearer token for a client that has no certificate. The token is printed once and is
not stored. Give it to the client, and append the printed line, which contains only the
token's hash, to every node's access file (decree server --access-file). Nodes reload that
file automatically. To rotate a token, append a new line and remove the old one later.

A new client may use every participant. Other lines in the file limit it to some participants,
or to their catalogue statements, and set its rate limits:

  client/web  participants=orders,stock:catalogue
  client/web  rate=500 burst=1000 in-flight=200`

func tokenCommand(env *cli.Env) *cobra.Command {
	group := &cobra.Command{
		Use:   "token",
		Short: "create bearer tokens for clients without a certificate",
		Long:  tokenHelp,
	}
	group.AddCommand(&cobra.Command{
		Use:     "create ROLE NAME",
		Short:   "create a token and its line for the access file",
		Long:    tokenHelp,
		Example: "  decree token create client web",
		Args:    cobra.ExactArgs(2),
		RunE: func(_ *cobra.Command, args []string) error {
			who := certs.Identity{Role: certs.Role(args[0]), Name: args[1]}
			if err := who.Validate(); err != nil {
				return cli.UsageError(err)
			}
			if who.Role == certs.Node {
				return cli.Usagef("a node cannot use a token; issue a certificate with decree cert issue node %s", who.Name)
			}
			token, line := access.NewToken(who)
			if env.Out.IsJSON() {
				env.Out.Object(struct {
					Token string `json:"token"`
					Line  string `json:"line"`
				}{token, line})
				return nil
			}
			env.Out.Linef("token (give it only to %s):", who.String())
			env.Out.Linef("  %s", token)
			env.Out.Linef("line to add to every node's access file:")
			env.Out.Linef("  %s", line)
			return nil
		},
	})
	return cli.AsGroup(group)
}
