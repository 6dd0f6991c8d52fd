package meter

import (
	"slices"
	"time"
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

// Outcome is how one transaction went at one participant.
type Outcome uint8

// The outcomes.
const (
	Success    Outcome = iota
	Refusal            // it voted no, and a retry would not help
	Conflict           // it voted no because of a lock or a conflict
	Unanswered         // its prepare failed or timed out
)

// Recent remembers how the latest transactions went at one participant, so that the
// traffic of other participants cannot hide its failures. It is not safe for concurrent use.
type Recent struct {
	results   [recentKept]Outcome // the latest first
	count     int
	LastError string
	failedAt  time.Time
	interval  time.Duration // between the last two failures
}

// Add records how a transaction went.
func (r *Recent) Add(result Outcome) {
	copy(r.results[1:], r.results[:])
	r.results[0], r.count = result, min(r.count+1, recentKept)
}

// AddFailure is Add for a failure.
func (r *Recent) AddFailure(result Outcome, detail string, now time.Time) {
	r.Add(result)
	r.interval = min(now.Sub(r.failedAt), maxFailureAge)
	if r.failedAt.IsZero() {
		r.interval = 0
	}
	r.LastError, r.failedAt = detail, now
}

// Failing returns how many of the latest transactions have failed, if nearly all of them have.
// Otherwise it returns zeros.
func (r *Recent) Failing(now time.Time) (failed, of int) {
	results := r.results[:r.count]
	if len(results) < failingAfter || now.Sub(r.failedAt) > min(max(2*r.interval, minFailureAge), maxFailureAge) ||
		slices.Max(results[:recoveredAfter]) == Success {
		return 0, 0
	}
	streak := 0
	for i, result := range results {
		if result != Success {
			if failed++; failed == i+1 {
				streak = failed
			}
		}
	}
	switch {
	case len(results) >= refusingAfter && failed*10 >= len(results)*9:
		return failed, len(results)
	case streak >= refusingAfter, slices.Min(results[:failingAfter]) == Unanswered:
		return streak, streak
	default:
		return 0, 0
	}
}

// MostlyRefused reports whether final no votes account for the latest n results. A run of unanswered prepares
// is a fault regardless of what came before it.
func (r *Recent) MostlyRefused(n int) bool {
	refusals := 0
	for _, result := range r.results[:n] {
		if result == Refusal {
			refusals++
		}
	}
	return 2*refusals > n && slices.Min(r.results[:failingAfter]) != Unanswered
}
