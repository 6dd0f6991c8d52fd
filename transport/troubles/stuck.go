package troubles

import (
	"fmt"
	"iter"
	"slices"
	"time"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// StuckAfter is how long a delivery may take before somebody should look at it: many times
// what a participant's restart takes.
const StuckAfter = time.Minute

// Down reports whether transactions wait for a participant that takes no delivery. A load alone
// stays down after an operator has resolved them all, since no delivery is left to succeed.
func Down(l *decreev1.Load) bool { return l.GetDown() && l.GetUnfinished() > 0 }

// Stuck has one trouble for the transactions, of those that are being delivered, which wait for
// long and for no participant that is told already. A participant that refuses one commit and
// takes the others never counts as down.
func Stuck(delivering iter.Seq[*decreev1.Transaction], told func(participant string) bool, now time.Time) []Trouble {
	var (
		oldest  string
		longest time.Duration
		n       int
	)
	for t := range delivering {
		waited := now.Sub(t.GetDecided().GetTime().AsTime())
		if waited < StuckAfter || slices.ContainsFunc(t.GetBranches(), func(b *decreev1.Branch) bool { return told(b.GetParticipant()) }) {
			continue
		}
		if n++; waited > longest {
			oldest, longest = t.GetTxid(), waited
		}
	}
	if n == 0 {
		return nil
	}
	problem := "A transaction has waited for a participant for " + spoken(longest) + "."
	if n > 1 {
		problem = fmt.Sprintf("%d transactions wait for a participant, the oldest for %s.", n, spoken(longest))
	}
	return []Trouble{{
		Kind: "transaction", Subject: oldest, Problem: problem,
		Lost: "Nothing is lost: what was decided stands.", Remedy: "See whom to mend: decree tx show " + oldest,
	}}
}
