package main

import (
	"context"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/timestamppb"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

func (p *program) showCommand() *cobra.Command {
	var key string
	cmd := &cobra.Command{
		Use:        "show TXID",
		SuggestFor: []string{"get", "describe", "info"},
		Short:      "show a transaction, its branches and its timeline",
		Example:    "  decree tx show 01890a5d-ac96-774b-bcce-b302099a8057\n  decree tx show --idempotency-key order-4711",
		Long: `Shows what the log holds of a transaction, each branch, and how it came to where it is:
when each prepare left, who voted when, when it was decided, and every attempt to deliver
that, as far as the leaders that can be asked remember it. The timeline also shows which
branches waited for a lock or were prepared in order. A txid may be shortened, to its
beginning or as the page has it.`,
		Args: func(cmd *cobra.Command, args []string) error {
			if cmd.Flags().Changed(keyFlag) || cmd.Flags().Changed(certKeyFlag) {
				return cobra.MaximumNArgs(1)(cmd, args)
			}
			return cobra.ExactArgs(1)(cmd, args)
		},
		RunE: p.connected(func(ctx context.Context, c *client.Client, args []string) error {
			txid := strings.Join(args, "")
			if (txid == "") == (key == "") {
				return usagef("want a TXID or --%s, and not both", keyFlag)
			}
			if key != "" {
				var err error
				if txid, err = lastRun(ctx, c, key); err != nil {
					return err
				}
			}
			txid, err := unshortened(ctx, c, txid)
			if err != nil {
				return err
			}
			told, err := timelineOf(ctx, c, txid)
			if err != nil {
				return err
			}
			if p.out.format == formatJSON {
				whole, err := timelineJSON(told)
				if err != nil {
					return err
				}
				p.out.object(whole)
				return nil
			}
			p.showTransaction(told.GetTransaction())
			p.showTimeline(told)
			return nil
		}),
	}
	p.registerKey(cmd, &key, "the last transaction that was submitted with this `name`")
	return cmd
}

// shortened is a txid as the page shows it, 01a2a84b…13cf1c, or its beginning.
var shortened = regexp.MustCompile(`^([0-9a-f]{8}[0-9a-f-]{0,27})(?:(?:…|\.\.\.)([0-9a-f]{1,12}))?$`)

// mostSearched bounds the transactions among which a shortened txid is looked for.
const mostSearched = 10_000

// unshortened finds the txid that somebody has copied from the page. What it can't find stays as
// it is.
func unshortened(ctx context.Context, c *client.Client, typed string) (string, error) {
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
		if read++; read > mostSearched || txid < parts[1] { // the youngest come first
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
		return "", usagef("%s stands for %d transactions, such as %s and %s", typed, len(found), found[0], found[1])
	}
}

// lastRun finds the youngest transaction that was submitted with a key.
func lastRun(ctx context.Context, c *client.Client, key string) (txid string, err error) {
	for t, err := range c.List(ctx, client.Filter{Key: key}) {
		return t.GetTxid(), err
	}
	return "", fmt.Errorf("%w: nothing was submitted with the key %q", client.ErrNotFound, key)
}

func (p *program) showTransaction(t *decreev1.Transaction) {
	kind := "one-shot"
	if t.GetInteractive() {
		kind = "interactive"
	}
	retry := ""
	if t.GetReason() != nil {
		retry = yesNo(t.GetReason().GetRetry())
	}
	lines := []string{
		"txid", t.GetTxid(),
		"key", t.GetKey(),
		"state", stateText(t.GetState()),
		"kind", kind,
		"timeout", t.GetTimeout().AsDuration().String(),
		"reason", reasonText(t.GetReason()),
		"retry", retry,
		"damage", damageText(t.GetDamage()),
		"staged", stampText(t.GetStaged()),
		"decided", stampText(t.GetDecided()),
		"finished", stampText(t.GetFinished()),
	}
	for _, b := range t.GetBranches() {
		lines = append(lines, resultLine(b.GetParticipant(), b.GetResult())...)
	}
	if v := verdict(t, time.Now()); v.Problem != "" {
		p.tell(v)
		p.out.linef("")
	}
	p.out.fields(lines...)
	if len(t.GetBranches()) == 0 {
		return
	}
	var rows [][]string
	for _, b := range t.GetBranches() {
		rows = append(rows, []string{
			strconv.Itoa(int(b.GetNumber())), b.GetParticipant(), word(b.GetVote()), endText(b),
			positive(b.GetAttempts()), nextText(b.GetNextAttempt()), b.GetLastError(),
		})
	}
	p.out.linef("")
	p.out.table([]string{"BRANCH", "PARTICIPANT", "VOTE", "RECEIPT", "ATTEMPTS", "NEXT", "LAST ERROR"}, rows)
}

// endText is how phase two ended in a branch, by its participant or an operator.
func endText(b *decreev1.Branch) string {
	if r := resolvedText(b.GetResolved()); r != "" {
		return strings.TrimPrefix(word(b.GetReceipt())+", resolved "+r, ", ")
	}
	return word(b.GetReceipt())
}

// word is an enum value in small letters: STATE_COMMITTED is committed. The zero value is
// empty.
func word(e protoreflect.Enum) string {
	value := e.Descriptor().Values().ByNumber(e.Number())
	if e.Number() == 0 {
		return ""
	}
	if value == nil {
		return strconv.Itoa(int(e.Number())) // of a newer server
	}
	// Every value begins with the enum's name: ABORT_CODE_VOTE, of AbortCode.
	zero := string(e.Descriptor().Values().ByNumber(0).Name())
	prefix := strings.TrimSuffix(zero, "UNSPECIFIED")
	name := strings.TrimPrefix(string(value.Name()), prefix)
	return strings.ToLower(strings.ReplaceAll(name, "_", "-"))
}

func stateText(s decreev1.State) string {
	switch s {
	case decreev1.State_STATE_COMMITTING:
		return "committing (committed, delivery pending)"
	case decreev1.State_STATE_ABORTING:
		return "aborting (aborted, delivery pending)"
	default:
		return word(s)
	}
}

func reasonText(r *decreev1.AbortReason) string {
	if r.GetCode() == decreev1.AbortCode_ABORT_CODE_UNSPECIFIED {
		return ""
	}
	s := word(r.GetCode())
	if r.GetParticipant() != "" {
		s += " by " + r.GetParticipant()
	}
	if r.GetDetail() != "" {
		s += ": " + r.GetDetail()
	}
	return s
}

func damageText(r decreev1.Receipt) string {
	if r < decreev1.Receipt_RECEIPT_HEURISTIC_COMMIT {
		return ""
	}
	return "DAMAGED: " + word(r)
}

func stampText(s *decreev1.Stamp) string {
	if s.GetIndex() == 0 {
		return ""
	}
	return fmt.Sprintf("%s (entry %d, epoch %d)", shortTime(asTime(s.GetTime())), s.GetIndex(), s.GetEpoch())
}

func nextText(t *timestamppb.Timestamp) string {
	if t == nil {
		return ""
	}
	return shortTime(t.AsTime())
}

func asTime(t *timestamppb.Timestamp) time.Time {
	if t == nil {
		return time.Time{}
	}
	return t.AsTime()
}

func positive(n uint32) string {
	if n == 0 {
		return ""
	}
	return strconv.Itoa(int(n))
}
