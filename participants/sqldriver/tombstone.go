package sqldriver

import (
	"strings"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// retryMark is appended to a tombstone's reason if the failure is retryable. The released marker
// tables have no column for that flag.
const retryMark = " (may be tried again)"

// Refused returns the reason to store in the tombstone for a no vote. It also returns the vote as a
// repeated prepare will read it back, which may have a truncated reason.
func Refused(no participants.Vote) (again participants.Vote, reason string) {
	if no.Retry && len(no.Reason) > txn.MaxReasonDetail-len(retryMark) {
		no.Reason = no.Reason[:txn.MaxReasonDetail-len(retryMark)]
	}
	no.Reason = participants.Refused(no).Reason
	if no.Retry {
		return no, no.Reason + retryMark
	}
	return no, no.Reason
}

// Tombstone returns the record for a tombstone with this stored reason.
func Tombstone(reason string) participants.Record {
	reason, retry := strings.CutSuffix(reason, retryMark)
	return participants.Record{Status: participants.StatusAborted, Reason: reason, Retry: retry}
}
