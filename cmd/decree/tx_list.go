package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/participants/input"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
	"github.com/decree-tx/decree/transport/troubles"
)

// listFlags choose transactions on a command line.
type listFlags struct {
	states        []string
	unfinished    bool
	stuck         bool
	since, before moment
	filter        client.Filter
}

func (f *listFlags) register(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringSliceVar(&f.states, "state", nil, "only these `states`: "+strings.Join(stateNames(), ", "))
	flags.BoolVar(&f.unfinished, "unfinished", false, "only those that are not delivered to every branch yet")
	flags.StringVar(&f.filter.Participant, "participant", "", "only those with a branch at this `participant`")
	flags.BoolVar(&f.filter.Damaged, "damaged", false, "only those of which a branch went against the decision, and nobody has resolved it")
	flags.BoolVar(&f.stuck, "stuck", false, "only those that were decided more than a minute ago and are not delivered to every branch")
	flags.Var(&f.since, "since", "only those whose txid was made at this `time` or later: 10m ago as 10m, 2006-01-02T15:04:05Z, or a txid")
	flags.Var(&f.before, "before", "only those whose txid was made before this `time`")
	cmd.MarkFlagsMutuallyExclusive("state", "unfinished", "stuck")
	_ = cmd.RegisterFlagCompletionFunc("state", cobra.FixedCompletions(stateNames(), cobra.ShellCompDirectiveNoFileComp))
}

// unfinishedStates are those in which a transaction still has work to do.
var unfinishedStates = []decreev1.State{
	decreev1.State_STATE_ACTIVE, decreev1.State_STATE_PREPARING, decreev1.State_STATE_COMMITTING, decreev1.State_STATE_ABORTING,
}

// deliveringStates are those of decided transactions of which a participant has not heard yet.
var deliveringStates = []decreev1.State{decreev1.State_STATE_COMMITTING, decreev1.State_STATE_ABORTING}

var decidedStates = append([]decreev1.State{decreev1.State_STATE_COMMITTED, decreev1.State_STATE_ABORTED}, deliveringStates...)

// resolve reads the flags. The error has every mistake.
func (f *listFlags) resolve() (err error) {
	if f.filter.States, err = parseStates(f.states); err != nil {
		return err
	}
	if f.unfinished {
		f.filter.States = unfinishedStates
	}
	if f.stuck {
		f.filter.States = deliveringStates
	}
	f.filter.Since, f.filter.Before = f.since.Time, f.before.Time
	if !f.before.Time.IsZero() && f.before.Before(f.since.Time) {
		return usagef("--before %s: is before --since %s, so that nothing can be found", f.before.text, f.since.text)
	}
	return nil
}

// match applies the flags that the server does not know.
func (f *listFlags) match(t *decreev1.Transaction) bool {
	return !f.stuck || time.Since(asTime(t.GetDecided().GetTime())) >= troubles.StuckAfter
}

// madeAt is when a txid was made: a UUIDv7 begins with its time, in milliseconds
// (RFC 9562, section 5.7).
func madeAt(txid string) (time.Time, bool) {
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

// moment is a point in time as a flag: a duration back from now, or the time itself.
type moment struct {
	time.Time
	text string
}

// momentLayouts are those of the command line, of logs, and of people.
var momentLayouts = []string{time.RFC3339, "2006-01-02T15:04:05Z0700", "2006-01-02T15:04:05", "2006-01-02T15:04", "2006-01-02"}

func (m *moment) String() string { return m.text }
func (m *moment) Type() string   { return "time" }

func (m *moment) Set(s string) error {
	m.text = s
	if back, err := input.ParseDuration(s); err == nil {
		if back < 0 {
			return fmt.Errorf("lies in the future: want a time back from now, such as 10m")
		}
		m.Time = time.Now().Add(-back)
		return nil
	}
	if made, known := madeAt(s); known {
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
	return fmt.Errorf("want a time back from now, such as 10m, or 2006-01-02T15:04:05Z")
}

// defaultListLimit fits a screen or two.
const defaultListLimit = 50

func (p *program) listCommand() *cobra.Command {
	var f listFlags
	var limit int
	var quiet bool
	cmd := &cobra.Command{
		Use:        "list",
		SuggestFor: []string{"ls"},
		Short:      "list transactions, youngest first",
		Example: "  decree tx list --unfinished --before 5m\n" +
			"  decree tx list --damaged -o json\n" +
			"  decree tx list --participant bank-a --state aborted --since 1h",
		Args: cobra.NoArgs,
		RunE: p.connected(func(ctx context.Context, c *client.Client, _ []string) error {
			if limit < 1 {
				return usagef("--limit %d: must be more than zero", limit)
			}
			if err := f.resolve(); err != nil {
				return err
			}
			return p.list(ctx, c, &f, limit, quiet)
		}),
	}
	f.register(cmd)
	p.registerKey(cmd, &f.filter.Key, "only the runs of what was submitted with this `name`")
	cmd.Flags().IntVarP(&limit, "limit", "n", defaultListLimit, "at most this many")
	cmd.Flags().BoolVarP(&quiet, "quiet", "q", false, "print the txids only")
	return cmd
}

func (p *program) list(ctx context.Context, c *client.Client, f *listFlags, limit int, quiet bool) error {
	var found []*decreev1.Transaction
	var cutShort error
	more := false
	for t, err := range c.List(ctx, f.filter) {
		if err != nil && (len(found) == 0 || ctx.Err() == nil) {
			return err
		}
		if err != nil {
			cutShort = fmt.Errorf("the search of older transactions did not finish; narrow it with --since or --before, or raise --patience: %w", err)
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
	case p.out.format == formatJSON:
		p.out.message(&decreev1.ListResponse{Transactions: found})
	case quiet:
		for _, t := range found {
			p.out.linef("%s", t.GetTxid())
		}
	default:
		header := []string{"TXID", "STATE", "BRANCHES", "STAGED", "TOOK", "DETAIL"}
		keyed := slices.ContainsFunc(found, func(t *decreev1.Transaction) bool { return t.GetKey() != "" })
		if keyed {
			header = slices.Insert(header, 1, "KEY")
		}
		addFailures(ctx, c, found)
		var rows [][]string
		for _, t := range found {
			row := transactionRow(t)
			if keyed {
				row = slices.Insert(row, 1, t.GetKey())
			}
			rows = append(rows, row)
		}
		p.out.table(header, rows)
		if more {
			p.out.linef("... and more; see --limit")
		}
		if len(found) == 0 && f.filter.Participant != "" {
			p.warnOfUnregistered(ctx, c, f.filter.Participant)
		}
	}
	return cutShort
}

// warnOfUnregistered says of an empty list that nothing else was to be expected.
func (p *program) warnOfUnregistered(ctx context.Context, c *client.Client, participant string) {
	near, known := registeredNear(ctx, c, participant)
	if known {
		return
	}
	warning := "no participant " + participant + " is registered"
	if near != "" {
		warning += "; did you mean " + near + "?"
	}
	p.warn(warning)
}

func transactionRow(t *decreev1.Transaction) []string {
	var names []string
	for _, b := range t.GetBranches() {
		names = append(names, b.GetParticipant())
	}
	took := ""
	if staged, finished := t.GetStaged().GetTime(), t.GetFinished().GetTime(); staged != nil && finished != nil {
		took = finished.AsTime().Sub(staged.AsTime()).Round(time.Millisecond).String()
	}
	return []string{
		t.GetTxid(), listedState(t), strings.Join(names, ","), shortTime(asTime(t.GetStaged().GetTime())), took,
		cmp.Or(damageText(t.GetDamage()), listedVerdict(t, time.Now()), reasonText(t.GetReason())),
	}
}

// listedState is committing or aborting only while a delivery is known to be tried again, or is
// overdue. The log learns a little later than the caller that every branch has acknowledged.
func listedState(t *decreev1.Transaction) string {
	retried := overdue(t, time.Now()) || slices.ContainsFunc(t.GetBranches(), func(b *decreev1.Branch) bool {
		return b.GetAttempts() > 0 || b.GetLastError() != "" || b.GetNextAttempt() != nil
	})
	switch state := t.GetState(); {
	case state == decreev1.State_STATE_COMMITTING && !retried:
		return word(decreev1.State_STATE_COMMITTED)
	case state == decreev1.State_STATE_ABORTING && !retried:
		return word(decreev1.State_STATE_ABORTED)
	default:
		return word(state)
	}
}

func stateNames() []string {
	var names []string
	for n := decreev1.State_STATE_ACTIVE; n <= decreev1.State_STATE_ABORTED; n++ {
		names = append(names, word(n))
	}
	return names
}

func parseStates(names []string) ([]decreev1.State, error) {
	var states []decreev1.State
	for _, name := range names {
		i := slices.Index(stateNames(), strings.ToLower(name))
		if i < 0 {
			return nil, usagef("--state %q: want one of %s", name, strings.Join(stateNames(), ", "))
		}
		states = append(states, decreev1.State(i+1))
	}
	return states, nil
}
