package tx

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/cmd/internal/cli"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
	"github.com/decree-tx/decree/transport/troubles"
)

const resolveHelp = `Records the outcome of one branch of a decided transaction by hand. Use it when the participant
is permanently gone or has reported damage. Without --as, the command only shows the evidence.

The transaction's decision does not change. decree stops delivering it to the branch, and you
can delete a participant once all of its branches are resolved. If the outcome that you record
contradicts the decision, the transaction stays marked as damaged but is no longer listed as
needing attention. You cannot undo this. The outcome and your reason are recorded in the audit
log (decree audit).

Use decree tx list --damaged or --stuck to find transactions that may need this. To end an
undecided transaction, use decree tx abort instead. To resolve many branches at once, use
decree delivery resolve. Resolving discards a damaged request to a service; to send it again
instead, use decree delivery resend.`

// resolution holds the flags with which an operator resolves a branch.
type resolution struct {
	branch uint32
	as     string
	reason string
	yes    bool
}

// confirmLength is how many of a txid's last characters must be typed.
const confirmLength = 6

var errNotConfirmed = errors.New("not confirmed: nothing was changed")

func resolveCommand(env *cli.Env) *cobra.Command {
	var w resolution
	cmd := &cobra.Command{
		Use:   "resolve TXID",
		Short: "resolve a stuck or damaged branch manually",
		Long:  resolveHelp,
		Example: `  decree tx resolve 0197c0de-... --branch 2
  decree tx resolve 0197c0de-... --branch 2 --as committed --reason "seen in the restored backup, ticket 4711"`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			as, err := w.outcome()
			if err != nil {
				return err
			}
			return env.WithClientNoTimeout(func(ctx context.Context, c *client.Client, args []string) error {
				return resolve(ctx, env, c, args[0], w, as)
			})(cmd, args)
		},
	}
	flags := cmd.Flags()
	flags.Uint32VarP(&w.branch, "branch", "b", 0, "branch `number`, starting at 1 (see decree tx show)")
	flags.StringVar(&w.as, "as", "", "the branch's actual outcome: committed or aborted")
	flags.StringVar(&w.reason, "reason", "", "how you verified the outcome, for the audit log")
	flags.BoolVar(&w.yes, "yes", false, "do not ask for confirmation")
	_ = cmd.MarkFlagRequired("branch")
	_ = cmd.RegisterFlagCompletionFunc("as", cobra.FixedCompletions([]string{"committed", "aborted"}, cobra.ShellCompDirectiveNoFileComp))
	return cmd
}

// outcome returns the outcome that the operator gave, or Undecided if there is none.
func (w resolution) outcome() (client.Outcome, error) {
	switch {
	case w.as == "" && w.reason == "":
		return client.Undecided, nil
	case w.as != "committed" && w.as != "aborted":
		return 0, cli.Usagef("--as %q: must be committed or aborted", w.as)
	case strings.TrimSpace(w.reason) == "":
		return 0, cli.Usagef("--reason is required: describe how you verified the outcome, for the audit log")
	case w.as == "committed":
		return client.Committed, nil
	default:
		return client.Aborted, nil
	}
}

// resolve shows the evidence, asks for confirmation and resolves the branch. The request timeout
// applies to each call to the cluster, but not to the prompt.
func resolve(ctx context.Context, env *cli.Env, c *client.Client, txid string, w resolution, as client.Outcome) error {
	ref := &decreev1.DeliveryRef{Txid: txid, Branch: w.branch}
	delivery, err := pinVersion(ctx, env, c, ref) // first, so that the evidence is at least as recent
	if err != nil {
		return err
	}
	found, err := cli.Request(ctx, env.Conn.RequestTimeout, func(ctx context.Context) (*decreev1.ExamineBranchResponse, error) {
		return c.ExamineBranch(ctx, txid, w.branch)
	})
	if err != nil {
		return err
	}
	branch, err := branchOf(found.GetTransaction(), w.branch)
	if err != nil {
		return err
	}
	asks := as != client.Undecided && !w.yes
	if !env.Out.IsJSON() {
		showBranch(env, found, branch)
		showRequest(env, delivery)
		if as != client.Undecided {
			showConsequence(env, found, branch, as)
		} else if found.GetTransaction().GetDecided() != nil && branch.GetReceipt() != decreev1.Receipt_RECEIPT_DONE && branch.GetResolved() == 0 {
			env.Out.Linef("\nNothing was changed. As a last resort, check the participant's data and record the outcome with --as committed|aborted --reason TEXT")
			if branch.GetResendable() {
				env.Out.Linef("To send the request again instead, run decree delivery resend %s", deliveryName(found.GetTransaction().GetTxid(), w.branch))
			}
		}
	} else if as == client.Undecided {
		env.Out.Message(found)
	}
	if as == client.Undecided {
		return nil
	}
	if asks {
		if err := confirmTxID(env, found.GetTransaction().GetTxid()); err != nil {
			return err
		}
	}
	tx, err := cli.Request(ctx, env.Conn.RequestTimeout, func(ctx context.Context) (*decreev1.Transaction, error) {
		return c.ResolveDelivery(ctx, ref, as, w.reason)
	})
	if err != nil {
		return err
	}
	return env.ReportChange(&decreev1.ResolveBranchResponse{Transaction: tx},
		"branch %s at %s is resolved as %s; the transaction is %s", strconv.Itoa(int(w.branch)), branch.GetParticipant(), w.as, stateText(tx.GetState()))
}

// branchOf finds a branch by its number.
func branchOf(t *decreev1.Transaction, number uint32) (*decreev1.Branch, error) {
	for _, b := range t.GetBranches() {
		if b.GetNumber() == number {
			return b, nil
		}
	}
	return nil, cli.Usagef("branch %d does not exist in transaction %s", number, t.GetTxid())
}

func showBranch(env *cli.Env, found *decreev1.ExamineBranchResponse, b *decreev1.Branch) {
	t := found.GetTransaction()
	says := map[decreev1.BranchFate]string{
		decreev1.BranchFate_BRANCH_FATE_UNSPECIFIED: "no record of the outcome",
		decreev1.BranchFate_BRANCH_FATE_PREPARED:    "prepared, waiting for the decision",
		decreev1.BranchFate_BRANCH_FATE_COMMITTED:   "committed",
		decreev1.BranchFate_BRANCH_FATE_ABORTED:     "aborted",
	}[found.GetFate()]
	if found.GetError() != "" {
		says = "no answer: " + found.GetError()
	}
	env.Out.Fields(
		"txid", t.GetTxid(),
		"state", stateText(t.GetState()),
		"decision", decisionText(t),
		"branch", fmt.Sprintf("%d at %s", b.GetNumber(), b.GetParticipant()),
		"receipt", cli.EnumName(b.GetReceipt()),
		"resolved", resolvedText(b.GetResolved()),
		"attempts", strconv.FormatUint(uint64(b.GetAttempts()), 10),
		"last error", b.GetLastError(),
		"reports now", says,
	)
}

// decisionText returns the decision that a transaction's state implies.
func decisionText(t *decreev1.Transaction) string {
	switch t.GetState() {
	case decreev1.State_STATE_COMMITTING, decreev1.State_STATE_COMMITTED:
		return "commit"
	case decreev1.State_STATE_ABORTING, decreev1.State_STATE_ABORTED:
		return "abort"
	default:
		return "none yet"
	}
}

func resolvedText(o decreev1.Outcome) string {
	switch o {
	case decreev1.Outcome_OUTCOME_COMMITTED:
		return "as committed"
	case decreev1.Outcome_OUTCOME_ABORTED:
		return "as aborted"
	default:
		return ""
	}
}

// showConsequence prints the effect of the resolution and any evidence that contradicts it.
func showConsequence(env *cli.Env, found *decreev1.ExamineBranchResponse, b *decreev1.Branch, as client.Outcome) {
	fate, opposite := "committed", decreev1.BranchFate_BRANCH_FATE_ABORTED
	if as == client.Aborted {
		fate, opposite = "aborted", decreev1.BranchFate_BRANCH_FATE_COMMITTED
	}
	env.Out.Linef("")
	switch decision := decisionText(found.GetTransaction()); {
	case strings.HasPrefix(fate, decision):
		env.Out.Linef("You are recording that %s has %s its branch, which matches the decision.", b.GetParticipant(), fate)
	case decision == "none yet":
		env.Out.Linef("The transaction is undecided, so this will be rejected. Use decree tx abort to end it.")
	default:
		env.Out.Linef("You are recording that %s has %s its branch AGAINST the decision, which is %s. The transaction stays marked as damaged.",
			b.GetParticipant(), fate, decision)
	}
	if held := troubles.NamesOf(found.GetTransaction(), (*decreev1.Branch).GetWaitsForDatabase); len(held) > 0 && !b.GetWaitsForDatabase() && !b.GetResendable() {
		env.Out.Linef("The delivery to %s is sent only when every database of the transaction has committed or is resolved as committed.", troubles.And(held))
	}
	switch found.GetFate() {
	case opposite:
		env.Out.Linef("The participant reports the OPPOSITE.")
	case decreev1.BranchFate_BRANCH_FATE_PREPARED:
		env.Out.Linef("The participant is reachable and WAITING for the decision, which the cluster is still delivering. You do not need to resolve this branch.")
	}
}

// confirmTxID makes the user type the end of the txid.
func confirmTxID(env *cli.Env, txid string) error {
	want := txid[max(0, len(txid)-confirmLength):]
	fmt.Fprintf(env.Stderr, "\nThis cannot be undone. Type the last %d characters of the txid to confirm: ", confirmLength)
	line, err := bufio.NewReader(env.Stdin).ReadString('\n')
	if err != nil && !errors.Is(err, io.EOF) {
		return fmt.Errorf("read the confirmation: %w", err)
	}
	if strings.TrimSpace(line) != want {
		return cli.UsageError(fmt.Errorf("%w (use --yes in scripts)", errNotConfirmed))
	}
	return nil
}
