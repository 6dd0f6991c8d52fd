package troubles

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// For a stuck transaction, tx show must first say which participant it waits for and since when,
// its effect, and what to do.

func TestVerdict(t *testing.T) {
	at := func(ago time.Duration) *decreev1.Stamp {
		return &decreev1.Stamp{Index: 1, Time: timestamppb.New(time.Unix(1_000_000, 0).Add(-ago))}
	}
	branch := func(name string, vote decreev1.Vote, receipt decreev1.Receipt, failure string) *decreev1.Branch {
		return &decreev1.Branch{Participant: name, Vote: vote, Receipt: receipt, LastError: failure}
	}
	const (
		yes, open    = decreev1.Vote_VOTE_COMMIT, decreev1.Vote_VOTE_UNSPECIFIED
		owed, done   = decreev1.Receipt_RECEIPT_UNSPECIFIED, decreev1.Receipt_RECEIPT_DONE
		refused      = `commit 1/1: connection error: desc = "transport: Error while dialing: dial tcp 127.0.0.1:1: connect: connection refused" (Unavailable)`
		missingRight = "commit 01a2a865-c0f8-79ff-b06f-6399b70f3348/1: missing right"
	)
	for _, tt := range []struct {
		state    decreev1.State
		branches []*decreev1.Branch
		want     string
	}{
		{decreev1.State_STATE_PREPARING, []*decreev1.Branch{branch("a", yes, owed, ""), branch("b", open, owed, "")}, "Waiting for b to vote. The transaction has been undecided for 9m. Nothing has been committed yet."},
		{decreev1.State_STATE_COMMITTING, []*decreev1.Branch{branch("a", yes, done, ""), branch("b", yes, owed, refused)}, "b has not confirmed the commit decided 8m ago: connection refused. a has committed. Start b; "},
		{decreev1.State_STATE_ABORTING, []*decreev1.Branch{branch("b", yes, owed, missingRight)}, "b has not confirmed the abort decided 8m ago: missing right. The decision to abort is stored. Fix b; "},
		{decreev1.State_STATE_COMMITTING, []*decreev1.Branch{branch("a", yes, owed, "")}, "a has not confirmed the commit decided 8m ago. The decision to commit is stored."},
		{decreev1.State_STATE_COMMITTING, []*decreev1.Branch{branch("a", yes, done, "")}, ""},
		{decreev1.State_STATE_COMMITTING, []*decreev1.Branch{branch("a", yes, owed, missingRight), branch("b", yes, owed, refused)}, "a has not confirmed the commit decided 8m ago: missing right. Delivery to b is also failing."},
		{decreev1.State_STATE_ABORTED, []*decreev1.Branch{{Participant: "a", Resolved: decreev1.Outcome_OUTCOME_COMMITTED}}, "An operator has resolved the branch at a as committed, against the decision. That participant has a change"},
		{decreev1.State_STATE_COMMITTED, []*decreev1.Branch{{Participant: "a", Resolved: decreev1.Outcome_OUTCOME_COMMITTED}}, ""},
		{decreev1.State_STATE_COMMITTED, []*decreev1.Branch{branch("a", yes, done, ""), {Participant: "b", Receipt: done, Unconfirmed: true}}, "The commit at b is unconfirmed"},
		{decreev1.State_STATE_COMMITTED, []*decreev1.Branch{branch("a", yes, decreev1.Receipt_RECEIPT_HEURISTIC_ABORT, "")}, "a rolled back or lost a branch that should have committed. That participant is missing the change."},
	} {
		tx := &decreev1.Transaction{State: tt.state, Branches: tt.branches, Staged: at(9 * time.Minute), Decided: at(8 * time.Minute)}
		v := Verdict(&decreev1.GetTimelineResponse{Transaction: tx}, Circumstances{At: time.Unix(1_000_000, 0)})
		if got := strings.TrimSpace(v.Problem + " " + v.Lost + " " + v.Remedy); !strings.HasPrefix(got, tt.want) || tt.want == "" && got != "" {
			t.Errorf("%s: %q, want %q", tt.state, got, tt.want)
		}
	}
}

func TestVerdictUsesItsCircumstances(t *testing.T) {
	now := time.Unix(1_000_000, 0)
	declined := &decreev1.AbortReason{Code: decreev1.AbortCode_ABORT_CODE_VOTE, Participant: "cards", Detail: "declined"}
	requested := &decreev1.AbortReason{Code: decreev1.AbortCode_ABORT_CODE_CLIENT, Detail: "stuck"}
	victim := &decreev1.AbortReason{Code: decreev1.AbortCode_ABORT_CODE_VOTE, Retry: true, Detail: "deadlock: two transactions"}
	outage := []*decreev1.Load{{Participant: "stock", Failures: 3, LastError: "disk full", FailingSince: timestamppb.New(now.Add(-time.Hour))}}
	for _, tt := range []struct {
		reason       *decreev1.AbortReason
		known        Circumstances
		acknowledged bool // by stock, but not in the log yet
		want         string
	}{
		{declined, Circumstances{}, false, "cards voted no: declined."},
		{declined, Circumstances{Loads: outage}, false, "cards voted no: declined. stock has not confirmed the abort decided 1s ago: disk full. It has been failing for 60 minutes."},
		{declined, Circumstances{Loads: outage}, true, "cards voted no: declined."},
		{declined, Circumstances{LostLog: &decreev1.LostLog{Halted: true}}, false, "The cluster has halted."},
		{requested, Circumstances{}, false, "The transaction was aborted on request: stuck."},
		{requested, Circumstances{AbortedBy: "operator/ada"}, false, "operator/ada aborted the transaction: stuck."},
		{victim, Circumstances{}, false, "The transaction was aborted to end a deadlock: two transactions."},
	} {
		timeline := &decreev1.GetTimelineResponse{Transaction: &decreev1.Transaction{
			State: decreev1.State_STATE_ABORTING, Reason: tt.reason, Decided: &decreev1.Stamp{Time: timestamppb.New(now)},
			Branches: []*decreev1.Branch{{Number: 1, Participant: "stock"}},
		}}
		if tt.acknowledged {
			timeline.Recordings = []*decreev1.Recording{{Branches: []*decreev1.RecordedBranch{{Number: 1, Receipt: decreev1.Receipt_RECEIPT_DONE}}}}
		}
		tt.known.At = now
		if got := Verdict(timeline, tt.known).Problem; got != tt.want {
			t.Errorf("got %q, want %q", got, tt.want)
		}
	}
}

func TestVerdictAdvisesARetryOnlyAfterATransientAbort(t *testing.T) {
	for _, retry := range []bool{false, true} {
		reason := &decreev1.AbortReason{Code: decreev1.AbortCode_ABORT_CODE_VOTE, Participant: "a", Detail: "no", Retry: retry}
		tx := &decreev1.Transaction{State: decreev1.State_STATE_ABORTED, Reason: reason}
		if v := Verdict(&decreev1.GetTimelineResponse{Transaction: tx}, Circumstances{}); strings.Contains(v.Remedy, "retry") != retry {
			t.Errorf("retry is %t: %+v", retry, v)
		}
	}
}
