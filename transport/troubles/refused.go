package troubles

import (
	"iter"
	"regexp"
	"strings"
	"time"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/internal/deadlock"
)

// Refusal describes why a participant aborted its most recently decided transaction.
type Refusal struct {
	Participant, Detail string
	// Locked means that the cause was a lock conflict and not a fault in the participant. Holder is
	// set if an unfinished transaction holds the lock.
	Locked bool
	Holder *decreev1.Transaction
	// Finished means that every participant has acknowledged the abort.
	Finished bool
}

const (
	// maxRefusalAge is the age after which a refusal is no longer reported.
	maxRefusalAge = time.Minute
	// longLockAge is how long a transaction can hold a lock before it is reported.
	longLockAge = 5 * time.Second
)

// lockError matches the lock errors of databases, and those of decree's own store, which name the
// holder.
var lockError = regexp.MustCompile(`(?i)\block|is held by transaction ([0-9a-f-]{36})`)

// Refusals returns a Refusal for each participant whose last transaction in the past minute failed
// there. A later commit shows that the problem is gone. decided must yield the newest transaction
// first. get looks up a lock's holder, and returns nil for an unknown txid.
func Refusals(decided iter.Seq[*decreev1.Transaction], now time.Time, get func(txid string) *decreev1.Transaction) (found []Refusal) {
	seen := map[string]bool{}
	for t := range decided {
		if now.Sub(t.GetDecided().GetTime().AsTime()) > maxRefusalAge {
			continue
		}
		reason := t.GetReason()
		if name := reason.GetParticipant(); name != "" && !seen[name] {
			if r, stands := refusal(reason, now, get); stands {
				r.Finished = t.GetFinished() != nil
				found = append(found, r)
			}
		}
		for _, b := range t.GetBranches() {
			seen[b.GetParticipant()] = seen[b.GetParticipant()] || reason == nil || b.GetParticipant() == reason.GetParticipant()
		}
	}
	return found
}

func refusal(reason *decreev1.AbortReason, now time.Time, get func(txid string) *decreev1.Transaction) (r Refusal, stands bool) {
	r = Refusal{Participant: reason.GetParticipant(), Detail: reason.GetDetail()}
	words := lockError.FindStringSubmatch(r.Detail)
	switch {
	case deadlock.Caused(reason):
		return r, false // the participant works, and the abort has ended the wait
	case words == nil:
		return r, reason.GetCode() == decreev1.AbortCode_ABORT_CODE_UNAVAILABLE
	case !reason.GetRetry():
		return r, false
	case words[1] != "":
		r.Holder = get(words[1])
		if r.Holder == nil || r.Holder.GetFinished() != nil || now.Sub(r.Holder.GetStaged().GetTime().AsTime()) < longLockAge {
			return r, false // The lock has been released, or soon will be.
		}
	}
	r.Locked = true
	return r, true
}

// Lock reports a lock that makes transactions abort, with one Trouble for each session that may
// hold it. Each element of sessions has a sentence that identifies the session, followed by the
// remedy.
func Lock(r Refusal, sessions []string) (found []Trouble) {
	t := Trouble{
		Kind: "lock", Subject: r.Participant, Problem: "A lock is held at " + r.Participant + ": " + strings.TrimSuffix(r.Detail, ".") + ".",
		Lost:   "Transactions that need the lock abort.",
		Remedy: "To find the holder, run decree participant check " + r.Participant + " or query the database's lock table.",
	}
	if h := r.Holder; h != nil {
		t.Remedy = "To see what the holder is waiting for, run decree tx show " + h.GetTxid()
		if h.GetDecided() == nil {
			t.Remedy = "Wait for the application to finish the transaction, or run decree tx abort " + h.GetTxid()
		}
	}
	for _, session := range sessions {
		named := t
		who, remedy, _ := strings.Cut(session, ". ")
		named.Problem, named.Remedy = "A lock is held at "+r.Participant+": "+who+".", remedy
		found = append(found, named)
	}
	if len(sessions) == 0 {
		found = append(found, t)
	}
	return found
}
