package troubles

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/decree-tx/decree/participants"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// A condition returns the troubles of one kind that a participant has.
type condition func(*participantState) []Trouble

// causes are the conditions that keep transactions from using a participant. Only the first one that applies is
// reported. It explains the participant's failed calls, its waiting transactions and its clients' errors.
var causes = []condition{
	(*participantState).paused,
	(*participantState).outage,
	(*participantState).unsafe,
}

// otherConditions follow the causes of all participants. Each leaves out what a cause explains.
var otherConditions = []condition{
	(*participantState).locks,
	(*participantState).atRisk,
	(*participantState).failingTransactions,
	(*participantState).database,
	(*participantState).setAside,
}

// participantState is everything that is known about one participant.
type participantState struct {
	*decreev1.Participant
	seen    *Observation
	load    *decreev1.Load          // nil if the leader has not used it, or did not respond
	check   *decreev1.CheckResponse // nil if it was not checked
	refusal *Refusal                // nil unless its last transaction failed there

	// set by diagnose
	explained bool // one of the causes applies
	troubles  []Trouble
}

type participantStates []*participantState

func (o *Observation) participantStates(loads []*decreev1.Load) (all participantStates) {
	byName := map[string]*participantState{}
	add := func(p *decreev1.Participant) {
		byName[p.GetName()] = &participantState{Participant: p, seen: o, check: o.Checks[p.GetName()]}
		all = append(all, byName[p.GetName()])
	}
	for _, p := range o.Participants {
		add(p)
	}
	for _, r := range o.Refusals {
		if byName[r.Participant] == nil && r.Locked { // A client cannot list the participants, but sees its own aborts.
			add(&decreev1.Participant{Name: r.Participant})
		}
		if p := byName[r.Participant]; p != nil {
			p.refusal = &r
		}
	}
	for _, l := range loads {
		if p := byName[l.GetParticipant()]; p != nil {
			p.load = l
		}
	}
	return all
}

func (all participantStates) diagnose() (found []Trouble) {
	for _, cause := range causes {
		for _, p := range all {
			if !p.explained {
				p.troubles = cause(p)
				found, p.explained = append(found, p.troubles...), len(p.troubles) > 0
			}
		}
	}
	for _, other := range otherConditions {
		for _, p := range all {
			troubles := other(p)
			found, p.troubles = append(found, troubles...), append(p.troubles, troubles...)
		}
	}
	return found
}

// paused reports a pause, during which a check fails without trying to connect.
func (p *participantState) paused() []Trouble {
	if p.GetPausedSince() == nil {
		return nil
	}
	name := p.GetName()
	t := Trouble{
		Kind: "paused", Subject: name, Problem: name + " is paused for maintenance.",
		Lost:   "New transactions that use it get BUSY.",
		Remedy: "When the maintenance is finished, run decree participant resume " + name,
	}
	if waited := p.seen.At.Sub(p.GetPausedSince().AsTime()); waited >= time.Minute {
		t.Problem = name + " has been paused for maintenance for " + roughDuration(waited) + "."
	}
	if p.load.GetUnfinished() > 0 {
		t.Problem = name + " is paused, but transactions are still unfinished there, so maintenance is not safe yet."
		t.Remedy = "Wait for them with decree participant pause " + name
	}
	if p.GetTablesReplaced() {
		t.Problem = name + " is paused, because a restore has replaced its marker tables."
		t.Lost += " The restore may have erased commits; repair none until it is complete."
		t.Remedy = "When the restore is complete, run decree participant resume " + name + " (add --accept-contents if you refreshed it on purpose)"
	}
	t.Problem += " " + pauseRecord(p.Participant)
	if Down(p.load) {
		t.Lost += " Earlier ones cannot finish: " + Cause(p.load.GetLastError()) + "."
	}
	return []Trouble{t}
}

// pauseRecord returns a sentence that says when a participant was paused, and by whom and why if that is known.
func pauseRecord(p *decreev1.Participant) string {
	text := "It was paused at " + p.GetPausedSince().AsTime().UTC().Format(time.DateTime) + " UTC"
	if p.GetPausedBy() != "" {
		text += " by " + p.GetPausedBy()
	}
	if p.GetPauseReason() != "" {
		text += ": " + strings.TrimSuffix(p.GetPauseReason(), ".")
	}
	return text + "."
}

// pausedMessage matches a txn.PausedError.
var pausedMessage = regexp.MustCompile(`participant "[^"]+" is paused for maintenance`)

// outage reports a participant that is unreachable or rejects every call.
func (p *participantState) outage() []Trouble {
	failure := p.failure()
	if failure == "" {
		return nil
	}
	return []Trouble{outageTrouble(p.Participant, failure, p.waiting(), p.failingSince(), p.seen.At)}
}

// waiting returns a sentence about the decided transactions that wait for the participant, or "" if none is known. The
// counts of unfinished transactions do not suit it, because they include every run of a request.
func (p *participantState) waiting() string {
	var waiting requests
	for _, t := range p.seen.Delivering {
		if slices.ContainsFunc(t.GetBranches(), p.owed) {
			waiting.add(t)
		}
	}
	count := fmt.Sprintf("%d transactions are", waiting.count())
	switch waiting.count() {
	case 0:
		return ""
	case 1:
		count = "1 transaction is"
	}
	if len(p.seen.Delivering) >= MaxListed {
		count = "At least " + count
	}
	return count + " waiting for it."
}

// owed reports whether the participant has yet to acknowledge the decision for a branch.
func (p *participantState) owed(b *decreev1.Branch) bool {
	return b.GetParticipant() == p.GetName() && b.GetReceipt() == 0 && b.GetResolved() == 0 && b.GetVote() != decreev1.Vote_VOTE_READ_ONLY
}

// failure returns the newest evidence that the participant does not work, or "".
func (p *participantState) failure() string {
	switch {
	case p.check != nil && !p.check.GetReachable():
		return p.check.GetError()
	case p.check != nil && (!Down(p.load) || Disconnected(p.load.GetLastError())):
		return ""
	case Down(p.load): // Deliveries can fail or hang even though a check passes.
		return cmp.Or(p.load.GetLastError(), "deliveries to it fail")
	case stopsTransactions(p.load.GetCommitCheckError()): // This is the only sign that an idle database has stopped.
		return p.load.GetCommitCheckError()
	case p.refusal == nil, p.refusal.Locked, p.rolledBack():
		return ""
	default:
		return cmp.Or(p.refusal.Detail, "no answer")
	}
}

// connecting matches the errors of the SQL drivers for a connection that could not be opened.
var connecting = regexp.MustCompile(`cannot connect with |(^|: )connect: `)

// stopsTransactions reports whether an error of the check for lost commits would fail any other call too.
func stopsTransactions(failure string) bool {
	return failure != "" && (Silent(Cause(failure)) || connecting.MatchString(failure) || MissingTables(failure) != "" ||
		formerPrimary.MatchString(failure) || twoPrimaries.MatchString(failure))
}

// failingSince returns the time of the first failed delivery, or else of the oldest decision that the participant
// has not acknowledged. It is zero if there is neither.
func (p *participantState) failingSince() (since time.Time) {
	if first := p.load.GetFailingSince(); first != nil {
		return first.AsTime()
	}
	for _, t := range p.seen.Delivering {
		if at := t.GetDecided().GetTime().AsTime(); slices.ContainsFunc(t.GetBranches(), p.owed) && (since.IsZero() || at.Before(since)) {
			since = at
		}
	}
	return since
}

// rolledBack reports whether a database has responded since its last transaction failed there.
func (p *participantState) rolledBack() bool {
	return p.refusal != nil && p.refusal.Finished && isDatabase(p.Participant)
}

// reconnected reports whether an earlier call failed only for lack of a connection, which a later one has had.
// A service without a list of prepared branches may pass a check without being called.
func (p *participantState) reconnected(failure string) bool {
	return (p.check.GetRecovers() || p.rolledBack()) && failure != "" && Disconnected(failure)
}

func (p *participantState) locked() bool { return p.refusal != nil && p.refusal.Locked }

func (p *participantState) locks() []Trouble {
	// A lock can make calls time out, but it cannot close their connections.
	if !p.locked() || p.explained && Disconnected(p.failure()) {
		return nil
	}
	return Lock(*p.refusal, slices.DeleteFunc(slices.Clone(p.check.GetWarnings()), func(warning string) bool {
		return strings.HasPrefix(warning, participants.DSNWarning) || strings.HasPrefix(warning, participants.CutOverWarning)
	}))
}

func (p *participantState) failingTransactions() []Trouble {
	if p.load.GetRecentFailures() == 0 || Declining(p.load) || p.explained || p.locked() || p.reconnected(p.load.GetRecentError()) {
		return nil
	}
	return []Trouble{Failing(p.load)}
}

// database reports unchecked commits, a DSN that leads elsewhere, and branches that are left prepared.
func (p *participantState) database() (found []Trouble) {
	name := p.GetName()
	if p.load.GetCheckingCommits() && p.GetPausedSince() == nil {
		found = append(found, Failover(name))
	}
	if failure := p.load.GetCommitCheckError(); failure != "" && !p.explained && !p.locked() && !p.reconnected(failure) {
		found = append(found, failingCommitCheck(name, failure))
	}
	warning := p.load.GetServerWarning()
	if p.check != nil {
		warning = p.warning(participants.DSNWarning)
	}
	if warning != "" && !p.explained {
		found = append(found, movedDSN(name, warning))
	}
	if p.load.GetLeftPrepared() > 0 {
		found = append(found, leftPrepared(p.load))
	}
	return found
}

func (p *participantState) setAside() []Trouble {
	if p.load.GetSetAside() == 0 || p.explained && Disconnected(p.load.GetSetAsideError()) {
		return nil
	}
	return []Trouble{SetAside(p.load)}
}

// warning returns the check's first warning with a prefix, or "".
func (p *participantState) warning(prefix string) string {
	for _, warning := range p.check.GetWarnings() {
		if strings.HasPrefix(warning, prefix) {
			return warning
		}
	}
	return ""
}

// explainsDelay reports whether a trouble already says why transactions wait for a participant.
func (all participantStates) explainsDelay(name string) bool {
	return slices.ContainsFunc(all, func(p *participantState) bool {
		return p.GetName() == name && (p.explained || p.load.GetSetAside() > 0)
	})
}

// explainsFailure reports whether a cause already says why clients get an error. Failures are counted without their
// participant, so the message must name it or repeat its error.
func (all participantStates) explainsFailure(f *decreev1.RequestFailure) bool {
	if pausedMessage.MatchString(f.GetMessage()) { // The pause is reported, or it has ended.
		return true
	}
	cause := Cause(f.GetMessage())
	words := strings.FieldsFunc(f.GetMessage(), func(r rune) bool { return strings.ContainsRune(` "':,;()`, r) })
	named := func(p *participantState) bool {
		return (f.GetReason() == "BUSY" || f.GetReason() == "READ_UNAVAILABLE") && slices.Contains(words, p.GetName())
	}
	return cause != "" && slices.ContainsFunc(all, func(p *participantState) bool {
		return p.explained && (named(p) || cause == Cause(p.failure()) || cause == Cause(p.load.GetRecentError()))
	})
}

func (all participantStates) unusable() (names []string) {
	for _, p := range all {
		if p.explained {
			names = append(names, p.GetName())
		}
	}
	return names
}

// notes names the databases that lack the commits from before their registration.
func (all participantStates) notes() (notes []string) {
	for _, p := range all {
		if warning := p.warning(participants.CutOverWarning); warning != "" {
			notes = append(notes, "At "+p.GetName()+", "+warning)
		}
	}
	return notes
}
