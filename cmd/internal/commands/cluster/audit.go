package cluster

import (
	"context"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/fsm/support/async"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

const auditHelp = `Shows who changed what, and why. The audit log covers changes to participants, nodes and
leadership, branches that an operator resolved, and other clients' transactions that an
operator ended. It is replicated, so it is the same on every node. It keeps up to 10,000
records for up to 400 days.

An action that takes effect outside the replicated state, such as a membership change, is
recorded before it is attempted. If it fails, a second record says so.`

const (
	// auditPage is the number of records in one request.
	auditPage = 1000
	// followPause is the polling interval for following the audit log.
	followPause = time.Second
)

func auditCommand(env *cli.Env) *cobra.Command {
	var (
		limit  int
		follow bool
	)
	cmd := &cobra.Command{
		Use:   "audit",
		Short: "show the audit log of operator actions",
		Long:  auditHelp,
		Args:  cobra.NoArgs,
	}
	env.Conn.Register(cmd)
	cmd.Flags().IntVarP(&limit, "limit", "n", 50, "number of recent records to show; 0 shows all")
	cmd.Flags().BoolVarP(&follow, "follow", "f", false, "keep printing new records until interrupted")
	show := env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		records, err := lastRecords(ctx, c, 0, limit)
		if err == nil {
			showAudit(env, records)
		}
		return err
	})
	followed := env.WithClientNoTimeout(func(ctx context.Context, c *client.Client, _ []string) error {
		return followAudit(ctx, env, c, limit)
	})
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if limit < 0 {
			return cli.Usagef("--limit %d: must not be negative", limit)
		}
		if follow {
			return followed(cmd, args)
		}
		return show(cmd, args)
	}
	return cmd
}

// lastRecords returns the most recent records with a number above after, oldest first. It returns
// at most limit records, unless limit is 0.
func lastRecords(ctx context.Context, c *client.Client, after uint64, limit int) ([]*decreev1.AuditRecord, error) {
	var records []*decreev1.AuditRecord
	before := uint64(0)
	for {
		size := auditPage
		if limit > 0 {
			size = min(size, limit-len(records))
		}
		page, err := c.Audit(ctx, after, before, uint32(size))
		if err != nil {
			return nil, err
		}
		records = append(records, page.Records...)
		if page.Next == 0 || limit > 0 && len(records) >= limit {
			slices.Reverse(records)
			return records, nil
		}
		before = page.Next
	}
}

// followAudit prints the most recent records, and then new ones as they appear.
func followAudit(ctx context.Context, env *cli.Env, c *client.Client, limit int) error {
	last := uint64(0)
	for {
		records, err := cli.Request(ctx, env.Conn.RequestTimeout, func(ctx context.Context) ([]*decreev1.AuditRecord, error) {
			return lastRecords(ctx, c, last, limit)
		})
		if ctx.Err() != nil {
			return nil // The user stopped the command.
		}
		if err != nil {
			return err
		}
		if len(records) > 0 {
			last, limit = records[len(records)-1].GetNumber(), 0
			showAudit(env, records)
		}
		if !async.Sleep(ctx, followPause) {
			return nil
		}
	}
}

func showAudit(env *cli.Env, records []*decreev1.AuditRecord) {
	if env.Out.IsJSON() {
		for _, r := range records {
			env.Out.Message(r)
		}
		return
	}
	var rows [][]string
	for _, r := range records {
		action := r.GetAction()
		if r.GetRefused() {
			action += ": refused"
		}
		rows = append(rows, []string{
			strconv.FormatUint(r.GetNumber(), 10), cli.FormatTime(cli.AsTime(r.GetTime())), r.GetWho(), action,
			r.GetTarget(), r.GetDetail(), r.GetReason(),
		})
	}
	env.Out.Table([]string{"NUMBER", "TIME", "WHO", "ACTION", "TARGET", "DETAIL", "REASON"}, rows)
}
