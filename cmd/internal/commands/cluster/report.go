package cluster

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/cmd/internal/cli"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
	"github.com/decree-tx/decree/transport/troubles"
)

const reportHelp = `Shows what is left to do after "decree snapshot restore" or "decree cluster recover": the period
that was lost, the scan of each database for forgotten commits, which idempotency keys run, the
transactions that need a decision, the services and brokers to reconcile, and the recovered commits.

decree never sends the captures, cancellations and messages that it has forgotten. Look for them
among the commits whose branches are unknown. A lost transaction that wrote to no database, or that
aborted, is not listed, so also check each service's own records for the period.

The text shows the first ten txids of each list. With --all or -o json, the command reads the
whole history. The exit code is 0 even if work is left, and 1 if the cluster has halted.`

// fewTxIDs is how many txids of a list the text shows without --all.
const fewTxIDs = 10

// report is the output of "cluster recovery-report".
type report struct {
	Restored       bool              `json:"restored"`
	LostSince      time.Time         `json:"lost_since,omitzero"`
	LostUntil      time.Time         `json:"lost_until,omitzero"`
	Databases      []databaseScan    `json:"databases"`
	Keys           string            `json:"keys"` // see keysText
	Unresolved     []string          `json:"unresolved"`
	MoreUnresolved bool              `json:"more_unresolved"`
	Unreachable    map[string]string `json:"unreachable,omitempty"`
	Services       []string          `json:"services"`
	Unasked        map[string]string `json:"unasked,omitempty"` // the reason is empty while the service is answering
	Reconciled     bool              `json:"reconciled"`
	Adopted        uint64            `json:"adopted"`
	Commits        []recoveredCommit `json:"commits"`
}

type databaseScan struct {
	Participant string `json:"participant"`
	Scan        string `json:"scan"`
	Reason      string `json:"reason,omitempty"`
}

type recoveredCommit struct {
	TxID            string `json:"txid"`
	BranchesUnknown bool   `json:"branches_unknown"`
}

var keysText = map[string]string{
	"all":       "all new keys run",
	"databases": "new keys run if they write to a database and have no branch that is prepared last; others need decree cluster accept-keys",
	"none":      "no new keys run without a complete scan or decree cluster accept-keys",
}

// scanCaveat qualifies accepted keys while a database is pending.
const scanCaveat = "the scan is unfinished, so keys get BUSY until it has read their databases"

func (r report) scanning() bool {
	return slices.ContainsFunc(r.Databases, func(d databaseScan) bool { return d.Scan == "pending" })
}

// toReconcile returns the participants that an operator must still check by hand, sorted by name.
func (r report) toReconcile() (names []string) {
	if !r.Reconciled {
		names = slices.Clone(r.Services)
	}
	for name, reason := range r.Unasked {
		if reason != "" {
			names = append(names, name)
		}
	}
	return slices.Compact(slices.Sorted(slices.Values(names)))
}

func reportCommand(env *cli.Env) *cobra.Command {
	var all bool
	cmd := &cobra.Command{
		Use:     "recovery-report",
		Short:   "show what a restore recovered, and what is left to do",
		Long:    reportHelp,
		Example: "  decree cluster recovery-report\n  decree cluster recovery-report -o json > report.json",
		Args:    cobra.NoArgs,
		RunE: env.WithClientNoTimeout(func(ctx context.Context, c *client.Client, _ []string) error {
			r, err := collectReport(ctx, env, c, all || env.Out.IsJSON())
			switch {
			case err != nil:
			case env.Out.IsJSON():
				env.Out.Object(r)
			case !r.Restored:
				env.Out.Linef("This cluster has never been restored or recovered.")
			default:
				r.show(env, all)
			}
			return err
		}),
	}
	cmd.Flags().BoolVar(&all, "all", false, "list every txid")
	return cmd
}

func collectReport(ctx context.Context, env *cli.Env, c *client.Client, all bool) (report, error) {
	defer env.Progress("collecting the report")()
	// This call comes first, because it gives the scan a moment to finish.
	unresolved, err := cli.Request(ctx, env.Conn.RequestTimeout, c.Unresolved)
	if err != nil {
		return report{}, err
	}
	state, err := cli.Request(ctx, env.Conn.RequestTimeout, c.Recovery)
	if err != nil {
		return report{}, err
	}
	r, req := newReport(state.GetRestoration(), unresolved), &decreev1.ListRecoveredCommitsRequest{}
	if !all {
		req.Since = state.GetRestoration().GetLostSince()
	}
	for more := r.Restored; more && (all || len(r.Commits) <= fewTxIDs); more = req.PageToken != "" {
		page, err := cli.Request(ctx, env.Conn.RequestTimeout, func(ctx context.Context) (*decreev1.ListRecoveredCommitsResponse, error) {
			return c.RecoveredCommits(ctx, req)
		})
		if err != nil {
			return report{}, err
		}
		for _, commit := range page.GetCommits() {
			r.Commits = append(r.Commits, recoveredCommit{commit.GetTxid(), commit.GetBranchesUnknown()})
		}
		req.PageToken = page.GetNextPageToken()
	}
	return r, nil
}

func newReport(state *decreev1.Restoration, unresolved *decreev1.ListUnresolvedResponse) report {
	r := report{
		Restored: state != nil, LostSince: cli.AsTime(state.GetLostSince()), LostUntil: cli.AsTime(state.GetLostUntil()),
		Keys: "none", MoreUnresolved: unresolved.GetMore(), Unreachable: unresolved.GetAway(), Adopted: state.GetAdopted(),
		Services: append([]string{}, state.GetServices()...), Reconciled: state.GetReconciled(),
		Databases: []databaseScan{}, Unresolved: []string{}, Commits: []recoveredCommit{}, Unasked: map[string]string{},
	}
	if !state.GetKeysLost() {
		r.Keys = "all"
	} else if state.GetScanComplete() {
		r.Keys = "databases"
	}
	for _, scan := range state.GetScans() {
		d := databaseScan{scan.GetParticipant(), "complete", scan.GetReason()}
		if scan.GetState() == decreev1.ScanState_SCAN_STATE_PENDING {
			d.Scan, d.Reason = "pending", cmp.Or(troubles.Cause(scan.GetReason()), "decree is reading its marker rows")
		} else if scan.GetState() != decreev1.ScanState_SCAN_STATE_COMPLETE {
			d.Scan, d.Reason = "incomplete", cmp.Or(scan.GetReason(), "its horizon has passed the start of the lost period, so marker rows may have been deleted")
		}
		r.Databases = append(r.Databases, d)
	}
	for _, u := range state.GetUnasked() {
		r.Unasked[u.GetParticipant()] = u.GetReason()
	}
	for _, u := range unresolved.GetTransactions() {
		r.Unresolved = append(r.Unresolved, u.GetTxid())
	}
	return r
}

func (r report) show(env *cli.Env, all bool) {
	fields := []string{"lost period", "not recorded, or older than the retention"}
	if !r.LostUntil.IsZero() {
		fields[1] = cli.FormatTime(r.LostSince) + " to " + cli.FormatTime(r.LostUntil)
	}
	for _, d := range r.Databases {
		fields = append(fields, "scan", strings.TrimSuffix(d.Participant+" is "+d.Scan+": "+d.Reason, ": "))
	}
	for _, name := range slices.Sorted(maps.Keys(r.Unasked)) {
		fields = append(fields, "scan", name+" is pending: "+cmp.Or(troubles.Cause(r.Unasked[name]), "decree is asking it about each recovered commit"))
	}
	unresolved := fmt.Sprint(len(r.Unresolved))
	if r.MoreUnresolved || len(r.Unreachable) > 0 {
		unresolved += " so far"
	}
	keys := keysText[r.Keys]
	if r.Keys == "all" && r.scanning() {
		keys = "all are accepted, but " + scanCaveat
	}
	fields = append(fields, "adopted commits", fmt.Sprint(r.Adopted), "keys", keys, "to decide", unresolved)
	for _, name := range slices.Sorted(maps.Keys(r.Unreachable)) {
		fields = append(fields, "not queried", name+": "+troubles.Cause(r.Unreachable[name]))
	}
	env.Out.Fields(append(fields, "to reconcile", cmp.Or(strings.Join(r.toReconcile(), ", "), "nothing"))...)
	if len(r.Services) > 0 && !r.Reconciled {
		env.Out.Linef("\nForgotten captures, cancellations and messages are never sent. Check the records of %s for the lost period,\n"+
			"send what is missing, and then run decree cluster dismiss reconcile --reason TEXT", troubles.And(r.Services))
	}
	showTxIDs(env, "These need a decision; see decree tx unresolved TXID, and then run decree tx decide:", r.Unresolved, all)
	commits := make([]string, len(r.Commits))
	for i, c := range r.Commits {
		if commits[i] = c.TxID; c.BranchesUnknown {
			commits[i] += "  branches unknown"
		}
	}
	showTxIDs(env, "Recovered commits, newest first:", commits, all)
}

func showTxIDs(env *cli.Env, title string, lines []string, all bool) {
	if len(lines) > 0 {
		env.Out.Linef("\n%s", title)
	}
	for i, line := range lines {
		if i == fewTxIDs && !all {
			env.Out.Linef("  ... and more; use --all or -o json")
			return
		}
		env.Out.Linef("  %s", line)
	}
}
