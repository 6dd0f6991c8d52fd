package tx

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/cmd/internal/cli"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
	"github.com/decree-tx/decree/transport/troubles"
)

const lostCommitsHelp = `Lists every committed transaction that a participant has lost or may have lost, for example in
a database failover. The list is in the order of the decisions, so apply the changes again from
top to bottom. Each transaction has its idempotency key and the results that its branches
returned. decree does not keep the statements of a finished transaction.

A batch is not listed, because it has no changes of its own. Its members are listed in the order
in which they ran. A commit leaves the list when its damaged branches are resolved.

If a restore of the cluster lost a commit's record, its results and its place in the order are
unknown, and its key may be too. The command warns if the list may be incomplete, for example
while decree is still checking a database. The exit code is 0 even if commits are lost.`

// lostCommits is the output of "tx lost-commits".
type lostCommits struct {
	Commits []lostCommit `json:"commits"`
	// Batches has the damaged batches, which must be resolved but need no repair.
	Batches  []string `json:"batches"`
	Warnings []string `json:"warnings"`
}

type lostCommit struct {
	TxID    string    `json:"txid"`
	Key     string    `json:"key,omitempty"`
	Owner   string    `json:"owner,omitempty"`
	Decided time.Time `json:"decided"`
	Batch   string    `json:"batch,omitempty"`
	// Branches has only those that have lost the commit.
	Branches []lostBranch `json:"branches"`
	// Results are by participant. As in the HTTP API, one that is not JSON is in base64.
	Results map[string]any `json:"results"`
	// Unknown names what a restore of the cluster has lost: "order", "key" and "results".
	Unknown []string `json:"unknown,omitempty"`

	resultsText string
}

type lostBranch struct {
	Number      uint32 `json:"number"`
	Participant string `json:"participant"`
	// Certain is false if the participant cannot determine whether it has the commit.
	Certain bool `json:"certain"`
}

func lostCommitsCommand(env *cli.Env) *cobra.Command {
	var participant string
	cmd := &cobra.Command{
		Use:     "lost-commits",
		Short:   "list the commits to repair, in decision order",
		Long:    lostCommitsHelp,
		Example: "  decree tx lost-commits --participant orders\n  decree tx lost-commits -o json > lost.json",
		Args:    cobra.NoArgs,
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
			damaged, leader, err := readDamaged(ctx, c)
			if err != nil {
				return err
			}
			found := findLostCommits(damaged, leader, participant)
			found.Warnings = append(found.Warnings, pauseWarnings(ctx, c, participant)...)
			if len(found.Commits) == 0 {
				if err := requireKnown(ctx, env, c, participant); err != nil {
					return err
				}
			}
			if env.Out.IsJSON() {
				env.Out.Object(found)
			} else {
				found.show(env, participant)
			}
			return nil
		}),
	}
	cmd.Flags().StringVar(&participant, "participant", "", "list only the commits that this `participant` has lost")
	return cmd
}

// readDamaged returns all damaged transactions, and then the leader's view, which is nil if it is not available.
func readDamaged(ctx context.Context, c *client.Client) (damaged []*decreev1.Transaction, leader *decreev1.View, err error) {
	for t, err := range c.List(ctx, client.Filter{Damaged: true}) {
		if err != nil {
			return nil, nil, err
		}
		damaged = append(damaged, t)
	}
	views, _ := cli.Request(ctx, cli.NodeTimeout, c.Views) // The list is useful without them, and gets a warning.
	if i := slices.IndexFunc(views, (*decreev1.View).GetLeading); i >= 0 {
		leader = views[i]
	}
	return damaged, leader, nil
}

// findLostCommits selects the commits that a participant has lost, or that any has lost if it is empty. It sorts damaged.
func findLostCommits(damaged []*decreev1.Transaction, leader *decreev1.View, participant string) lostCommits {
	found := lostCommits{Commits: []lostCommit{}, Batches: []string{}, Warnings: incompleteness(leader, len(damaged), participant)}
	slices.SortFunc(damaged, inDecisionOrder)
	hasMembers := map[string]bool{}
	for _, t := range damaged {
		var branches []lostBranch
		for _, b := range t.GetBranches() {
			if troubles.LostCommit(t, b) && (participant == "" || b.GetParticipant() == participant) {
				branches = append(branches, lostBranch{b.GetNumber(), b.GetParticipant(), b.GetReceipt() == decreev1.Receipt_RECEIPT_HEURISTIC_ABORT})
			}
		}
		switch {
		case len(branches) == 0:
		case troubles.IsBatch(t):
			found.Batches = append(found.Batches, t.GetTxid())
		default:
			found.Commits = append(found.Commits, newLostCommit(t, branches, leader.GetStatus().GetRestoration()))
			hasMembers[t.GetBatch()] = true
		}
	}
	if alone := slices.DeleteFunc(slices.Clone(found.Batches), func(txid string) bool { return hasMembers[txid] }); len(alone) > 0 {
		found.Warnings = append(found.Warnings, fmt.Sprintf("no member is listed for %d of the damaged batches; "+
			"unless you have already repaired them, look for them with decree tx show %s", len(alone), alone[0]))
	}
	return found
}

// inDecisionOrder compares two decided transactions. One log entry can hold several decisions. Those transactions
// held their locks at the same time, so their order matters only within a batch, whose members run in txid order.
func inDecisionOrder(a, b *decreev1.Transaction) int {
	x, y := a.GetDecided(), b.GetDecided()
	return cmp.Or(cmp.Compare(x.GetEpoch(), y.GetEpoch()), cmp.Compare(x.GetIndex(), y.GetIndex()),
		strings.Compare(a.GetBatch(), b.GetBatch()), strings.Compare(a.GetTxid(), b.GetTxid()))
}

// incompleteness returns the reasons why a list that was made from some damaged transactions may lack commits.
func incompleteness(leader *decreev1.View, damaged int, participant string) []string {
	const prefix = "the list may be incomplete, because "
	if leader == nil {
		return []string{prefix + "the leader could not be asked whether it is still checking for lost commits; see decree status"}
	}
	warnings := []string{}
	if status := leader.GetStatus(); status.GetCaller().GetLimited() {
		warnings = append(warnings, "the access file may hide the commits and results of other participants")
	} else if status.GetDamaged() != uint64(damaged) {
		warnings = append(warnings, prefix+"the damage changed meanwhile or the node is behind the leader; run the command again")
	}
	for _, l := range leader.GetLoads() {
		switch name := l.GetParticipant(); {
		case participant != "" && name != participant:
		case l.GetCommitCheckError() != "":
			warnings = append(warnings, prefix+"decree cannot check "+name+": "+troubles.Cause(l.GetCommitCheckError()))
		case l.GetCheckingCommits():
			warnings = append(warnings, prefix+"decree is still checking "+name+"; wait for that with decree participant verify "+name)
		}
	}
	return warnings
}

// pauseWarnings names the paused databases, which decree checks only on request.
func pauseWarnings(ctx context.Context, c *client.Client, participant string) (warnings []string) {
	registered, _ := cli.Request(ctx, cli.NodeTimeout, c.Participants) // The caller's role may not list them.
	for _, p := range registered {
		if name := p.GetName(); p.GetPausedSince() != nil && (participant == "" || name == participant) {
			warnings = append(warnings, "the list may be incomplete, because "+name+" is paused; if it is a database, check it with decree participant verify "+name)
		}
	}
	return warnings
}

func newLostCommit(t *decreev1.Transaction, branches []lostBranch, restored *decreev1.Restoration) lostCommit {
	c := lostCommit{
		TxID: t.GetTxid(), Key: t.GetKey(), Owner: t.GetOwner(), Decided: cli.AsTime(t.GetDecided().GetTime()), Batch: t.GetBatch(),
		Branches: branches, Results: map[string]any{},
	}
	var texts []string
	for _, b := range t.GetBranches() {
		if result := b.GetResult(); len(result) > 0 {
			texts = append(texts, b.GetParticipant()+": "+string(result))
			if c.Results[b.GetParticipant()] = result; json.Valid(result) && utf8.Valid(result) {
				c.Results[b.GetParticipant()] = json.RawMessage(result)
			}
		}
	}
	c.resultsText = strings.Join(texts, "; ")
	if t.GetBranchesUnknown() || decidedAgain(t, restored) {
		c.Unknown = []string{"order", "results"}
		if t.GetBranchesUnknown() && t.GetKey() == "" {
			c.Unknown = append(c.Unknown, "key")
		}
	}
	return c
}

// decidedAgain reports whether a transaction was undecided in the backup of a restore. Its original decision
// was lost, together with the results. r may be nil.
func decidedAgain(t *decreev1.Transaction, r *decreev1.Restoration) bool {
	staged, decided := t.GetStaged(), t.GetDecided()
	return r.GetLostUntil() != nil && staged.GetEpoch() < decided.GetEpoch() &&
		staged.GetTime().AsTime().Before(r.GetLostUntil().AsTime()) && decided.GetTime().AsTime().After(r.GetLostSince().AsTime())
}

func (l lostCommits) show(env *cli.Env, participant string) {
	defer env.WarnAll(l.Warnings)
	if len(l.Commits) == 0 {
		env.Out.Linef("decree knows of no lost commits to repair.")
		return
	}
	env.Out.Table(l.table())
	env.Out.Linef("\n%s to repair, oldest decision first.", cli.Plural(len(l.Commits), "commit"))
	if slices.ContainsFunc(l.Commits, func(c lostCommit) bool { return len(c.Unknown) > 0 }) {
		env.Out.Linef("A restore of the cluster lost the records of the commits marked \"?\". Take their order and what is unknown from your own records.")
	}
	if slices.ContainsFunc(l.Commits, func(c lostCommit) bool {
		return slices.ContainsFunc(c.Branches, func(b lostBranch) bool { return !b.Certain })
	}) {
		env.Out.Linef("Look for the changes marked \"maybe\" before you apply them again. If a dump was loaded while they ran, look for the others too.")
	}
	if n := len(l.Batches); n > 0 {
		env.Out.Linef("The batches that held them (%d) are damaged too, but have no changes of their own.", n)
	}
	env.Out.Linef("After the repair, run decree delivery resolve --participant %s --state damaged --as decided --reason TEXT", cmp.Or(participant, "NAME"))
}

// table has the column OWNER only if a commit has one, because two owners can use the same key.
func (l lostCommits) table() (header []string, rows [][]string) {
	header = []string{"ORDER", "TXID", "DECIDED", "LOST AT", "OWNER", "KEY", "RESULTS"}
	for i, c := range l.Commits {
		var at []string
		for _, b := range c.Branches {
			if at = append(at, b.Participant); !b.Certain {
				at[len(at)-1] += " (maybe)"
			}
		}
		order, key, results := strconv.Itoa(i+1), c.Key, c.resultsText
		if len(c.Unknown) > 0 {
			order, results = "?", strings.TrimSpace("(unknown) "+results)
		}
		if slices.Contains(c.Unknown, "key") {
			key = "(unknown)"
		}
		rows = append(rows, []string{order, c.TxID, cli.FormatTime(c.Decided), strings.Join(at, ", "), c.Owner, key, results})
	}
	if owner := slices.Index(header, "OWNER"); !slices.ContainsFunc(l.Commits, func(c lostCommit) bool { return c.Owner != "" }) {
		header = slices.Delete(header, owner, owner+1)
		for i := range rows {
			rows[i] = slices.Delete(rows[i], owner, owner+1)
		}
	}
	return header, rows
}
