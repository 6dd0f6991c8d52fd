package demo

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/decree-tx/decree/cmd/internal/harness/bank"
	"github.com/decree-tx/decree/transport/client"
)

// audit waits for all work to finish, audits the bank and prints the results.
func (d *demo) audit(ctx context.Context) error {
	d.out.Say("waiting until every decision is delivered")
	settling, cancel := context.WithTimeout(ctx, timeout)
	d.bank.AwaitSettled(settling, nil) // what does not settle is found below
	cancel()
	ctx, cancel = context.WithTimeout(ctx, timeout)
	defer cancel()
	read, err := d.bank.Collect(ctx)
	if err != nil {
		return err
	}
	found := read.Audit(nil)
	found.Branches.Add(found.Prepared)
	var failovers []string
	for _, took := range d.failovers {
		failovers = append(failovers, took.Round(time.Millisecond).String())
	}
	wrong := 0
	d.out.Line("")
	for _, check := range []bank.Check{
		bank.NewCheck("answers", tally(read.Entries)+"; none unknown", found.Answers),
		bank.NewCheck("nodes", read.NodeNames()+" agree on the outcome of every transaction", found.Nodes),
		bank.NewCheck("participants", "every branch ended as decided; nothing is left prepared", found.Branches),
		bank.NewCheck("money", fmt.Sprintf("%d, the same as at the start; every balance matches the committed transfers", read.Total), found.Money),
		bank.NewCheck("failovers", fmt.Sprintf("%d leaders killed; the next response came after %s", len(failovers), strings.Join(failovers, " and ")), bank.Findings{}),
	} {
		wrong += check.Findings
		check.Print(nameWidth, d.out.Line)
	}
	if wrong > 0 {
		d.out.Line("\nFAILED: %d findings", wrong)
		return fmt.Errorf("%w: %d findings", ErrWrong, wrong)
	}
	d.out.Line("\nPASSED")
	return nil
}

// nameWidth is the column width for check names.
const nameWidth = 13

// tally counts the answers, and the reasons of those that aborted.
func tally(entries []bank.Entry) string {
	committed, aborted := 0, 0
	reasons := map[string]int{}
	for _, e := range entries {
		switch {
		case e.Committed():
			committed++
		case e.Err == nil:
			aborted++
			reasons[reason(e)]++
		}
	}
	var why []string
	for _, name := range []string{"insufficient funds", "no van today", "account busy", "other"} {
		if n := reasons[name]; n > 0 {
			why = append(why, fmt.Sprintf("%d %s", n, name))
		}
	}
	text := fmt.Sprintf("%d transactions: %d committed, %d aborted", len(entries), committed, aborted)
	if len(why) > 0 {
		text += " (" + strings.Join(why, ", ") + ")"
	}
	return text
}

// reason puts an abort into one of a few classes, for the tally only.
func reason(e bank.Entry) string {
	switch {
	case e.Expect == bank.MustAbort && e.Sim != nil:
		return "no van today"
	case e.Expect == bank.MustAbort:
		return "insufficient funds"
	case e.Result.Reason.Code == client.AbortVote:
		return "account busy"
	default:
		return "other"
	}
}
