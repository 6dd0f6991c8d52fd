package troubles

import (
	"cmp"
	"regexp"
	"slices"
	"strings"
	"time"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/internal/deadlock"
)

// Circumstances are the facts outside a transaction that can explain it. Only At is required.
type Circumstances struct {
	At      time.Time
	LostLog *decreev1.LostLog
	// Loads are the leader's. They explain a delivery that is queued behind failing ones.
	Loads []*decreev1.Load
	// AbortedBy is the operator who aborted the transaction, according to the audit trail.
	AbortedBy string
}

// Verdict explains a waiting, aborted or damaged transaction, for decree tx show and the web UI. Its Problem is empty
// if there is nothing to explain. The timeline needs only its transaction.
func Verdict(timeline *decreev1.GetTimelineResponse, c Circumstances) Trouble {
	j := judged{timeline.GetTransaction(), timeline.GetRecordings(), c}
	// The first explanation that applies is the verdict.
	for _, explain := range []func() Trouble{j.logInDoubt, j.damage, j.stranded, j.undecided, j.undelivered, j.resolved, j.aborted, j.unconfirmed, j.recovered} {
		if v := explain(); v.Problem != "" {
			v.Kind, v.Subject = cmp.Or(v.Kind, "transaction"), cmp.Or(v.Subject, j.GetTxid())
			return v
		}
	}
	return Trouble{}
}

// judged is everything that is known about one transaction.
type judged struct {
	*decreev1.Transaction
	recordings []*decreev1.Recording
	Circumstances
}

// recorded returns what the latest leader that saw a branch has recorded, or nil.
func (j judged) recorded(b *decreev1.Branch) (last *decreev1.RecordedBranch) {
	for _, r := range j.recordings {
		for _, seen := range r.GetBranches() {
			if seen.GetNumber() == b.GetNumber() {
				last = seen
			}
		}
	}
	return last
}

func (j judged) logInDoubt() Trouble {
	switch {
	case j.GetFinished() == nil && j.LostLog.GetHalted():
		return Trouble{Kind: "lost-log", Problem: "The cluster has halted.", Lost: "This transaction may have gone further than the log shows.", Remedy: "Run decree status"}
	case j.GetDecided() == nil && len(j.LostLog.GetUnread()) > 0:
		return Trouble{
			Problem: "It is undecided, and a database may have commits that the log lacks.",
			Lost:    "If it began before the nodes restarted, it does not abort until that is ruled out.", Remedy: "Run decree status",
		}
	}
	return Trouble{}
}

func (j judged) damage() Trouble {
	for _, b := range j.GetBranches() {
		if v, damaged := branchDamage(j.Transaction, b); damaged {
			if evidence := j.recorded(b).GetEvidence(); evidence != "" {
				v.Problem = strings.TrimSuffix(v.Problem, ".") + " (" + evidence + ")."
			}
			return v
		}
	}
	return Trouble{}
}

func (j judged) stranded() Trouble {
	v, _ := Stranded(j.Transaction)
	return v
}

func (j judged) undecided() Trouble {
	v := Trouble{Lost: "Nothing has been committed yet.", Remedy: "It aborts automatically when its timeout expires."}
	waits, age := j.prepareWaits(), j.age(j.GetStaged())
	switch j.GetState() {
	case decreev1.State_STATE_ACTIVE:
		v.Problem = waits + "The transaction has been open for " + age + "."
	case decreev1.State_STATE_PREPARING:
		if silent := NamesOf(j.Transaction, func(b *decreev1.Branch) bool { return b.GetVote() == 0 && b.GetWaitsFor() == "" }); len(silent) > 0 {
			waits = "Waiting for " + And(silent) + " to vote. " + waits
		}
		v.Problem = cmp.Or(waits, "All votes are in. ") + "The transaction has been undecided for " + age + "."
		if j.GetStaged() == nil {
			v.Problem, v.Remedy = waits+"The transaction is not in the log yet.", "It is refused or aborted if it cannot finish in time."
		}
	}
	return v
}

// prepareWaits returns one sentence, with a trailing space, for each reason why prepares have not been sent.
func (j judged) prepareWaits() (waits string) {
	seen := map[string]bool{"": true}
	for _, b := range j.GetBranches() {
		why := b.GetWaitsFor()
		if seen[why] {
			continue
		}
		seen[why] = true
		if names := NamesOf(j.Transaction, func(other *decreev1.Branch) bool { return other.GetWaitsFor() == why }); len(names) == 1 {
			waits += "The prepare at " + names[0] + " waits for " + why + ". "
		} else {
			waits += "The prepares at " + And(names) + " wait for " + why + ". "
		}
	}
	return waits
}

// undelivered reports a delivery that has failed or is overdue. The reason for an abort comes first, because the
// participant that does not acknowledge an abort is usually not the one that caused it.
func (j judged) undelivered() Trouble {
	what, done := "commit", "committed"
	if j.GetState() == decreev1.State_STATE_ABORTING {
		what, done = "abort", "rolled back"
	} else if j.GetState() != decreev1.State_STATE_COMMITTING {
		return Trouble{}
	}
	// The time is the age of this decision. The participant may have been down for much longer.
	late := " has not confirmed the " + what + " decided " + j.age(j.GetDecided()) + " ago"
	v := Trouble{Lost: "The decision to " + what + " is stored.", Remedy: "decree retries automatically."}
	if first := slices.IndexFunc(j.GetBranches(), j.failing); first >= 0 {
		v = j.failedDelivery(v, j.GetBranches()[first], late)
	} else if owed := NamesOf(j.Transaction, j.owed); len(owed) > 0 && Overdue(j.Transaction, j.At) {
		// Either a call is hanging, or this is a follower, which may not know who has acknowledged.
		v.Problem = strings.Join(owed, " or ") + late + "."
	} else {
		return Trouble{}
	}
	if ended := NamesOf(j.Transaction, func(b *decreev1.Branch) bool { return j.receipt(b) == decreev1.Receipt_RECEIPT_DONE }); len(ended) > 0 {
		v.Lost = OneOrMore(ended, "has ", "have ") + done + "."
	}
	v.Problem, v.Lost = strings.TrimPrefix(j.aborted().Problem+" "+v.Problem, " "), v.Lost+HeldBack(j.Transaction)
	return v
}

// failedDelivery describes one failing branch, and only names the others, because each has its own error.
func (j judged) failedDelivery(v Trouble, b *decreev1.Branch, late string) Trouble {
	name, load := b.GetParticipant(), j.load(b)
	cause := Cause(cmp.Or(b.GetLastError(), load.GetLastError()))
	v.Kind, v.Subject, v.Problem = "participant", name, strings.TrimSuffix(name+late+": "+cause, ": ")+"."
	if since := load.GetFailingSince(); since != nil && j.GetDecided().GetTime().AsTime().Sub(since.AsTime()) >= time.Minute {
		v.Problem += " It has been failing for " + roughDuration(j.At.Sub(since.AsTime())) + "."
	}
	if others := NamesOf(j.Transaction, func(b *decreev1.Branch) bool { return b.GetParticipant() != name && j.failing(b) }); len(others) > 0 {
		v.Problem += " Delivery to " + And(others) + " is also failing."
	}
	v.Remedy = advice(name, cause)
	if strings.HasPrefix(cause, "no instance of the application") {
		v.Remedy = RunApplication(name)
	}
	return v
}

// receipt includes an acknowledgement that is not in the log yet.
func (j judged) receipt(b *decreev1.Branch) decreev1.Receipt {
	return cmp.Or(b.GetReceipt(), j.recorded(b).GetReceipt())
}

func (j judged) owed(b *decreev1.Branch) bool {
	return j.receipt(b) == 0 && b.GetResolved() == 0 && b.GetVote() != decreev1.Vote_VOTE_READ_ONLY
}

func (j judged) failing(b *decreev1.Branch) bool {
	return j.owed(b) && (b.GetLastError() != "" || b.GetNextAttempt() != nil || j.load(b).GetFailures() > 0 && !b.GetWaitsForDatabase())
}

func (j judged) load(b *decreev1.Branch) *decreev1.Load {
	if i := slices.IndexFunc(j.Loads, func(l *decreev1.Load) bool { return l.GetParticipant() == b.GetParticipant() }); i >= 0 {
		return j.Loads[i]
	}
	return nil
}

// confirmTime is more than the log takes to learn that every branch has acknowledged.
const confirmTime = 5 * time.Second

// Overdue reports whether a transaction was decided so long ago that it should have finished.
func Overdue(t *decreev1.Transaction, now time.Time) bool {
	return t.GetDecided() != nil && now.Sub(t.GetDecided().GetTime().AsTime()) > confirmTime
}

// resolved reports a branch that was damaged, or that an operator has resolved against the decision.
func (j judged) resolved() Trouble {
	committed := j.GetState() == decreev1.State_STATE_COMMITTING || j.GetState() == decreev1.State_STATE_COMMITTED
	var v Trouble
	for _, b := range j.GetBranches() {
		as, against := "aborted", decreev1.Receipt_RECEIPT_HEURISTIC_ABORT
		if b.GetResolved() == decreev1.Outcome_OUTCOME_COMMITTED {
			as, against = "committed", decreev1.Receipt_RECEIPT_HEURISTIC_COMMIT
		}
		problem := "An operator has resolved the branch at " + b.GetParticipant() + " as " + as
		switch _, damaged := damages[b.GetReceipt()]; {
		case b.GetResolved() == 0:
		case committed != (as == "committed"):
			return Trouble{Kind: "resolved", Problem: problem + ", against the decision.", Lost: damages[against][1]}
		case damaged:
			v = Trouble{Kind: "resolved", Problem: problem + ", after it was damaged.", Lost: "That matches the decision."}
		}
	}
	return v
}

// abortCauses has the start of a sentence for each code. %s stands for the participant. A request to abort can come
// from the application, an operator or decree itself, and the transaction does not record from which.
var abortCauses = map[decreev1.AbortCode]string{
	decreev1.AbortCode_ABORT_CODE_VOTE:        "%s voted no",
	decreev1.AbortCode_ABORT_CODE_UNAVAILABLE: "%s did not return a valid vote",
	decreev1.AbortCode_ABORT_CODE_TIMEOUT:     "The transaction timed out",
	decreev1.AbortCode_ABORT_CODE_CLIENT:      "The transaction was aborted on request",
	decreev1.AbortCode_ABORT_CODE_PRESUMED:    "The transaction was presumed aborted, because its outcome was requested before it was logged",
	decreev1.AbortCode_ABORT_CODE_REFUSED:     "decree rejected the transaction after it had started",
	decreev1.AbortCode_ABORT_CODE_OPERATOR:    "An operator aborted the transaction",
}

func (j judged) aborted() Trouble {
	reason := j.GetReason()
	if reason.GetCode() == 0 {
		return Trouble{}
	}
	v := Trouble{Kind: "aborted", Lost: "No changes were committed."}
	detail := strings.TrimSuffix(reason.GetDetail(), ".")
	if deadlock.Caused(reason) {
		v.Problem = "The transaction was aborted to end a " + detail + "."
		v.Remedy = "decree normally retries it under a new ID. A client that chose its own ID must submit it again."
		return v
	}
	cause := strings.Replace(cmp.Or(abortCauses[reason.GetCode()], "The transaction was aborted"), "%s", cmp.Or(reason.GetParticipant(), "A participant"), 1)
	if j.AbortedBy != "" {
		cause = j.AbortedBy + " aborted the transaction"
	}
	v.Problem = strings.TrimSuffix(cause+": "+detail, ": ") + "."
	if reason.GetRetry() {
		v.Remedy = "The transaction may succeed if you retry it."
	}
	return v
}

func (j judged) unconfirmed() Trouble {
	gone := NamesOf(j.Transaction, (*decreev1.Branch).GetUnconfirmed)
	if len(gone) == 0 {
		return Trouble{}
	}
	return Trouble{
		Problem: "The commit at " + And(gone) + " is unconfirmed, because no instance acknowledged it before the branch was gone.",
		Lost:    "It counts as committed, as \"missing: committed\" allows.", Remedy: "No action is needed, unless the resource has lost data.",
	}
}

func (j judged) recovered() Trouble {
	if !j.GetBranchesUnknown() {
		return Trouble{}
	}
	return Trouble{
		Problem: "This commit was recovered after its record was lost, so it may have more branches than decree has found.",
		Lost:    "decree commits its prepared branches, but sends no forgotten requests or messages.", Remedy: "See decree cluster recovery-report",
	}
}

// NamesOf returns the participants of the wanted branches, each once.
func NamesOf(t *decreev1.Transaction, wanted func(*decreev1.Branch) bool) (names []string) {
	for _, b := range t.GetBranches() {
		if wanted(b) && !slices.Contains(names, b.GetParticipant()) {
			names = append(names, b.GetParticipant())
		}
	}
	return names
}

var emptyUnits = regexp.MustCompile(`([hm])0[ms](0s)?$`)

// age formats the time since an event without trailing zero units: 8m instead of 8m0s.
func (j judged) age(event *decreev1.Stamp) string {
	return emptyUnits.ReplaceAllString(max(j.At.Sub(event.GetTime().AsTime()), time.Second).Round(time.Second).String(), "$1")
}
