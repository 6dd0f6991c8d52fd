package tx

import (
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/types/known/timestamppb"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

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
