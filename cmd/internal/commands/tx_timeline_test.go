package commands

import (
	"context"
	"encoding/json"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/decree-tx/decree/cmd/internal/cli"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// These tests check how timelines are drawn, including ones with several leaders, failures and
// unfinished work, and ones that no node has recorded.

type fakeTimelines struct {
	decreev1.UnimplementedTimelinesServer
	*fakeNode
}

func (f fakeTimelines) GetTimeline(_ context.Context, r *decreev1.GetTimelineRequest) (*decreev1.GetTimelineResponse, error) {
	if f.timeline == nil {
		return nil, errDenied
	}
	return f.timeline, f.heard(r)
}

// after returns the time d after the fixed start of the test timelines.
func after(d time.Duration) *timestamppb.Timestamp {
	return timestamppb.New(time.Unix(1_700_000_000, 0).Add(d))
}

func someTimeline() *decreev1.GetTimelineResponse {
	const ms = time.Millisecond
	return &decreev1.GetTimelineResponse{
		Node: "n1", Leading: true,
		Transaction: &decreev1.Transaction{
			Txid: someTxID, State: decreev1.State_STATE_COMMITTING,
			Staged:  &decreev1.Stamp{Index: 10, Epoch: 3, Time: after(20 * ms)},
			Decided: &decreev1.Stamp{Index: 11, Epoch: 3, Time: after(50 * ms)},
			Branches: []*decreev1.Branch{
				{Number: 1, Participant: "bank-a", Vote: decreev1.Vote_VOTE_COMMIT, Receipt: decreev1.Receipt_RECEIPT_DONE},
				{Number: 2, Participant: "courier", Vote: decreev1.Vote_VOTE_COMMIT, LastError: "down\x1b[2J"},
			},
		},
		Recordings: []*decreev1.Recording{{
			Node: "n1", Epoch: 3, AsOf: after(120 * ms),
			Begun: after(0), Staging: after(0), Staged: after(20 * ms), Deciding: after(40 * ms), Decided: after(50 * ms),
			Branches: []*decreev1.RecordedBranch{
				{
					Number: 1, PrepareSent: after(0), Prepares: 1, Voted: after(10 * ms), Vote: decreev1.Vote_VOTE_COMMIT,
					Attempts: 1, FirstAttempt: after(50 * ms), Acknowledged: after(60 * ms), Receipt: decreev1.Receipt_RECEIPT_DONE,
				},
				{
					Number: 2, PrepareSent: after(0), Prepares: 1, Voted: after(40 * ms), Vote: decreev1.Vote_VOTE_COMMIT,
					Attempts: 2, FirstAttempt: after(50 * ms), LastAttempt: after(100 * ms), LastError: "down\x1b[2J", NextAttempt: after(120 * ms),
					Failed: []*decreev1.FailedAttempt{{Sent: after(50 * ms), Failed: after(70 * ms)}, {Sent: after(100 * ms), Failed: after(110 * ms)}},
				},
			},
		}},
	}
}

func TestShowDrawsTheTimeline(t *testing.T) {
	shown := run(t, &fakeNode{timeline: someTimeline()}, "", "tx", "show", someTxID)
	_, timeline, _ := strings.Cut(shown.stdout, "LAST ERROR\n")
	_, timeline, _ = strings.Cut(timeline, "\n\n")
	want := `
           0                                                     +120ms
log        ▒▒▒▒▒▒▒▒▒▒▒·········▒▒▒▒▒▒··································
1 bank-a   ░░░░░░···················██████·····························
2 courier  ░░░░░░░░░░░░░░░░░░░░░····██████████✗███████████████████✗███›
           ▒ log  ░ prepare  █ delivery  ✗ failed attempt  › in progress

AFTER   WHO        WHAT
+0s     n1         started coordinating (epoch 3)
+0s     1 bank-a   prepare sent
+0s     2 courier  prepare sent
+10ms   1 bank-a   voted commit
+20ms   log        staged (entry 10, epoch 3)
+40ms   2 courier  voted commit
+50ms   log        decided: commit (entry 11, epoch 3)
+50ms   1 bank-a   decision sent
+50ms   2 courier  decision sent (first of 2 attempts)
+60ms   1 bank-a   acknowledged: done
+70ms   2 courier  delivery failed
+100ms  2 courier  last error: down\x1b[2J
+110ms  2 courier  delivery failed
+120ms  2 courier  next attempt scheduled
`
	if want = strings.TrimPrefix(want, "\n"); timeline != want {
		t.Errorf("got:\n%s\nwant:\n%s", timeline, want)
	}
}

func TestShowListsLockWaitsAndOrderedPrepares(t *testing.T) {
	timeline := someTimeline()
	b := timeline.GetRecordings()[0].GetBranches()[1]
	b.HeldBack, b.PrepareSent, b.LockWait = after(0), after(10*time.Millisecond), after(30*time.Millisecond)
	got := run(t, &fakeNode{timeline: timeline}, "", "tx", "show", someTxID).stdout
	for _, want := range []string{"+0s     2 courier  prepared in order: ", "+30ms   2 courier  waiting for a lock\n"} {
		if !strings.Contains(got, want) {
			t.Errorf("%q is missing from:\n%s", want, got)
		}
	}
}

// One node has only the log entries, and the other denies the timeline.
func TestShowWorksWithoutRecordings(t *testing.T) {
	forgotten := someTimeline()
	forgotten.Recordings, forgotten.Leading = nil, false
	denying := &fakeNode{transaction: someTransaction()}
	for why, node := range map[string]*fakeNode{"no leader has more details about this transaction\n": {timeline: forgotten}, "the timeline is unavailable": denying} {
		got := run(t, node, "", "tx", "show", someTxID)
		if got.exit != cli.ExitOK || !strings.Contains(got.stdout, "staged (entry 10, epoch 3)\n") ||
			!strings.Contains(got.stdout, why) || strings.Contains(got.stdout, "░ prepare") {
			t.Errorf("exit %d:\n%s%s", got.exit, got.stdout, got.stderr)
		}
	}
}

func TestShowInJSON(t *testing.T) {
	got := run(t, &fakeNode{timeline: someTimeline()}, "", "tx", "show", someTxID, "-o", "json")
	var whole struct {
		Txid       string
		Recordings []struct {
			Branches []struct{ Failed []struct{ Sent string } }
		}
	}
	if err := json.Unmarshal([]byte(got.stdout), &whole); err != nil || whole.Txid != someTxID || len(whole.Recordings[0].Branches[1].Failed) != 2 {
		t.Errorf("JSON %s (%v)", got.stdout, err)
	}
}

func TestShowGivesOneReasonForAWaitingPrepare(t *testing.T) {
	timeline := someTimeline()
	tx := timeline.GetTransaction()
	tx.State, tx.Decided = decreev1.State_STATE_PREPARING, nil
	tx.Branches = []*decreev1.Branch{{Number: 1, Participant: "bank-a"}, {Number: 2, Participant: "courier", WaitsFor: "the next batch"}}
	timeline.Recordings[0].Branches = []*decreev1.RecordedBranch{{Number: 2, HeldBack: after(0)}}
	got := run(t, &fakeNode{timeline: timeline}, "", "tx", "show", someTxID).stdout
	if !strings.HasPrefix(got, "Waiting for bank-a to vote. The prepare at courier waits for the next batch. ") || strings.Contains(got, "in order") {
		t.Errorf("got:\n%s", got)
	}
	tx.Branches[0].WaitsFor = "the next batch"
	got = run(t, &fakeNode{timeline: timeline}, "", "tx", "show", someTxID).stdout
	if !strings.HasPrefix(got, "The prepares at bank-a and courier wait for the next batch. The transaction ") {
		t.Errorf("with two branches in one queue, got:\n%s", got)
	}
}

func TestListLabelsABatchAndShowListsItsMembers(t *testing.T) {
	timeline := someTimeline()
	timeline.Transaction.Batch, timeline.Members, timeline.MembersPartial = someTxID, []string{"one", "two"}, true
	for command, want := range map[string]string{
		"tx list":                     " batch: ",
		"tx show " + someTxID:         "member one member two note there may be more members",
		"tx show -o json " + someTxID: `"members":["one","two"],"members_partial":true`,
	} {
		got := run(t, &fakeNode{timeline: timeline, list: []*decreev1.Transaction{timeline.Transaction}}, "", strings.Fields(command)...).stdout
		if !strings.Contains(strings.Join(strings.Fields(got), ""), strings.ReplaceAll(want, " ", "")) {
			t.Errorf("%s: %q is missing from:\n%s", command, want, got)
		}
	}
}
