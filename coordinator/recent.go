package coordinator

import (
	"slices"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/timeline"
	"github.com/decree-tx/decree/fsm/txn"
)

const (
	// recentKept is how many of a participant's latest transactions are considered.
	recentKept = 20
	// failingAfter is how many unanswered prepares in a row mark a participant as failing.
	failingAfter = 5
	// refusingAfter is the same for no votes. It is higher, because a healthy service may decline several
	// requests in a row.
	refusingAfter = 10
	// recoveredAfter successes in a row end a period of failures.
	recoveredAfter = 2
	// Failures stop being reported after twice the interval between the last two, within these bounds.
	minFailureAge, maxFailureAge = time.Minute, 15 * time.Minute
)

// recentResult is how one transaction went at one participant.
type recentResult uint8

const (
	recentSuccess    recentResult = iota
	recentRefusal                 // it voted no, and a retry would not help
	recentConflict                // it voted no because of a lock or a conflict
	recentUnanswered              // its prepare failed or timed out
)

// recentResults remembers how the latest transactions went at one participant, so that the
// traffic of other participants cannot hide its failures. Guarded by term.mu.
type recentResults struct {
	results   [recentKept]recentResult // the latest first
	count     int
	lastError string
	failedAt  time.Time
	interval  time.Duration // between the last two failures
}

func (r *recentResults) add(result recentResult) {
	copy(r.results[1:], r.results[:])
	r.results[0], r.count = result, min(r.count+1, recentKept)
}

func (r *recentResults) addFailure(result recentResult, detail string, now time.Time) {
	r.add(result)
	r.interval = min(now.Sub(r.failedAt), maxFailureAge)
	if r.failedAt.IsZero() {
		r.interval = 0
	}
	r.lastError, r.failedAt = detail, now
}

// failing returns how many of the latest transactions have failed, if nearly all of them have.
// Otherwise it returns zeros.
func (r *recentResults) failing(now time.Time) (failed, of int) {
	results := r.results[:r.count]
	if len(results) < failingAfter || now.Sub(r.failedAt) > min(max(2*r.interval, minFailureAge), maxFailureAge) ||
		slices.Max(results[:recoveredAfter]) == recentSuccess {
		return 0, 0
	}
	streak := 0
	for i, result := range results {
		if result != recentSuccess {
			if failed++; failed == i+1 {
				streak = failed
			}
		}
	}
	switch {
	case len(results) >= refusingAfter && failed*10 >= len(results)*9:
		return failed, len(results)
	case streak >= refusingAfter, slices.Min(results[:failingAfter]) == recentUnanswered:
		return streak, streak
	default:
		return 0, 0
	}
}

// mostlyRefused reports whether final no votes account for the latest n results. A run of unanswered prepares
// is a fault regardless of what came before it.
func (r *recentResults) mostlyRefused(n int) bool {
	refusals := 0
	for _, result := range r.results[:n] {
		if result == recentRefusal {
			refusals++
		}
	}
	return 2*refusals > n && slices.Min(r.results[:failingAfter]) != recentUnanswered
}

// noteResults records a decided transaction's result at each participant. It records nothing for a
// participant whose prepare was not sent, or was canceled because another one failed. mu is held.
func (d *txDrive) noteResults(tx *txn.Transaction, branches []timeline.PrepareSummary) {
	why := tx.Reason
	silent := func(b timeline.PrepareSummary) bool {
		return b.Sent && b.Vote != txn.VoteCommit && b.Vote != txn.VoteReadOnly
	}
	// Transactions that hang at one participant keep their locks at the others.
	hangs := func(b timeline.PrepareSummary) bool { return silent(b) && !b.WaitedForLock }
	for i, b := range branches[:min(len(branches), len(tx.Branches))] {
		q := d.t.queues[tx.Branches[i].Participant]
		switch {
		case q == nil, why.Deadlock():
		case why.Branch == i+1 && why.Code == txn.ReasonVote && why.Retry:
			q.recent.addFailure(recentConflict, why.Detail, time.Now())
		case why.Branch == i+1 && why.Code == txn.ReasonVote:
			q.recent.addFailure(recentRefusal, why.Detail, time.Now())
		case why.Branch == i+1 && why.Code == txn.ReasonUnavailable,
			why.Code == txn.ReasonTimeout && (hangs(b) || silent(b) && !slices.ContainsFunc(branches, hangs)):
			q.recent.addFailure(recentUnanswered, why.Detail, time.Now())
		case tx.Decision() == txn.Commit, b.Vote == txn.VoteCommit, b.Vote == txn.VoteReadOnly:
			q.recent.add(recentSuccess)
		}
	}
}
