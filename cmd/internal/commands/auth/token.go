package auth

import (
	"errors"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/transport/access"
	"github.com/decree-tx/decree/transport/certs"
	"github.com/decree-tx/decree/transport/operatortoken"
)

const tokenHelp = `Creates a bearer token for a client that has no certificate. The token is printed once and is
not stored. Give it to the client, and append the printed line, which contains only the
token's hash, to every node's access file (decree server --access-file). Nodes reload that
file automatically. To rotate a token, append a new line and remove the old one later.

With --participants or --max-timeout, a second line is printed that limits the identity, whichever
token or certificate it uses. Add that line only once. It can also have rate limits. A file that
limits participants must also say which ones all other clients get:

  client/web  participants=orders,stock:catalogue max-timeout=30s rate=500 burst=1000 in-flight=200
  client/*    participants=`

func tokenCommand(env *cli.Env) *cobra.Command {
	group := &cobra.Command{
		Use:   "token",
		Short: "create bearer tokens, or show the operator token of a node without TLS",
	}
	var (
		names      []string
		maxTimeout time.Duration
	)
	create := &cobra.Command{
		Use:   "create ROLE NAME",
		Short: "create a token and its line for the access file",
		Long:  tokenHelp,
		Example: "  decree token create client web\n  decree token create client shop --participants orders,stock:catalogue --max-timeout 30s\n" +
			"  decree token create reader shop --participants orders",
		Args: cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			who := certs.Identity{Role: certs.Role(args[0]), Name: args[1]}
			if err := who.Validate(); err != nil {
				return cli.UsageError(err)
			}
			if who.Role == certs.Node {
				return cli.Usagef("a node cannot use a token; issue a certificate with decree cert issue node %s", who.Name)
			}
			limits, err := limitsLine(cmd, who, names, maxTimeout)
			if err != nil {
				return cli.UsageError(err)
			}
			token, line := access.NewToken(who)
			if env.Out.IsJSON() {
				env.Out.Object(struct {
					Token  string `json:"token"`
					Line   string `json:"line"`
					Limits string `json:"limits,omitempty"`
				}{token, line, limits})
				return nil
			}
			env.Out.Linef("token (give it only to %s):", who.String())
			env.Out.Linef("  %s", token)
			env.Out.Linef("line to add to every node's access file:")
			env.Out.Linef("  %s", line)
			if limits != "" {
				env.Out.Linef("line with its limits, to add in the same change:")
				env.Out.Linef("  %s", limits)
			}
			if cmd.Flags().Changed("participants") {
				env.Out.Linef("line that gives other clients no participants, unless the file already says what they get:")
				env.Out.Linef("  client/* participants=")
			}
			return nil
		},
	}
	create.Flags().StringSliceVar(&names, "participants", nil, "limit a client, reader or operator to the participants with these `names`")
	create.Flags().DurationVar(&maxTimeout, "max-timeout", 0, "cap the timeouts of a client or operator")
	group.AddCommand(create, showTokenCommand(env))
	return cli.AsGroup(group)
}

func showTokenCommand(env *cli.Env) *cobra.Command {
	return &cobra.Command{
		Use:   "show",
		Short: "print the operator token of this account's nodes that have no TLS",
		Long: `A node without TLS requires its operator token for the calls that change the cluster or save a
backup. Commands that run under the node's account, on its machine, need no setting. Anywhere else,
set ` + operatortoken.Env + ` to the token that this command prints there. The web UI asks for it too.`,
		Example: "  export " + operatortoken.Env + "=$(docker compose exec -T n1 /decree token show)",
		Args:    cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			tokens := operatortoken.Find()
			switch {
			case len(tokens) == 0:
				return errors.New("this account has no operator token: run the command under the account of a node without TLS, on its machine")
			case env.Out.IsJSON():
				env.Out.Object(map[string]string{"token": tokens[0]})
			default:
				env.Out.Linef("%s", tokens[0])
			}
			return nil
		},
	}
}

// limitsLine returns the access file's line for the flags that were given, or "" if there are none.
func limitsLine(cmd *cobra.Command, who certs.Identity, names []string, maxTimeout time.Duration) (string, error) {
	var settings []string
	if cmd.Flags().Changed("participants") {
		settings = append(settings, "participants="+strings.Join(names, ","))
	}
	if cmd.Flags().Changed("max-timeout") {
		settings = append(settings, "max-timeout="+maxTimeout.String())
	}
	if len(settings) == 0 {
		return "", nil
	}
	return access.RestrictionLine(who, settings...)
}
