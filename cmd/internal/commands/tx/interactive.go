package tx

import (
	"cmp"
	"context"
	"errors"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/participants/input"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

const beginHelp = `Opens a transaction. Add branches with decree tx enlist, and then commit or abort it.
The transaction aborts if its timeout expires first.

With --idempotency-key, at most one transaction with that key commits. If one already has,
nothing is opened and its outcome is printed, marked "replayed"; with --quiet, nothing is
printed. While another attempt with the key is open, the command waits for it to end.

With --external and -o json, the output includes the SQL that begins and prepares each branch.`

func beginCommand(env *cli.Env) *cobra.Command {
	var o client.BeginOptions
	var quiet, showJoin bool
	cmd := &cobra.Command{
		Use:   "begin",
		Short: "open an interactive transaction",
		Long:  beginHelp,
		Example: `  txid=$(decree tx begin -q)
  decree tx enlist $txid --branch bank-a=@debit.json
  decree tx commit $txid
  decree tx begin --idempotency-key order-4711 --external orders -o json`,
		Args: cobra.NoArgs,
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
			if o.Key != "" && o.TxID != "" {
				return errKeyAndTxID()
			}
			tx, err := c.BeginWith(ctx, o)
			var replayed *client.ReplayedError
			switch {
			case errors.As(err, &replayed):
				return showReplayed(env, replayed.Result, quiet)
			case err != nil:
				return err
			}
			showBegun(env, tx, quiet, showJoin)
			return nil
		}),
	}
	flags := cmd.Flags()
	registerKey(env, cmd, &o.Key, "unique `key` for the work, such as order-4711; it commits at most once")
	flags.Var(labelsFlag{&o.Labels}, "label", labelUsage)
	flags.StringVar(&o.TxID, "txid", "", "the transaction's `id`, a UUIDv7")
	flags.DurationVar(&o.Timeout, "timeout", 0, "abort the transaction if it is not decided within this time (default: the server's setting, 1m)")
	flags.StringArrayVar(&o.External, "external", nil, "add a branch at this `participant` that the application prepares itself; may be repeated")
	flags.BoolVar(&showJoin, "show-join", false, "also print the Decree-Transaction header value, a secret that lets other clients join")
	flags.BoolVarP(&quiet, "quiet", "q", false, "print the txid only, or with --show-join the header value only")
	return cmd
}

func showBegun(env *cli.Env, tx *client.Tx, quiet, showJoin bool) {
	m := &decreev1.BeginResponse{Txid: tx.ID, Deadline: timestamppb.New(tx.Deadline)}
	if showJoin {
		m.Join = tx.Header()
	}
	for _, b := range tx.External() {
		m.Branches = append(m.Branches, enlistMessage(tx, b.Participant, b.Enlistment, ""))
	}
	switch {
	case env.Out.IsJSON():
		env.Out.Message(m)
	case quiet:
		env.Out.Linef("%s", cmp.Or(m.GetJoin(), tx.ID))
	default:
		env.Out.Fields("txid", tx.ID, "deadline", cli.FormatTime(tx.Deadline), "join", m.GetJoin())
		for _, b := range m.GetBranches() {
			showEnlisted(env, b)
		}
	}
}

// showReplayed prints the outcome of a key that has already been used. With quiet it prints no
// txid, so that a script can detect that there is nothing to do.
func showReplayed(env *cli.Env, r client.Result, quiet bool) error {
	switch {
	case env.Out.IsJSON():
		env.Out.Message(&decreev1.BeginResponse{Txid: r.TxID, Result: resultMessage(r)})
	case quiet:
		return r.Err()
	default:
		showResult(env, r)
	}
	if err := r.Err(); err != nil {
		return cli.AlreadyShown(err)
	}
	return nil
}

const joinHelp = `To act on a transaction that another client began, pass its Decree-Transaction header value
(see decree tx begin --show-join) as TXID, either inline or as @file.`

// resumeOrJoin returns the transaction for a TXID argument, which may be a join header.
func resumeOrJoin(ctx context.Context, env *cli.Env, c *client.Client, argument string) (*client.Tx, error) {
	content, err := env.ReadArgument(argument)
	if err != nil {
		return nil, cli.UsageError(err)
	}
	name := strings.TrimSpace(string(content))
	if strings.Contains(name, ".") {
		return c.Join(ctx, name)
	}
	return c.Resume(name), nil
}

func enlistCommand(env *cli.Env) *cobra.Command {
	var given branchFlags
	var external []string
	var prepare bool
	cmd := &cobra.Command{
		Use:   "enlist TXID",
		Short: "add branches to an interactive transaction",
		Long: "Adds branches to a transaction. With --prepare, each one is prepared now and its result is\n" +
			"printed. If one votes no, the transaction aborts and the exit code is 3.\n\n" + joinHelp,
		Example: `  decree tx enlist $txid --branch bank-a=@debit.json
  decree tx enlist $txid --prepare --branch payments='{"cents": 1999}'
  decree tx enlist $txid --external orders-db`,
		Args: cobra.ExactArgs(1),
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			branches, err := branches(env, given)
			if err != nil {
				return err
			}
			for _, participant := range external {
				branches = append(branches, client.External(participant))
			}
			if len(branches) == 0 {
				return cli.Usagef("nothing to enlist: give --branch, --branch-bytes or --external")
			}
			tx, err := resumeOrJoin(ctx, env, c, args[0])
			if err != nil {
				return err
			}
			for _, b := range branches {
				var e client.Enlistment
				var result client.Value
				if prepare {
					e, result, err = tx.Prepare(ctx, b)
				} else {
					e, err = tx.Enlist(ctx, b)
				}
				if err != nil {
					return err
				}
				env.MarkChanged()
				showEnlisted(env, enlistMessage(tx, b.Participant(), e, result))
			}
			return nil
		}),
	}
	flags := cmd.Flags()
	flags.StringArrayVarP(&given.json, "branch", "b", nil, "`participant=JSON`, or participant=@file; may be repeated")
	flags.StringArrayVar(&given.bytes, "branch-bytes", nil, "`participant=text`, or participant=@file; the bytes are sent unchanged")
	flags.StringArrayVar(&external, "external", nil, "add a branch at this `participant` that the application prepares itself")
	flags.BoolVar(&prepare, "prepare", false, "prepare the branches now and print their results")
	cmd.MarkFlagsMutuallyExclusive("prepare", "external")
	return cmd
}

// enlistMessage turns an enlistment back into the API's message.
func enlistMessage(tx *client.Tx, participant string, e client.Enlistment, result client.Value) *decreev1.EnlistResponse {
	m := &decreev1.EnlistResponse{Branch: uint32(e.Branch), Cluster: e.Cluster, Epoch: e.Epoch, Participant: participant, Result: []byte(result)}
	for _, b := range tx.External() {
		if b.Branch == e.Branch {
			m.Sql = b.SQL
		}
	}
	return m
}

func showEnlisted(env *cli.Env, m *decreev1.EnlistResponse) {
	if env.Out.IsJSON() {
		env.Out.Message(m)
		return
	}
	env.Out.Linef("branch %d enlisted (cluster %s, epoch %d)", m.GetBranch(), m.GetCluster(), m.GetEpoch())
	if len(m.GetResult()) > 0 {
		env.Out.Fields("result", string(m.GetResult()))
	}
}

// parseValue reads the argument of --value.
func parseValue(env *cli.Env, argument string) (client.Value, error) {
	if argument == "" {
		return "", nil
	}
	content, err := env.ReadArgument(argument)
	if err == nil {
		content, err = input.Canonical(content)
	}
	if err != nil {
		return "", cli.Usagef("--value: %w", err)
	}
	return client.Value(content), nil
}

func commitCommand(env *cli.Env) *cobra.Command {
	var votes []string
	var value string
	var wait cli.WaitFlag
	cmd := &cobra.Command{
		Use:   "commit TXID",
		Short: "commit an interactive transaction",
		Long:  "Closes the transaction to new branches, prepares its branches, and commits if all of them vote\nto commit. The exit code reports the outcome:\n\n" + cli.ExitCodeHelp,
		Args:  cobra.ExactArgs(1),
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			parsed, err := parseVotes(votes)
			if err != nil {
				return err
			}
			stored, err := parseValue(env, value)
			if err != nil {
				return err
			}
			tx, err := resumeOrJoin(ctx, env, c, args[0])
			if err != nil {
				return err
			}
			tx.Wait = client.Wait(wait)
			r, err := tx.CommitValue(ctx, stored, parsed...)
			if err != nil {
				return err
			}
			return outcome(env, r)
		}),
	}
	cmd.Flags().StringArrayVar(&votes, "vote", nil, "`branch=vote` of an external branch, such as 2=commit; may be repeated")
	cmd.Flags().StringVar(&value, "value", "", "`JSON` or @file, at most 4 KiB, to store and return when the idempotency key is used again")
	cmd.Flags().Var(&wait, "wait", "return after the decision, or after delivery to every participant that can be reached")
	return cmd
}

func abortCommand(env *cli.Env) *cobra.Command {
	var reason string
	var wait cli.WaitFlag
	var target keyTarget
	abort := func(ctx context.Context, c *client.Client, args []string) (client.Result, error) {
		if target.key != "" {
			target.options.Reason, target.options.Wait = reason, client.Wait(wait)
			return c.AbortKey(ctx, target.key, target.options)
		}
		tx, err := resumeOrJoin(ctx, env, c, args[0])
		if err != nil {
			return client.Result{}, err
		}
		tx.Wait = client.Wait(wait)
		return tx.Abort(ctx, reason)
	}
	cmd := &cobra.Command{
		Use:   "abort [TXID]",
		Short: "abort a transaction so that it can never commit",
		Long: "Aborts the transaction, or fails if it has already committed. If the txid is unknown, it is\n" +
			"recorded as aborted and can never run.\n\n" + keyOutcomeHelp + "\n\n" + joinHelp,
		Example: "  decree tx abort $txid\n  decree tx abort --idempotency-key order-4711 --reason 'the customer left'",
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			r, err := abort(ctx, c, args)
			if err != nil {
				return err
			}
			showResult(env, r)
			if r.Damage != client.NoDamage {
				return cli.AlreadyShown(r.Err())
			}
			return nil // The user asked for the abort.
		}),
	}
	target.register(env, cmd)
	cmd.Flags().StringVar(&reason, "reason", "", "reason to record with the abort")
	cmd.Flags().Var(&wait, "wait", "return after the decision, or after delivery to every participant that can be reached")
	return cmd
}
