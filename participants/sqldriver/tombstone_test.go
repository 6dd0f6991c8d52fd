package sqldriver

import (
	"strings"
	"testing"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// A no vote is read back unchanged from its tombstone, however long its reason is.
func TestNoVoteRoundTripsThroughItsTombstone(t *testing.T) {
	long := strings.Repeat("é", txn.MaxReasonDetail)
	for _, no := range []participants.Vote{
		participants.No("not enough money"), participants.Conflict("deadlock"), participants.No("%s", long), participants.Conflict("%s", long),
	} {
		first, reason := Refused(no)
		if len(reason) > txn.MaxReasonDetail || !strings.HasPrefix(no.Reason, first.Reason) || first.Retry != no.Retry {
			t.Errorf("%+v is kept as %q", first, reason)
		}
		again, known := Tombstone(reason).Prepare(participants.Fence{}, participants.Branch{})
		if !known || again != first {
			t.Errorf("%+v the second time, want %+v", again, first)
		}
	}
}
