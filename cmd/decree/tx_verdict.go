package main

import (
	"cmp"
	"context"
	"regexp"
	"slices"
	"strings"
	"time"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
	"github.com/decree-tx/decree/transport/troubles"
)

// verdict says of a transaction that waits, or is damaged, what is wrong, whether anything is
// lost, and what to do, as the page does (transport/web/static/verdict.js). Its problem is empty
// where there is nothing to say.
func verdict(t *decreev1.Transaction, now time.Time) trouble {
	for _, damage := range troubles.Damage(t) {
		return trouble{damage, client.ErrDamaged}
	}
	switch t.GetState() {
	case decreev1.State_STATE_ACTIVE:
		return undecided("Its application adds branches", t, now)
	case decreev1.State_STATE_PREPARING:
		silent := namesOf(t, func(b *decreev1.Branch) bool { return b.GetVote() == decreev1.Vote_VOTE_UNSPECIFIED })
		if len(silent) == 0 {
			return undecided("Every vote is there, and the decision is being written", t, now)
		}
		return undecided("The vote of "+troubles.And(silent)+" is awaited", t, now)
	case decreev1.State_STATE_COMMITTING:
		return undelivered(t, now, "commit", "committed")
	case decreev1.State_STATE_ABORTING:
		return undelivered(t, now, "abort", "rolled back")
	default:
		return trouble{}
	}
}

func undecided(what string, t *decreev1.Transaction, now time.Time) trouble {
	return trouble{Trouble: troubles.Trouble{
		Problem: what + ", for " + lasted(now.Sub(asTime(t.GetStaged().GetTime()))) + ".",
		Lost:    "Nothing is changed yet.", Remedy: "It aborts by itself when its time is over.",
	}}
}

// undelivered names the participants that did not take a decision when they were told.
func undelivered(t *decreev1.Transaction, now time.Time, what, done string) trouble {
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
	found := trouble{Trouble: troubles.Trouble{Lost: "Nothing is lost: the decision to " + what + " stands.", Remedy: "Mend " + troubles.And(failing) + "; decree goes on by itself."}}
	not := " not " + done
	if troubles.Silent(cause) {
		not = " not answered"
		found.Remedy = "Start " + troubles.And(failing) + "; decree goes on by itself."
	}
	found.Problem = troubles.OneOrMore(failing, "has", "have") + not + " for " + lasted(now.Sub(asTime(t.GetDecided().GetTime())))
	if cause != "" {
		found.Problem += ": " + cause
	}
	found.Problem += "."
	if ended := namesOf(t, func(b *decreev1.Branch) bool { return b.GetReceipt() == decreev1.Receipt_RECEIPT_DONE }); len(ended) > 0 {
		found.Lost = "Nothing is lost: " + troubles.OneOrMore(ended, "has ", "have ") + done + "."
	}
	return found
}

// confirmTime is more than the log takes to learn that every branch has acknowledged.
const confirmTime = 5 * time.Second

func overdue(t *decreev1.Transaction, now time.Time) bool {
	return t.GetDecided() != nil && now.Sub(asTime(t.GetDecided().GetTime())) > confirmTime
}

// unconfirmed is the verdict where no failure is known: a call hangs, or a follower tells, which
// may not know who has acknowledged.
func unconfirmed(t *decreev1.Transaction, now time.Time, what string) trouble {
	owed := namesOf(t, func(b *decreev1.Branch) bool {
		return b.GetReceipt() == decreev1.Receipt_RECEIPT_UNSPECIFIED && b.GetResolved() == 0 && b.GetVote() != decreev1.Vote_VOTE_READ_ONLY
	})
	if len(owed) == 0 || !overdue(t, now) {
		return trouble{} // it is on its way
	}
	return trouble{Trouble: troubles.Trouble{
		Problem: strings.Join(owed, " or ") + " is still to confirm the " + what + ", for " + lasted(now.Sub(asTime(t.GetDecided().GetTime()))) + ".",
		Lost:    "Nothing is lost: the decision to " + what + " stands.", Remedy: "decree goes on by itself.",
	}}
}

// retried reports a branch whose delivery has failed, and is tried again.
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

// lasted is a time as people say it: 8m, and not 8m0s.
func lasted(d time.Duration) string {
	return emptyUnits.ReplaceAllString(max(d, time.Second).Round(time.Second).String(), "$1")
}

// addFailures completes a list with what the leader knows, since any node may have told it: of
// participants that fail, the branches that they still owe an answer. Who may not ask does without.
func addFailures(ctx context.Context, c *client.Client, listed []*decreev1.Transaction) {
	late := func(t *decreev1.Transaction) bool {
		return slices.Contains(deliveringStates, t.GetState()) && time.Since(asTime(t.GetDecided().GetTime())) > time.Second
	}
	if !slices.ContainsFunc(listed, late) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, minLookTime)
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

// listedVerdict is what a list has room for; empty of what waits for no participant.
func listedVerdict(t *decreev1.Transaction, now time.Time) string {
	if t.GetDecided() == nil || t.GetFinished() != nil {
		return ""
	}
	return strings.TrimSuffix(verdict(t, now).Problem, ".")
}
