// Package tx has the "decree tx" commands, which run, inspect and resolve transactions.
package tx

import (
	"context"
	"errors"
	"strings"
	"sync"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"

	"github.com/decree-tx/decree/cmd/internal/cli"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

// NewCommand returns the "tx" command.
func NewCommand(env *cli.Env) *cobra.Command {
	tx := &cobra.Command{
		Use:        "tx",
		SuggestFor: []string{"transaction", "transactions", "txs"},
		Short:      "run and inspect transactions",
	}
	env.Conn.Register(tx)
	tx.AddCommand(
		submitCommand(env),
		readCommand(env),
		exportCommand(env),
		beginCommand(env),
		enlistCommand(env),
		commitCommand(env),
		abortCommand(env),
		inquireCommand(env),
		resolveCommand(env),
		showCommand(env),
		listCommand(env),
		lostCommitsCommand(env),
		unresolvedCommand(env),
		decideCommand(env),
		watchCommand(env),
	)
	return cli.AsGroup(tx)
}

const submitHelp = `Runs a transaction. Every branch is prepared, and then either all of them commit or none does.

A branch is a participant's name and a JSON payload. Pass the payload inline, as @file, or as
@- for stdin. You can also read the whole transaction from a file in the HTTP API's format:

  {"branches": [{"participant": "bank-a", "json": {"ops": [...]}}], "timeout": "5s"}

JSON must be UTF-8, or UTF-16 with a byte-order mark. Duplicate keys are rejected.

With --idempotency-key, you can safely retry until you get a definite outcome. The request
commits at most once, and every retry returns the response of that commit, including the
branches' results. If it aborted because of a lock or a timeout, a retry runs it again. --txid
also makes retries safe, but it names a single attempt, so an abort is final. The response to
a repeated request is marked "replayed".

Without a key or txid, a transaction that is aborted to end a deadlock runs again under
a new txid, up to five times. The output shows the last run.

The exit code reports the outcome:

` + cli.ExitCodeHelp

func submitCommand(env *cli.Env) *cobra.Command {
	var (
		input branchFlags
		file  string
		t     client.Transaction
		wait  cli.WaitFlag
	)
	cmd := &cobra.Command{
		Use:        "submit",
		SuggestFor: []string{"add", "create", "new", "run"},
		Short:      "run a transaction and print its outcome",
		Long:       submitHelp,
		Example: `  decree tx submit --idempotency-key order-4711 \
                   --branch bank-a='{"ops":[{"op":"add","key":"alice","amount":-30,"min":0}]}' \
                   --branch bank-b='{"ops":[{"op":"add","key":"bob","amount":30}]}'
  decree tx submit -f transfer.json --wait decision`,
		Args: cobra.NoArgs,
	}
	flags := cmd.Flags()
	flags.StringArrayVarP(&input.json, "branch", "b", nil, "`participant=JSON`, or participant=@file; repeat for each branch")
	flags.StringArrayVar(&input.bytes, "branch-bytes", nil, "`participant=text`, or participant=@file; the bytes are sent unchanged")
	flags.StringVarP(&file, "file", "f", "", "read the transaction from this JSON `file`; - for stdin")
	registerKey(env, cmd, &t.Key, "unique `key` for the request, such as order-4711; the request commits at most once")
	flags.Var(labelsFlag{&t.Labels}, "label", labelUsage)
	flags.StringVar(&t.TxID, "txid", "", "the transaction's `id`, a UUIDv7")
	flags.DurationVar(&t.Timeout, "timeout", 0, "abort the transaction if it is not decided within this time (default: the server's setting, 15s)")
	flags.Var(&wait, "wait", "return after the decision, or after delivery to every participant that can be reached")
	cmd.MarkFlagsMutuallyExclusive("file", "branch")
	cmd.MarkFlagsMutuallyExclusive("file", "branch-bytes")
	cmd.RunE = env.WithClientNoTimeout(func(ctx context.Context, c *client.Client, _ []string) error {
		branches, err := branches(env, input)
		if err != nil {
			return err
		}
		t.Branches = branches
		t.Wait = client.Wait(wait)
		if file != "" {
			read, err := parseFile(env, file, parseTransaction)
			if err != nil {
				return err
			}
			t = overlay(read, t, flags.Changed)
		}
		if t.Key != "" && t.TxID != "" {
			return errKeyAndTxID()
		}
		requestTimeout := env.Conn.RequestTimeout
		if !flags.Changed("patience") { // Allow for the transaction's timeout plus time for the response.
			requestTimeout += t.Timeout
		}
		if !flags.Changed("patience") {
			if err := checkAnyReachable(ctx, env, c); err != nil {
				return err
			}
		}
		return env.WithTimeout(ctx, requestTimeout, func(ctx context.Context) error {
			r, err := c.Submit(ctx, t)
			if err != nil {
				return err
			}
			return outcome(env, r)
		})
	})
	return cmd
}

// overlay returns the transaction from the file, overridden by the flags that were set.
func overlay(file, flags client.Transaction, set func(string) bool) client.Transaction {
	if flags.Key != "" {
		file.Key = flags.Key
	}
	if set("txid") {
		file.TxID = flags.TxID
	}
	if set("label") {
		file.Labels = flags.Labels
	}
	if set("timeout") {
		file.Timeout = flags.Timeout
	}
	if set("wait") {
		file.Wait = flags.Wait
	}
	return file
}

func errKeyAndTxID() error {
	return cli.Usagef("an idempotency key and a txid cannot be used together, because each attempt under a key gets its own txid")
}

func inquireCommand(env *cli.Env) *cobra.Command {
	var target keyTarget
	cmd := &cobra.Command{
		Use:   "inquire [TXID]",
		Short: "get the final outcome of a transaction",
		Long: "Returns the final outcome of a transaction. Use it after a request ended with an unknown\n" +
			"outcome. If the cluster does not know the txid, it records it as aborted so that it can never\nrun.\n\n" +
			keyOutcomeHelp + "\nIf nothing has committed and nothing is in progress, this command aborts the key.\n\n" +
			"The exit code reports the outcome:\n\n" + cli.ExitCodeHelp,
		Example: "  decree tx inquire $txid\n  decree tx inquire --idempotency-key order-4711",
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) (err error) {
			var r client.Result
			if target.key != "" {
				r, err = c.InquireKey(ctx, target.key, target.options)
			} else {
				r, err = c.Inquire(ctx, args[0])
			}
			if err != nil {
				return err
			}
			return outcome(env, r)
		}),
	}
	target.register(env, cmd)
	return cmd
}

// outcome shows a result and turns it into the exit code.
func outcome(env *cli.Env, r client.Result) error {
	showResult(env, r)
	if err := r.Err(); err != nil {
		return cli.AlreadyShown(err)
	}
	return nil
}

func showResult(env *cli.Env, r client.Result) {
	if env.Out.IsJSON() {
		env.Out.Message(resultMessage(r))
		return
	}
	reason, retry, damage, replayed := "", "", "", ""
	if r.Replayed {
		replayed = "yes"
	}
	if r.Outcome == client.Aborted {
		reason, retry = r.Reason.String(), retryText(r.Reason.Retry, r.Reason.NoRerun)
	}
	if r.Damage != client.NoDamage {
		damage = r.Damage.String()
	}
	delivered := cli.YesNo(r.Delivered)
	if !r.Delivered && r.Outcome != client.Undecided {
		delivered = "not to every branch yet; the cluster keeps retrying"
		if r.Owed != "" {
			delivered = "not to " + r.Owed + " yet; the cluster keeps retrying"
		}
	}
	lines := []string{"txid", r.TxID, "outcome", r.Outcome.String(), "delivered", delivered,
		"reason", reason, "values", string(r.Reason.Values), "retry", retry, "damage", damage, "replayed", replayed, "value", string(r.Value)}
	for participant, answer := range r.Results.All() {
		lines = append(lines, resultLine(participant, answer)...)
	}
	env.Out.Fields(lines...)
	if r.Damage != client.NoDamage {
		env.Warn("warning: the transaction is damaged: a branch did not follow the outcome, or cannot prove that it did\n" +
			"do not submit it again; decree tx show " + r.TxID + " shows which branch needs repair")
	}
}

// retryText says whether an aborted transaction may run again.
func retryText(retry, noRerun bool) string {
	if noRerun {
		return "no (it may already have called a participant that has prepare_last)"
	}
	return cli.YesNo(retry)
}

// resultLine returns a branch's result as a field name and value.
func resultLine(participant string, answer []byte) []string {
	if len(answer) == 0 {
		return nil
	}
	return []string{"result", participant + ": " + string(answer)}
}

// resultMessage turns a result back into the API's message. The SDK's enums are in the
// order of the API's.
func resultMessage(r client.Result) *decreev1.Result {
	m := &decreev1.Result{Txid: r.TxID, Outcome: decreev1.Outcome(r.Outcome), Delivered: r.Delivered, Replayed: r.Replayed, Value: []byte(r.Value)}
	if r.Outcome == client.Aborted {
		m.Reason = &decreev1.AbortReason{
			Code:        decreev1.AbortCode(r.Reason.Code),
			Branch:      uint32(r.Reason.Branch),
			Participant: r.Reason.Participant,
			Detail:      r.Reason.Detail,
			Retry:       r.Reason.Retry,
			Values:      []byte(r.Reason.Values),
			NoRerun:     r.Reason.NoRerun,
		}
	}
	for participant, answer := range r.Results.All() {
		if m.Results == nil {
			m.Results = map[string][]byte{}
		}
		m.Results[participant] = answer
	}
	if r.Owed != "" {
		m.Owed = &decreev1.Owed{Participants: strings.Split(r.Owed, ", ")}
	}
	if r.Damage != client.NoDamage {
		m.Damage = decreev1.Receipt(r.Damage) + decreev1.Receipt_RECEIPT_DONE
	}
	return m
}

// checkAnyReachable returns an error if no endpoint accepts a connection. One reachable node shows
// that the cluster exists, so it is worth waiting for a leader.
func checkAnyReachable(ctx context.Context, env *cli.Env, c *client.Client) error {
	ctx, cancel := context.WithCancel(ctx)
	answers := make(chan error, len(env.Conn.Endpoints))
	var asked sync.WaitGroup
	defer asked.Wait()
	defer cancel()
	for _, endpoint := range env.Conn.Endpoints {
		asked.Go(func() { answers <- c.Health(ctx, endpoint) })
	}
	var err error
	for range env.Conn.Endpoints {
		var refusal *client.Error
		err = <-answers
		if !errors.As(err, &refusal) || refusal.Reason != client.ErrUnavailable || refusal.Code != codes.OK {
			return nil // Any status code from the node shows that it is reachable.
		}
	}
	return err
}
