package troubles

import (
	"cmp"
	"fmt"
	"iter"
	"slices"
	"time"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// StuckAfter is how long a delivery can take before it needs an operator's attention. It is much
// longer than a participant's restart.
const StuckAfter = time.Minute

// Down reports whether transactions are waiting for a participant that is down. The Down field is
// not enough: it stays set after an operator has resolved every transaction, because no delivery is
// left to succeed.
func Down(l *decreev1.Load) bool { return l.GetDown() && l.GetUnfinished() > 0 }

// SetAside describes the deliveries to a participant that keep failing although it is up.
func SetAside(l *decreev1.Load) Trouble {
	subject := fmt.Sprintf("%d deliveries to %s keep", l.GetSetAside(), l.GetParticipant())
	if l.GetSetAside() == 1 {
		subject = "1 delivery to " + l.GetParticipant() + " keeps"
	}
	return Trouble{
		Kind: "delivery", Subject: l.GetParticipant(), Problem: subject + " failing: " + Cause(l.GetSetAsideError()) + ".",
		Lost:   "decree keeps retrying slowly.",
		Remedy: "To see what needs fixing, run decree delivery list --participant " + l.GetParticipant(),
	}
}

// HeldBack returns a sentence, with a leading space, about a transaction's messages and notifications that wait
// for a database. It is empty if there are none.
func HeldBack(t *decreev1.Transaction) string {
	var names []string
	for _, b := range t.GetBranches() {
		if b.GetWaitsForDatabase() {
			names = append(names, b.GetParticipant())
		}
	}
	if len(names) == 0 {
		return ""
	}
	return " The delivery to " + And(names) + " waits until the databases have the commit."
}

// Stranded describes a message or notification that waits for a database whose branch was resolved as aborted.
// Only an operator can end that wait.
func Stranded(t *decreev1.Transaction) (Trouble, bool) {
	branches := t.GetBranches()
	held := slices.IndexFunc(branches, (*decreev1.Branch).GetWaitsForDatabase)
	lost := slices.IndexFunc(branches, func(b *decreev1.Branch) bool { return b.GetResolved() == decreev1.Outcome_OUTCOME_ABORTED })
	if held < 0 || lost < 0 {
		return Trouble{}, false
	}
	name := fmt.Sprintf("%s/%d", t.GetTxid(), branches[held].GetNumber())
	return Trouble{
		Kind: "transaction", Subject: t.GetTxid(),
		Problem: "The delivery to " + branches[held].GetParticipant() + " is held back, because the branch at " + branches[lost].GetParticipant() + " was resolved as aborted.",
		Lost:    "It may announce a change that does not exist.",
		Remedy:  "Discard it with decree delivery resolve " + name + " --as decided --reason TEXT, or send it anyway with decree delivery resend " + name,
	}, true
}

// requests counts transactions as their clients do. decree runs a keyed request again after an abort, and adds a
// transaction for each batch. The zero value is empty.
type requests struct {
	keys             map[[2]string]bool // by owner and key
	unkeyed, batches int
}

func (r *requests) add(t *decreev1.Transaction) {
	switch {
	case IsBatch(t):
		r.batches++
	case t.GetKey() == "":
		r.unkeyed++
	default:
		if r.keys == nil {
			r.keys = map[[2]string]bool{}
		}
		r.keys[[2]string{t.GetOwner(), t.GetKey()}] = true
	}
}

// count includes the batches only if nothing else is waiting.
func (r *requests) count() int { return cmp.Or(len(r.keys)+r.unkeyed, r.batches) }

// Stuck returns one Trouble for all transactions whose delivery has taken StuckAfter or longer,
// except those with a participant that has already been reported. This catches a participant that
// rejects one commit and accepts the others, which never counts as down.
func Stuck(delivering iter.Seq[*decreev1.Transaction], reported func(participant string) bool, now time.Time) []Trouble {
	var (
		oldest  string
		longest time.Duration
		waiting requests
	)
	for t := range delivering {
		waited := now.Sub(t.GetDecided().GetTime().AsTime())
		if waited < StuckAfter || slices.ContainsFunc(t.GetBranches(), func(b *decreev1.Branch) bool { return reported(b.GetParticipant()) }) {
			continue
		}
		if waiting.add(t); waited > longest {
			oldest, longest = t.GetTxid(), waited
		}
	}
	n := waiting.count()
	if n == 0 {
		return nil
	}
	problem := "A transaction has been waiting for a participant for " + roughDuration(longest) + "."
	if n > 1 {
		problem = fmt.Sprintf("%d transactions are waiting for a participant, the oldest for %s.", n, roughDuration(longest))
	}
	return []Trouble{{
		Kind: "transaction", Subject: oldest, Problem: problem,
		Lost: "The decisions are stored.", Remedy: "To see which participant needs fixing, run decree tx show " + oldest,
	}}
}
