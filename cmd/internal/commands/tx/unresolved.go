package tx

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/cmd/internal/cli"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
	"github.com/decree-tx/decree/transport/troubles"
)

const unresolvedHelp = `Lists the transactions that the cluster cannot safely decide. Either their decision may have been
lost in a restore or recovery, or they are older than the retention period and still prepared
at a participant. The command asks every participant for its prepared branches.

After a restore, decree itself commits the transactions that a marker row proves, so let its scan
finish first. "decree cluster recovery-report" shows the scan.

With a TXID, it shows each participant's evidence for that transaction. If any branch has
committed, the decision was commit. If any has aborted, it was abort. If all are still prepared,
either decision is atomic, and only the client knows which outcome it received.`

func unresolvedCommand(env *cli.Env) *cobra.Command {
	var quiet bool
	cmd := &cobra.Command{
		Use:   "unresolved [TXID]",
		Short: "list transactions that an operator must decide, with the evidence",
		Long:  unresolvedHelp,
		Args:  cobra.MaximumNArgs(1),
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			done := env.Progress("asking the participants")
			defer done()
			if len(args) == 1 {
				u, err := c.Evidence(ctx, args[0])
				if err != nil {
					return err
				}
				showEvidence(env, u)
				return nil
			}
			list, err := c.Unresolved(ctx)
			if err != nil {
				return err
			}
			showUnresolved(env, list, quiet)
			return nil
		}),
	}
	cmd.Flags().BoolVarP(&quiet, "quiet", "q", false, "print the txids only")
	return cmd
}

func showUnresolved(env *cli.Env, list *decreev1.ListUnresolvedResponse, quiet bool) {
	switch {
	case env.Out.IsJSON():
		env.Out.Message(list)
		return
	case quiet:
		for _, u := range list.GetTransactions() {
			env.Out.Linef("%s", u.GetTxid())
		}
		return
	}
	var rows [][]string
	for _, u := range list.GetTransactions() {
		var at []string
		for _, e := range u.GetEvidence() {
			at = append(at, e.GetParticipant()+"/"+strconv.Itoa(int(e.GetBranch())))
		}
		rows = append(rows, []string{u.GetTxid(), knownAs(u), strings.Join(at, " ")})
	}
	env.Out.Table([]string{"TXID", "KNOWN AS", "PREPARED AT"}, rows)
	for _, name := range slices.Sorted(maps.Keys(list.GetAway())) {
		env.Out.Linef("%s could not be queried: %s", name, list.GetAway()[name])
	}
	if list.GetMore() {
		env.Out.Linef("... and more; decide some of these to see the rest")
	}
}

// knownAs returns the state that the cluster has for a transaction, or "nothing".
func knownAs(u *decreev1.UnresolvedTransaction) string {
	if u.GetTransaction() == nil {
		return "nothing"
	}
	return strings.ToLower(strings.TrimPrefix(u.GetTransaction().GetState().String(), "STATE_"))
}

func showEvidence(env *cli.Env, u *decreev1.UnresolvedTransaction) {
	if env.Out.IsJSON() {
		env.Out.Message(u)
		return
	}
	env.Out.Fields("txid", u.GetTxid(), "known as", knownAs(u), "evidence", evidentText(u))
	env.Out.Linef("")
	var rows [][]string
	for _, e := range u.GetEvidence() {
		status := strings.ToLower(strings.TrimPrefix(e.GetStatus().String(), "BRANCH_STATUS_"))
		branch := strconv.Itoa(int(e.GetBranch()))
		if e.GetStatus() == decreev1.BranchStatus_BRANCH_STATUS_UNSPECIFIED {
			status = "no record"
			if e.GetError() != "" {
				status = "unknown"
			}
		}
		if e.GetBranch() == 0 {
			branch = ""
		}
		rows = append(rows, []string{e.GetParticipant(), branch, status, e.GetError()})
	}
	env.Out.Table([]string{"PARTICIPANT", "BRANCH", "STATUS", "ERROR"}, rows)
}

func evidentText(u *decreev1.UnresolvedTransaction) string {
	switch u.GetEvident() {
	case decreev1.Outcome_OUTCOME_COMMITTED:
		return "it was committed"
	case decreev1.Outcome_OUTCOME_ABORTED:
		return "it was aborted"
	default:
		return "none: no participant has proof of the decision, or their evidence conflicts"
	}
}

const decideHelp = `Permanently decides transactions listed by "decree tx unresolved". The decision is delivered to
each branch as soon as its participant is reachable. A transaction that is already decided
keeps its decision.

If a restore lost a transaction's branches, a commit sends nothing to its services and brokers.
The command then names the ones that you must check by hand.

An abort is refused while decree cannot read a database in which the transaction may have
committed. With --force, it is accepted, and becomes damage if that database shows a commit.

With --as evident, each transaction is decided according to its participants' evidence, and
is skipped if there is no conclusive evidence.

The command waits through an outage of any length. If you set --request-timeout, it limits each
request. If a request fails, the command prints the decisions that it has made and stops.`

func decideCommand(env *cli.Env) *cobra.Command {
	var as, reason string
	var all, yes, force bool
	cmd := &cobra.Command{
		Use:   "decide TXID...",
		Short: "decide unresolved transactions manually",
		Long:  decideHelp,
		Example: "  decree tx unresolved 0190...\n" +
			"  decree tx decide 0190... --as committed --reason 'booked at bank-a'\n" +
			"  decree tx decide --all --as evident --reason 'restore of 2 May'",
		RunE: env.WithClientNoTimeout(func(ctx context.Context, c *client.Client, args []string) error {
			if err := checkDecide(as, reason, all, args); err != nil {
				return err
			}
			if all {
				list, err := cli.Request(ctx, env.Conn.ExplicitTimeout(), c.Unresolved)
				if err != nil {
					return err
				}
				warnOfIncomplete(env, list)
				for _, u := range list.GetTransactions() {
					args = append(args, u.GetTxid())
				}
			}
			if !yes && len(args) > 0 {
				if err := confirmDecide(ctx, env, c, as, args); err != nil {
					return err
				}
			}
			return decide(ctx, env, c, as, reason, args, force)
		}),
	}
	flags := cmd.Flags()
	flags.StringVar(&as, "as", "", "the decision: committed, aborted, or evident to follow the participants' evidence")
	flags.StringVar(&reason, "reason", "", "reason to record with the decision")
	flags.BoolVar(&all, "all", false, "decide all unresolved transactions")
	flags.BoolVar(&yes, "yes", false, "do not ask for confirmation")
	flags.BoolVar(&force, "force", false, "abort even if a database that decree cannot read may have committed")
	return cmd
}

// warnOfIncomplete says why --all may leave transactions unresolved.
func warnOfIncomplete(env *cli.Env, list *decreev1.ListUnresolvedResponse) {
	for _, name := range slices.Sorted(maps.Keys(list.GetAway())) {
		if why := list.GetAway()[name]; strings.Contains(why, errors.ErrUnsupported.Error()) {
			env.Warn(name + " cannot list its prepared branches, so ask its owner for their txids")
		} else {
			env.Warn(name + " could not be queried, so run the command again when it is reachable: " + why)
		}
	}
	if list.GetMore() {
		env.Warn("more transactions are unresolved than one run can decide; run the command again")
	}
}

func checkDecide(as, reason string, all bool, args []string) error {
	switch {
	case as != "committed" && as != "aborted" && as != "evident":
		return cli.Usagef("--as %q: must be committed, aborted or evident", as)
	case reason == "":
		return cli.Usagef("--reason is required: describe why you made this decision")
	case all == (len(args) > 0):
		return cli.Usagef("specify one or more txids, or --all")
	}
	return nil
}

// confirmDecide asks for confirmation. It shows the evidence for a single transaction, or the count
// for several.
func confirmDecide(ctx context.Context, env *cli.Env, c *client.Client, as string, txids []string) error {
	word := as
	if len(txids) == 1 {
		u, err := evidence(ctx, env, c, txids[0])
		if err != nil {
			return err
		}
		showEvidence(env, u)
	} else {
		word = strconv.Itoa(len(txids)) + " " + as
	}
	return env.Confirm(false, word)
}

// decision is the JSON output for one transaction.
type decision struct {
	TxID    string `json:"txid"`
	Outcome string `json:"outcome"` // empty if it was skipped

	branchesUnknown bool
}

func decide(ctx context.Context, env *cli.Env, c *client.Client, as, reason string, txids []string, force bool) error {
	defer env.Progress("deciding")()
	results := []decision{}
	defer func() { warnOfServices(ctx, env, c, results) }()
	for _, id := range txids {
		made, err := decideOne(ctx, env, c, as, reason, id, force)
		if err != nil {
			if len(results) > 0 {
				showDecisions(env, results)
			}
			return err
		}
		results = append(results, made...)
	}
	showDecisions(env, results)
	return nil
}

// warnOfServices names the participants that a commit without known branches does not reach.
func warnOfServices(ctx context.Context, env *cli.Env, c *client.Client, results []decision) {
	if !slices.ContainsFunc(results, func(d decision) bool { return d.branchesUnknown }) {
		return
	}
	state, err := cli.Request(ctx, cli.NodeTimeout, c.Recovery)
	names := troubles.And(state.GetRestoration().GetServices())
	if err != nil {
		names = "services and brokers"
	}
	if names != "" {
		env.Warn("the branches of a committed transaction are unknown, so decree sends no forgotten requests or messages to " + names +
			"; check the records there and finish the work by hand (see decree cluster recovery-report)")
	}
}

func decideOne(ctx context.Context, env *cli.Env, c *client.Client, as, reason, txid string, force bool) (results []decision, err error) {
	outcome, err := outcomeFor(ctx, env, c, as, txid)
	if err != nil || outcome == client.Undecided {
		return []decision{{TxID: txid}}, err
	}
	made, err := cli.Request(ctx, env.Conn.ExplicitTimeout(), func(ctx context.Context) ([]*decreev1.Transaction, error) {
		if force {
			return c.ForceDecide(ctx, outcome, reason, txid)
		}
		return c.Decide(ctx, outcome, reason, txid)
	})
	for _, t := range made {
		env.MarkChanged()
		committed := t.GetState() == decreev1.State_STATE_COMMITTING || t.GetState() == decreev1.State_STATE_COMMITTED
		if committed != (outcome == client.Committed) {
			env.Warn(txid + " already has the opposite decision, which cannot be changed")
		}
		results = append(results, decision{txid, strings.ToLower(strings.TrimPrefix(t.GetState().String(), "STATE_")), t.GetBranchesUnknown()})
	}
	return results, err
}

func showDecisions(env *cli.Env, results []decision) {
	if env.Out.IsJSON() {
		env.Out.Object(results)
		return
	}
	if len(results) == 0 {
		env.Out.Linef("no transactions are unresolved")
	}
	for _, r := range results {
		if r.Outcome == "" {
			env.Out.Linef("%s was skipped: there is no conclusive evidence", r.TxID)
			continue
		}
		env.Out.Linef("%s is %s", r.TxID, r.Outcome)
	}
}

func evidence(ctx context.Context, env *cli.Env, c *client.Client, txid string) (*decreev1.UnresolvedTransaction, error) {
	return cli.Request(ctx, env.Conn.ExplicitTimeout(), func(ctx context.Context) (*decreev1.UnresolvedTransaction, error) {
		return c.Evidence(ctx, txid)
	})
}

// outcomeFor returns the outcome to give a transaction, or Undecided to skip it.
func outcomeFor(ctx context.Context, env *cli.Env, c *client.Client, as, txid string) (client.Outcome, error) {
	switch as {
	case "committed":
		return client.Committed, nil
	case "aborted":
		return client.Aborted, nil
	}
	u, err := evidence(ctx, env, c, txid)
	return client.Outcome(u.GetEvident()), err
}
