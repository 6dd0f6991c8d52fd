package tx

import (
	"context"
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/decree-tx/decree/cmd/internal/cli"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
	"github.com/decree-tx/decree/transport/troubles"
)

func showCommand(env *cli.Env) *cobra.Command {
	var key string
	cmd := &cobra.Command{
		Use:        "show TXID",
		SuggestFor: []string{"get", "describe", "info"},
		Short:      "show a transaction, its branches and its timeline",
		Example:    "  decree tx show 01890a5d-ac96-774b-bcce-b302099a8057\n  decree tx show --idempotency-key order-4711",
		Long: `Shows a transaction's state, its branches and a timeline of every prepare, vote, decision and
delivery attempt, as far as the reachable leaders recorded them. The timeline also shows which
branches waited for a lock or were prepared in order. You can shorten the txid to a prefix, or
to the short form that the web UI shows. It says what each waiting prepare waits for, and lists
the members of a batch. A submission that is not in the log yet needs its full txid or its key.`,
		Args: func(cmd *cobra.Command, args []string) error {
			if cmd.Flags().Changed(cli.IdempotencyKeyFlag) || cmd.Flags().Changed(certKeyFlag) {
				return cobra.MaximumNArgs(1)(cmd, args)
			}
			return cobra.ExactArgs(1)(cmd, args)
		},
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			txid := strings.Join(args, "")
			if (txid == "") == (key == "") {
				return cli.Usagef("specify either a TXID or --%s", cli.IdempotencyKeyFlag)
			}
			if key != "" {
				var err error
				if txid, err = lastRun(ctx, c, key); err != nil {
					return err
				}
			}
			txid, err := expandTxID(ctx, c, txid)
			if err != nil {
				return err
			}
			response, err := timelineOf(ctx, c, txid)
			if err != nil {
				return err
			}
			if env.Out.IsJSON() {
				whole, err := timelineJSON(response)
				if err != nil {
					return err
				}
				env.Out.Object(whole)
				return nil
			}
			showTransaction(env, response, verdictOf(response))
			showTimeline(env, response)
			return nil
		}),
	}
	registerKey(env, cmd, &key, "show the latest transaction submitted with this idempotency `key`")
	return cmd
}

// shortened matches a txid prefix, or a txid as the web UI abbreviates it: 01a2a84b…13cf1c.
var shortened = regexp.MustCompile(`^([0-9a-f]{8}[0-9a-f-]{0,27})(?:(?:…|\.\.\.)([0-9a-f]{1,12}))?$`)

// maxSearched bounds the number of transactions searched for an abbreviated txid.
const maxSearched = 10_000

// expandTxID expands an abbreviated txid. It returns typed unchanged if nothing matches.
func expandTxID(ctx context.Context, c *client.Client, typed string) (string, error) {
	parts := shortened.FindStringSubmatch(typed)
	if parts == nil {
		return typed, nil
	}
	found, read := []string{}, 0
	for t, err := range c.List(ctx, client.Filter{}) {
		if err != nil {
			return "", err
		}
		txid := t.GetTxid()
		if read++; read > maxSearched || txid < parts[1] { // The list is sorted newest first.
			break
		}
		if strings.HasPrefix(txid, parts[1]) && strings.HasSuffix(txid, parts[2]) {
			found = append(found, txid)
		}
	}
	switch len(found) {
	case 0:
		return typed, nil
	case 1:
		return found[0], nil
	default:
		return "", cli.Usagef("%s is ambiguous: it matches %d transactions, such as %s and %s", typed, len(found), found[0], found[1])
	}
}

// lastRun finds the most recent transaction that was submitted with a key.
func lastRun(ctx context.Context, c *client.Client, key string) (txid string, err error) {
	for t, err := range c.List(ctx, client.Filter{Key: key, Unstaged: true}) {
		return t.GetTxid(), err
	}
	return "", fmt.Errorf("%w: the cluster has no transaction with the key %q; the key was never used, has expired, or was lost when the cluster was restored", client.ErrNotFound, key)
}

func showTransaction(env *cli.Env, response *decreev1.GetTimelineResponse, v troubles.Trouble) {
	t, kind := response.GetTransaction(), "one-shot"
	if t.GetInteractive() {
		kind = "interactive"
	}
	if t.GetBranchesUnknown() {
		kind = "recovered"
	}
	batch := t.GetBatch()
	if batch != "" && batch == t.GetTxid() {
		kind, batch = "batch", ""
	}
	retry := ""
	if t.GetReason() != nil {
		retry = retryText(t.GetReason().GetRetry(), t.GetReason().GetNoRerun())
	}
	lines := []string{
		"txid", t.GetTxid(),
		"key", t.GetKey(),
		"owner", t.GetOwner(),
		"state", stateText(t.GetState()),
		"kind", kind,
		"batch", batch,
		"timeout", t.GetTimeout().AsDuration().String(),
		"reason", reasonText(t.GetReason()),
		"values", string(t.GetReason().GetValues()),
		"retry", retry,
		"damage", cli.DamageText(t.GetDamage()),
		"staged", stampText(t.GetStaged()),
		"decided", stampText(t.GetDecided()),
		"finished", stampText(t.GetFinished()),
	}
	for _, label := range labelTexts(t.GetLabels()) {
		lines = append(lines, "label", label)
	}
	for _, b := range t.GetBranches() {
		lines = append(lines, resultLine(b.GetParticipant(), b.GetResult())...)
	}
	for _, member := range response.GetMembers() {
		lines = append(lines, "member", member)
	}
	if response.GetMembersPartial() {
		lines = append(lines, "note", "there may be more members, because only the transactions closest in time were searched")
	}
	if v.Problem != "" {
		env.Out.Trouble(v)
		env.Out.Linef("")
	}
	env.Out.Fields(lines...)
	if len(t.GetBranches()) == 0 {
		return
	}
	var rows [][]string
	for _, b := range t.GetBranches() {
		if b.GetParticipant() == "" {
			continue // The branch with this number has not been found since a restore.
		}
		next := nextText(b.GetNextAttempt())
		if b.GetWaitsForDatabase() {
			next = "after the database"
		}
		rows = append(rows, []string{
			strconv.Itoa(int(b.GetNumber())), b.GetParticipant(), cli.EnumName(b.GetVote()), endText(b),
			positive(b.GetAttempts()), next, b.GetLastError(),
		})
	}
	env.Out.Linef("")
	env.Out.Table([]string{"BRANCH", "PARTICIPANT", "VOTE", "RECEIPT", "ATTEMPTS", "NEXT", "LAST ERROR"}, rows)
}

// endText describes how a branch ended: the participant's receipt and any operator's resolution.
func endText(b *decreev1.Branch) string {
	if r := resolvedText(b.GetResolved()); r != "" {
		return strings.TrimPrefix(cli.EnumName(b.GetReceipt())+", resolved "+r, ", ")
	}
	if b.GetUnconfirmed() {
		return "unconfirmed"
	}
	return cli.EnumName(b.GetReceipt())
}

func stateText(s decreev1.State) string {
	switch s {
	case decreev1.State_STATE_COMMITTING:
		return "committing (committed, delivery pending)"
	case decreev1.State_STATE_ABORTING:
		return "aborting (aborted, delivery pending)"
	default:
		return cli.EnumName(s)
	}
}

func reasonText(r *decreev1.AbortReason) string {
	if r.GetCode() == decreev1.AbortCode_ABORT_CODE_UNSPECIFIED {
		return ""
	}
	s := cli.EnumName(r.GetCode())
	if r.GetParticipant() != "" {
		s += " by " + r.GetParticipant()
	}
	if r.GetDetail() != "" {
		s += ": " + r.GetDetail()
	}
	return s
}

func stampText(s *decreev1.Stamp) string {
	if s.GetIndex() == 0 {
		return ""
	}
	return fmt.Sprintf("%s (entry %d, epoch %d)", cli.FormatTime(cli.AsTime(s.GetTime())), s.GetIndex(), s.GetEpoch())
}

func nextText(t *timestamppb.Timestamp) string {
	if t == nil {
		return ""
	}
	return cli.FormatTime(t.AsTime())
}

func positive(n uint32) string {
	if n == 0 {
		return ""
	}
	return strconv.Itoa(int(n))
}
