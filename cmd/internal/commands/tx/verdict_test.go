package tx

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// For a stuck transaction, tx show must first say which participant it waits for and since when,
// whether anything is lost, and what to do. tx list must name the participant.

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
		{decreev1.State_STATE_COMMITTING, []*decreev1.Branch{branch("a", yes, done, ""), branch("b", yes, owed, refused)}, "b has not confirmed the commit decided 8m ago: connection refused. Nothing is lost: a has committed. Start b; "},
		{decreev1.State_STATE_ABORTING, []*decreev1.Branch{branch("b", yes, owed, missingRight)}, "b has not confirmed the abort decided 8m ago: missing right. Nothing is lost: the decision to abort is stored. Fix b; "},
		{decreev1.State_STATE_COMMITTING, []*decreev1.Branch{branch("a", yes, owed, "")}, "a has not confirmed the commit decided 8m ago. Nothing is lost"},
		{decreev1.State_STATE_COMMITTING, []*decreev1.Branch{branch("a", yes, done, "")}, ""},
		{decreev1.State_STATE_COMMITTED, []*decreev1.Branch{branch("a", yes, done, ""), {Participant: "b", Receipt: done, Unconfirmed: true}}, "The commit at b is unconfirmed"},
		{decreev1.State_STATE_COMMITTED, []*decreev1.Branch{branch("a", yes, decreev1.Receipt_RECEIPT_HEURISTIC_ABORT, "")}, "a rolled back or lost a branch that should have committed. That participant is missing the change."},
	} {
		v := verdict(&decreev1.Transaction{State: tt.state, Branches: tt.branches, Staged: at(9 * time.Minute), Decided: at(8 * time.Minute)}, time.Unix(1_000_000, 0))
		if got := strings.TrimSpace(v.Problem + " " + v.Lost + " " + v.Remedy); !strings.HasPrefix(got, tt.want) || tt.want == "" && got != "" {
			t.Errorf("%s: %q, want %q", tt.state, got, tt.want)
		}
	}
}

func TestUnconfirmedCommitIsNeverShownAsAcknowledged(t *testing.T) {
	now := timestamppb.Now()
	tx := &decreev1.Transaction{State: decreev1.State_STATE_COMMITTED, Finished: &decreev1.Stamp{Time: now}, Branches: []*decreev1.Branch{
		{Number: 1, Participant: "broker", Receipt: decreev1.Receipt_RECEIPT_DONE, Unconfirmed: true},
	}}
	events := newTimeline(&decreev1.GetTimelineResponse{Transaction: tx, Recordings: []*decreev1.Recording{{Branches: []*decreev1.RecordedBranch{
		{Number: 1, Receipt: decreev1.Receipt_RECEIPT_DONE, Acknowledged: now},
	}}}}).events
	if len(events) != 1 || !strings.Contains(fmt.Sprint(events), "without an acknowledgement") {
		t.Errorf("the events are %v", events)
	}
	if listed, receipt := listedVerdict(tx, now.AsTime()), endText(tx.GetBranches()[0]); listed != "unconfirmed at broker" || receipt != "unconfirmed" {
		t.Errorf("a list has %q, and the receipt is %q", listed, receipt)
	}
}
