package tx

import (
	"cmp"
	"context"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/decree-tx/decree/cmd/internal/cli"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
	"github.com/decree-tx/decree/transport/troubles"
)

// verdict diagnoses a waiting or damaged transaction: what is wrong, whether anything is lost, and
// what to do. It mirrors the web UI (transport/web/static/verdict.js). Problem is empty if nothing
// is wrong.
func verdict(t *decreev1.Transaction, now time.Time) troubles.Trouble {
	for _, damage := range troubles.Damage(t) {
		return damage
	}
	if stranded, ok := troubles.Stranded(t); ok {
		return stranded
	}
	waits := prepareWaits(t)
	switch t.GetState() {
	case decreev1.State_STATE_ACTIVE:
		return undecided(waits+"The transaction has been open", t, now)
	case decreev1.State_STATE_PREPARING:
		if silent := namesOf(t, func(b *decreev1.Branch) bool { return b.GetVote() == 0 && b.GetWaitsFor() == "" }); len(silent) > 0 {
			waits = "Waiting for " + troubles.And(silent) + " to vote. " + waits
		}
		if t.GetStaged() == nil {
			return troubles.Trouble{Problem: waits + "The transaction is not in the log yet.", Lost: "Nothing has been committed yet.", Remedy: "It is refused or aborted if it cannot finish in time."}
		}
		return undecided(cmp.Or(waits, "All votes are in. ")+"The transaction has been undecided", t, now)
	case decreev1.State_STATE_COMMITTING:
		return undelivered(t, now, "commit", "committed")
	case decreev1.State_STATE_ABORTING:
		return undelivered(t, now, "abort", "rolled back")
	}
	if gone := namesOf(t, (*decreev1.Branch).GetUnconfirmed); len(gone) > 0 {
		return troubles.Trouble{
			Problem: "The commit at " + troubles.And(gone) + " is unconfirmed, because no instance acknowledged it before the branch was gone.",
			Lost:    "It counts as committed, as \"missing: committed\" allows.", Remedy: "No action is needed, unless the resource has lost data.",
		}
	}
	return troubles.Trouble{}
}

// prepareWaits returns one sentence, with a trailing space, for each reason why prepares have not been sent.
func prepareWaits(t *decreev1.Transaction) (waits string) {
	seen := map[string]bool{"": true}
	for _, b := range t.GetBranches() {
		why := b.GetWaitsFor()
		if seen[why] {
			continue
		}
		seen[why] = true
		if names := namesOf(t, func(other *decreev1.Branch) bool { return other.GetWaitsFor() == why }); len(names) == 1 {
			waits += "The prepare at " + names[0] + " waits for " + why + ". "
		} else {
			waits += "The prepares at " + troubles.And(names) + " wait for " + why + ". "
		}
	}
	return waits
}

// diagnose is verdict, except while the log is in doubt and for a commit that was recovered.
func diagnose(ctx context.Context, c *client.Client, t *decreev1.Transaction) troubles.Trouble {
	if t.GetFinished() == nil {
		status, _ := cli.Request(ctx, cli.NodeTimeout, c.Status) // The transaction's own state is worth showing without it.
		if status.GetLostLog().GetHalted() {
			return troubles.Trouble{Problem: "The cluster has halted.", Lost: "This transaction may have gone further than the log shows.", Remedy: "Run decree status"}
		}
		if len(status.GetLostLog().GetUnread()) > 0 && t.GetDecided() == nil {
			return troubles.Trouble{
				Problem: "It is undecided, and a database may have commits that the log lacks.",
				Lost:    "If it began before the nodes restarted, it does not abort until that is ruled out.", Remedy: "Run decree status",
			}
		}
	}
	if v := verdict(t, time.Now()); v.Problem != "" || !t.GetBranchesUnknown() {
		return v
	}
	return troubles.Trouble{
		Problem: "This commit was recovered after its record was lost, so it may have more branches than decree has found.",
		Lost:    "decree commits its prepared branches, but sends no forgotten requests or messages.", Remedy: "See decree cluster recovery-report",
	}
}

func undecided(what string, t *decreev1.Transaction, now time.Time) troubles.Trouble {
	return troubles.Trouble{
		Problem: what + " for " + shortDuration(now.Sub(cli.AsTime(t.GetStaged().GetTime()))) + ".",
		Lost:    "Nothing has been committed yet.", Remedy: "It aborts automatically when its timeout expires.",
	}
}

// undelivered reports the participants to which delivery of the decision has failed.
func undelivered(t *decreev1.Transaction, now time.Time, what, done string) troubles.Trouble {
	failing := namesOf(t, retried)
	if len(failing) == 0 {
		return unconfirmed(t, now, what)
	}
	cause := ""
	for _, b := range t.GetBranches() {
		if cause == "" {
			cause = troubles.Cause(b.GetLastError())
		}
	}
	found := troubles.Trouble{Lost: "Nothing is lost: the decision to " + what + " is stored.", Remedy: "Fix " + troubles.And(failing) + "; decree retries automatically."}
	if strings.HasPrefix(cause, "no instance of the application") {
		found.Remedy = troubles.RunApplication(failing[0])
	} else if troubles.Silent(cause) {
		found.Remedy = "Start " + troubles.And(failing) + "; decree retries automatically."
	}
	// The time is the age of this decision. The participant may have been down for much longer.
	found.Problem = troubles.OneOrMore(failing, "has", "have") + " not confirmed the " + what + " decided " + shortDuration(now.Sub(cli.AsTime(t.GetDecided().GetTime()))) + " ago"
	if cause != "" {
		found.Problem += ": " + cause
	}
	found.Problem += "."
	if ended := namesOf(t, func(b *decreev1.Branch) bool { return b.GetReceipt() == decreev1.Receipt_RECEIPT_DONE }); len(ended) > 0 {
		found.Lost = "Nothing is lost: " + troubles.OneOrMore(ended, "has ", "have ") + done + "."
	}
	found.Lost += troubles.HeldBack(t)
	return found
}

// confirmTime is more than the log takes to learn that every branch has acknowledged.
const confirmTime = 5 * time.Second

func overdue(t *decreev1.Transaction, now time.Time) bool {
	return t.GetDecided() != nil && now.Sub(cli.AsTime(t.GetDecided().GetTime())) > confirmTime
}

// unconfirmed returns the diagnosis for when no failure is known. Either a call is hanging, or the
// response came from a follower, which may not know which participants have acknowledged.
func unconfirmed(t *decreev1.Transaction, now time.Time, what string) troubles.Trouble {
	owed := namesOf(t, func(b *decreev1.Branch) bool {
		return b.GetReceipt() == decreev1.Receipt_RECEIPT_UNSPECIFIED && b.GetResolved() == 0 && b.GetVote() != decreev1.Vote_VOTE_READ_ONLY
	})
	if len(owed) == 0 || !overdue(t, now) {
		return troubles.Trouble{} // Delivery is in progress.
	}
	return troubles.Trouble{
		Problem: strings.Join(owed, " or ") + " has not confirmed the " + what + " decided " + shortDuration(now.Sub(cli.AsTime(t.GetDecided().GetTime()))) + " ago.",
		Lost:    "Nothing is lost: the decision to " + what + " is stored.", Remedy: "decree retries automatically.",
	}
}

// retried reports whether a branch's delivery has failed and is being retried.
func retried(b *decreev1.Branch) bool {
	return b.GetReceipt() == decreev1.Receipt_RECEIPT_UNSPECIFIED && b.GetResolved() == 0 && (b.GetLastError() != "" || b.GetNextAttempt() != nil)
}

func namesOf(t *decreev1.Transaction, wanted func(*decreev1.Branch) bool) (names []string) {
	for _, b := range t.GetBranches() {
		if wanted(b) && !slices.Contains(names, b.GetParticipant()) {
			names = append(names, b.GetParticipant())
		}
	}
	return names
}

var emptyUnits = regexp.MustCompile(`([hm])0[ms](0s)?$`)

// shortDuration formats a duration without trailing zero units: 8m instead of 8m0s.
func shortDuration(d time.Duration) string {
	return emptyUnits.ReplaceAllString(max(d, time.Second).Round(time.Second).String(), "$1")
}

// addFailures annotates the unacknowledged branches of failing participants with information from
// the leader, because the list may have come from a follower. It does nothing if the caller lacks
// permission.
func addFailures(ctx context.Context, c *client.Client, listed []*decreev1.Transaction) {
	late := func(t *decreev1.Transaction) bool {
		return slices.Contains(cli.DeliveringStates, t.GetState()) && time.Since(cli.AsTime(t.GetDecided().GetTime())) > time.Second
	}
	if !slices.ContainsFunc(listed, late) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, cli.NodeTimeout)
	defer cancel()
	views, err := c.Views(ctx)
	if err != nil {
		return
	}
	failing := map[string]string{}
	for _, v := range views {
		for _, l := range v.GetLoads() {
			if l.GetFailures() > 0 {
				failing[l.GetParticipant()] = cmp.Or(l.GetLastError(), "no answer")
			}
		}
	}
	for _, t := range listed {
		for _, b := range t.GetBranches() {
			if late(t) && b.GetReceipt() == decreev1.Receipt_RECEIPT_UNSPECIFIED && b.GetVote() != decreev1.Vote_VOTE_READ_ONLY && b.GetLastError() == "" {
				b.LastError = failing[b.GetParticipant()]
			}
		}
	}
}

// listedVerdict returns a short diagnosis for a list row, or "" if the transaction is neither waiting
// for a participant nor unconfirmed.
func listedVerdict(t *decreev1.Transaction, now time.Time) string {
	if gone := namesOf(t, (*decreev1.Branch).GetUnconfirmed); len(gone) > 0 && t.GetFinished() != nil {
		return "unconfirmed at " + troubles.And(gone)
	}
	if t.GetDecided() == nil || t.GetFinished() != nil {
		return ""
	}
	return strings.TrimSuffix(verdict(t, now).Problem, ".")
}
