package cluster

import (
	"context"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/cmd/internal/cli"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

func clusterCommand(env *cli.Env) *cobra.Command {
	group := &cobra.Command{
		Use:        "cluster",
		SuggestFor: []string{"node", "nodes"},
		Short:      "inspect the cluster and manage its nodes",
	}
	env.Conn.Register(group)
	group.AddCommand(
		clusterStatusCommand(env),
		recoverCommand(env),
		reportCommand(env),
		dismissCommand(env),
		groupCommand(env),
		acceptKeysCommand(env),
		cli.WithReason(&cobra.Command{
			Use:     "add ID RAFT-ADDRESS",
			Short:   "admit a new node, or a member that has lost its data directory",
			Example: "  decree cluster add n4 10.0.0.4:7301",
			Args:    cobra.ExactArgs(2),
			RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
				if err := c.AddNode(ctx, args[0], args[1]); err != nil {
					return err
				}
				return env.ReportChange(&decreev1.AddNodeResponse{}, "%s is now a voting member", args[0])
			}),
		}),
		cli.WithReason(&cobra.Command{
			Use:     "remove ID",
			Short:   "remove a node from the cluster",
			Example: "  decree cluster remove n4",
			Args:    cobra.ExactArgs(1),
			RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
				if err := c.RemoveNode(ctx, args[0]); err != nil {
					return err
				}
				return env.ReportChange(&decreev1.RemoveNodeResponse{}, "%s is no longer a member", args[0])
			}),
		}),
		cli.WithReason(&cobra.Command{
			Use:     "transfer-leader [ID]",
			Short:   "transfer leadership to another node",
			Example: "  decree cluster transfer-leader\n  decree cluster transfer-leader n2",
			Args:    cobra.MaximumNArgs(1),
			RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
				if err := c.TransferLeadership(ctx, strings.Join(args, "")); err != nil {
					return err
				}
				return env.ReportChange(&decreev1.TransferLeadershipResponse{}, "leadership was transferred")
			}),
		}),
	)
	return cli.AsGroup(group)
}

func groupCommand(env *cli.Env) *cobra.Command {
	var of int
	cmd := cli.WithReason(&cobra.Command{
		Use:   "group K --of N",
		Short: "permanently assign a new cluster to group K of N",
		Long: `If one leader cannot handle the load, several clusters can share the transactions by txid.
Each cluster rejects the txids of the other groups. Assign the group once, before you
register the first participant. K and N can never change, so choose N with future growth in
mind. See docs/operate/scaling.md.`,
		Example: "  decree cluster group 1 --of 3",
		Args:    cobra.ExactArgs(1),
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			g, err := groupFrom(args[0], of)
			if err != nil {
				return err
			}
			if err := c.SetGroup(ctx, g); err != nil {
				return err
			}
			return env.ReportChange(&decreev1.SetGroupResponse{Group: &decreev1.Group{Number: uint32(g.Number), Of: uint32(g.Of)}},
				"the cluster is %s and rejects the txids of other groups", g)
		}),
	})
	cmd.Flags().IntVar(&of, "of", 0, "total `number` of groups, from 1 to 1024")
	return cmd
}

func acceptKeysCommand(env *cli.Env) *cobra.Command {
	return cli.WithReason(&cobra.Command{
		Use:   "accept-keys",
		Short: "accept new idempotency keys again after a restore",
		Long: `A restore loses the idempotency keys that were used after the backup. A retry of one of those
requests would run a second time, so the cluster rejects unknown keys with KEYS_LOST.

Once the scan of the databases is complete, new keys that write to a database run without this
command. You need it only for other keys, or if the scan cannot be completed; see
"decree cluster recovery-report". Run it when clients have stopped retrying the lost requests.
Otherwise the cluster accepts unknown keys again once the retention period has passed.

The keys of recovered commits and unresolved transactions stay rejected, and a halt does not end.
A key still waits until the scan has read its databases.`,
		Args: cobra.NoArgs,
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
			if err := c.AcceptKeys(ctx); err != nil {
				return err
			}
			if state, err := cli.Request(ctx, cli.NodeTimeout, c.Recovery); err == nil && newReport(state.GetRestoration(), nil).scanning() {
				env.Warn(scanCaveat)
			}
			return env.ReportChange(&decreev1.AcceptKeysResponse{}, "unknown idempotency keys are now accepted as new requests")
		}),
	})
}

func groupFrom(number string, of int) (g client.Group, err error) {
	if g.Number, err = strconv.Atoi(number); err != nil {
		return g, cli.Usagef("invalid group number %q", number)
	}
	g.Of = of
	if err := g.Validate(); err != nil {
		return g, cli.Usagef("%v (decree cluster group K --of N)", err)
	}
	return g, nil
}
