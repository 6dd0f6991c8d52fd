package tx

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/participants/input"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/certs"
	"github.com/decree-tx/decree/transport/client"
	"github.com/decree-tx/decree/transport/troubles"
)

// listFlags holds the flags that filter transactions.
type listFlags struct {
	states        []string
	unfinished    bool
	stuck         bool
	since, before moment
	filter        client.Filter
}

func (f *listFlags) register(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringSliceVar(&f.states, "state", nil, "list only transactions in these `states`: "+strings.Join(stateNames(), ", "))
	flags.BoolVar(&f.unfinished, "unfinished", false, "list only transactions that have not finished on every branch")
	flags.StringVar(&f.filter.Participant, "participant", "", "list only transactions with a branch at this `participant`")
	flags.StringVar(&f.filter.Owner, "owner", "", "list only transactions that this `identity` began, such as client/shop")
	flags.Var(labelsFlag{&f.filter.Labels}, "label", "list only transactions with this `name=value`; if repeated, all must match")
	flags.BoolVar(&f.filter.Damaged, "damaged", false, "list only transactions with an unresolved branch that did not follow the decision")
	flags.BoolVar(&f.stuck, "stuck", false, "list only transactions that were decided over a minute ago and are still not fully delivered")
	flags.Var(&f.since, "since", "list only txids generated at or after this `time`: an age such as 10m, 2006-01-02T15:04:05Z, or a txid")
	flags.Var(&f.before, "before", "list only txids generated before this `time`")
	cmd.MarkFlagsMutuallyExclusive("state", "unfinished", "stuck")
	_ = cmd.RegisterFlagCompletionFunc("state", cobra.FixedCompletions(stateNames(), cobra.ShellCompDirectiveNoFileComp))
}

// resolve builds the filter from the flags. The error lists every problem.
func (f *listFlags) resolve() (err error) {
	if f.filter.States, err = parseStates(f.states); err != nil {
		return err
	}
	if f.unfinished {
		f.filter.States = cli.UnfinishedStates
	}
	if f.stuck {
		f.filter.States = cli.DeliveringStates
	}
	f.filter.Since, f.filter.Before = f.since.Time, f.before.Time
	if !f.before.Time.IsZero() && f.before.Before(f.since.Time) {
		return cli.Usagef("--before %s is earlier than --since %s, so nothing can match", f.before.text, f.since.text)
	}
	return nil
}

// match applies the flags that the server does not know.
func (f *listFlags) match(t *decreev1.Transaction) bool {
	return !f.stuck || time.Since(cli.AsTime(t.GetDecided().GetTime())) >= troubles.StuckAfter
}

// txidTime returns the creation time of a txid. A UUIDv7 starts with a timestamp in milliseconds (RFC
// 9562, section 5.7).
func txidTime(txid string) (time.Time, bool) {
	id, err := uuid.Parse(txid)
	if err != nil || id.Version() != 7 {
		return time.Time{}, false
	}
	var ms int64
	for _, b := range id[:6] {
		ms = ms<<8 | int64(b)
	}
	return time.UnixMilli(ms), true
}

// moment is a time flag. It accepts an absolute time or a duration before the current time.
type moment struct {
	time.Time
	text string
}

// momentLayouts are the time formats that the CLI and logs print, and shorter ones for typing.
var momentLayouts = []string{time.RFC3339, "2006-01-02T15:04:05Z0700", "2006-01-02T15:04:05", "2006-01-02T15:04", "2006-01-02"}

func (m *moment) String() string { return m.text }
func (m *moment) Type() string   { return "time" }

func (m *moment) Set(s string) error {
	m.text = s
	if back, err := input.ParseDuration(s); err == nil {
		if back < 0 {
			return fmt.Errorf("the time is in the future; use an age such as 10m")
		}
		m.Time = time.Now().Add(-back)
		return nil
	}
	if made, known := txidTime(s); known {
		m.Time = made
		return nil
	}
	zone := time.Local
	s, utc := strings.CutSuffix(s, " UTC")
	if utc {
		zone = time.UTC
	}
	for _, layout := range momentLayouts {
		if t, err := time.ParseInLocation(layout, strings.Replace(s, " ", "T", 1), zone); err == nil {
			m.Time = t
			return nil
		}
	}
	return fmt.Errorf("expected an age such as 10m, or a time such as 2006-01-02T15:04:05Z")
}

// defaultListLimit fits a screen or two.
const defaultListLimit = 50

func listCommand(env *cli.Env) *cobra.Command {
	var f listFlags
	var limit int
	var quiet bool
	var cmd *cobra.Command
	cmd = &cobra.Command{
		Use:        "list",
		SuggestFor: []string{"ls"},
		Short:      "list transactions, newest first",
		Example: "  decree tx list --unfinished --before 5m\n" +
			"  decree tx list --damaged -o json\n" +
			"  decree tx list --label order=4711\n" +
			"  decree tx list --owner client/shop\n" +
			"  decree tx list --participant bank-a --state aborted --since 1h",
		Args: cobra.NoArgs,
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
			if limit < 1 {
				return cli.Usagef("--limit %d: must be greater than zero", limit)
			}
			if _, err := certs.Parse(f.filter.Owner); err != nil && cmd.Flags().Changed("owner") { // An empty value would list everything.
				return cli.Usagef("--owner %q is not an identity; use a role and a name, such as client/shop", f.filter.Owner)
			}
			if err := f.resolve(); err != nil {
				return err
			}
			return list(ctx, env, c, &f, limit, quiet)
		}),
	}
	f.register(cmd)
	registerKey(env, cmd, &f.filter.Key, "list only the attempts submitted with this idempotency `key`")
	cmd.Flags().IntVarP(&limit, "limit", "n", defaultListLimit, "maximum number of transactions to list")
	cmd.Flags().BoolVarP(&quiet, "quiet", "q", false, "print the txids only")
	return cmd
}

func list(ctx context.Context, env *cli.Env, c *client.Client, f *listFlags, limit int, quiet bool) error {
	var found []*decreev1.Transaction
	var cutShort error
	more := false
	for t, err := range c.List(ctx, f.filter) {
		if err != nil && (len(found) == 0 || ctx.Err() == nil) {
			return err
		}
		if err != nil {
			cutShort = fmt.Errorf("the search of older transactions did not finish; narrow it with --since or --before, or raise --request-timeout: %w", err)
			break
		}
		if !f.match(t) {
			continue
		}
		if more = len(found) == limit; more {
			break
		}
		found = append(found, t)
	}
	switch {
	case env.Out.IsJSON():
		env.Out.Message(&decreev1.ListResponse{Transactions: found})
	case quiet:
		for _, t := range found {
			env.Out.Linef("%s", t.GetTxid())
		}
	default:
		addFailures(ctx, c, found)
		env.Out.Table(transactionTable(found))
		if more {
			env.Out.Linef("... and more; see --limit")
		}
	}
	if len(found) == 0 {
		warnOfUnregistered(ctx, env, c, f.filter.Participant)
	}
	return cutShort
}

// transactionTable has the columns KEY, OWNER and LABELS only if a transaction has a value for them. The last
// two come just before the free text, so that scripts find the other columns in their usual places.
func transactionTable(found []*decreev1.Transaction) (header []string, rows [][]string) {
	header = []string{"TXID", "STATE", "BRANCHES", "STAGED", "TOOK", "DETAIL"}
	for _, t := range found {
		rows = append(rows, transactionRow(t))
	}
	insert := func(at int, name string, value func(*decreev1.Transaction) string) {
		if !slices.ContainsFunc(found, func(t *decreev1.Transaction) bool { return value(t) != "" }) {
			return
		}
		header = slices.Insert(header, at, name)
		for i, t := range found {
			rows[i] = slices.Insert(rows[i], at, value(t))
		}
	}
	insert(len(header)-1, "OWNER", (*decreev1.Transaction).GetOwner)
	insert(len(header)-1, "LABELS", func(t *decreev1.Transaction) string { return strings.Join(labelTexts(t.GetLabels()), " ") })
	insert(1, "KEY", (*decreev1.Transaction).GetKey)
	return header, rows
}

func transactionRow(t *decreev1.Transaction) []string {
	var names []string
	for _, b := range t.GetBranches() {
		names = append(names, cmp.Or(b.GetParticipant(), "?"))
	}
	took := ""
	if staged, finished := t.GetStaged().GetTime(), t.GetFinished().GetTime(); staged != nil && finished != nil {
		took = finished.AsTime().Sub(staged.AsTime()).Round(time.Millisecond).String()
	}
	detail := cmp.Or(cli.DamageText(t.GetDamage()), listedVerdict(t, time.Now()), reasonText(t.GetReason()))
	if t.GetBatch() == t.GetTxid() {
		detail = strings.TrimSuffix("batch: "+detail, ": ")
	}
	return []string{
		t.GetTxid(), listedState(t), strings.Join(names, ","), cli.FormatTime(cli.AsTime(t.GetStaged().GetTime())), took,
		detail,
	}
}

// listedState is committing or aborting only while a delivery is known to be tried again, or is
// overdue. The log learns a little later than the caller that every branch has acknowledged.
func listedState(t *decreev1.Transaction) string {
	retried := troubles.Overdue(t, time.Now()) || slices.ContainsFunc(t.GetBranches(), func(b *decreev1.Branch) bool {
		return b.GetAttempts() > 0 || b.GetLastError() != "" || b.GetNextAttempt() != nil
	})
	switch state := t.GetState(); {
	case state == decreev1.State_STATE_COMMITTING && !retried:
		return cli.EnumName(decreev1.State_STATE_COMMITTED)
	case state == decreev1.State_STATE_ABORTING && !retried:
		return cli.EnumName(decreev1.State_STATE_ABORTED)
	default:
		return cli.EnumName(state)
	}
}

func stateNames() []string {
	var names []string
	for n := decreev1.State_STATE_ACTIVE; n <= decreev1.State_STATE_ABORTED; n++ {
		names = append(names, cli.EnumName(n))
	}
	return names
}

func parseStates(names []string) ([]decreev1.State, error) {
	var states []decreev1.State
	for _, name := range names {
		i := slices.Index(stateNames(), strings.ToLower(name))
		if i < 0 {
			return nil, cli.Usagef("--state %q: must be one of %s", name, strings.Join(stateNames(), ", "))
		}
		states = append(states, decreev1.State(i+1))
	}
	return states, nil
}
