package tx

import (
	"context"
	"maps"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/cmd/internal/cli"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

const readHelp = `Runs queries in several SQL databases, in snapshots that agree with each other. They see exactly
the transactions that decree committed up to one position in its log, which the output shows.
The read changes nothing, has no txid, and is not recorded in the history.

Give the branches as for decree tx submit: inline, as @file, as @- for stdin, or all in one file:

  {"branches": [{"participant": "orders", "json": {"name": "total"}}], "timeout": "5s"}

Every participant must be a PostgreSQL, MySQL or MariaDB database, and no statement may write.
Temporary failures are retried, and the exit code is 6 if they last. For results of more than
1 MiB, use decree tx export-snapshots.`

func readCommand(env *cli.Env) *cobra.Command {
	var (
		input branchFlags
		file  string
		read  client.Read
	)
	cmd := &cobra.Command{
		Use:        "read",
		SuggestFor: []string{"query", "select"},
		Short:      "query several databases at one position in the log",
		Long:       readHelp,
		Example: `  decree tx read --branch orders='{"name":"total"}' --branch stock='{"name":"total"}'
  decree tx read -f audit.json -o json`,
		Args: cobra.NoArgs,
	}
	flags := cmd.Flags()
	flags.StringArrayVarP(&input.json, "branch", "b", nil, "`participant=JSON`, or participant=@file; repeat for each branch")
	flags.StringVarP(&file, "file", "f", "", "take the branches from this JSON `file`; - for stdin")
	flags.DurationVar(&read.Timeout, "timeout", 0, "time limit for each attempt (default: the server's setting, 15s)")
	cmd.MarkFlagsMutuallyExclusive("file", "branch")
	cmd.MarkFlagsOneRequired("branch", "file")
	cmd.RunE = env.WithClientNoTimeout(func(ctx context.Context, c *client.Client, _ []string) (err error) {
		if read.Branches, err = branches(env, input); err != nil {
			return err
		}
		if file != "" {
			saved, err := parseFile(env, file, parseRead)
			if err != nil {
				return err
			}
			read.Branches = saved.Branches
			if !flags.Changed("timeout") {
				read.Timeout = saved.Timeout
			}
		}
		requestTimeout := env.Conn.RequestTimeout
		if !flags.Changed("patience") {
			requestTimeout += read.Timeout
			if err := checkAnyReachable(ctx, env, c); err != nil {
				return err
			}
		}
		return env.WithTimeout(ctx, requestTimeout, func(ctx context.Context) error {
			result, err := c.Read(ctx, read)
			if err == nil {
				showRead(env, result)
			}
			return err
		})
	})
	return cmd
}

func showRead(env *cli.Env, r client.ReadResult) {
	if env.Out.IsJSON() {
		env.Out.Message(&decreev1.ReadResponse{Position: r.Position, Results: maps.Collect(r.Results.All()), Damaged: r.Damaged})
	} else {
		lines := []string{"position", strconv.FormatUint(r.Position, 10)}
		for participant, answer := range r.Results.All() {
			lines = append(lines, resultLine(participant, answer)...)
		}
		env.Out.Fields(lines...)
	}
	warnOfDamage(env, r.Damaged)
}

// warnOfDamage names the transactions that snapshots may show only in part.
func warnOfDamage(env *cli.Env, txids []string) {
	if len(txids) > 0 {
		env.WarnAll([]string{"these transactions have unresolved damage and may be visible only in part: " + strings.Join(txids, ", ") +
			"\nan operator can see which branches need repair with decree tx list --damaged"})
	}
}
