package auth

import (
	"slices"
	"strings"
	"testing"
)

func TestMethodsThatNeedTheOperatorToken(t *testing.T) {
	var got []string
	for method := range methodRoles {
		if needsOperatorToken(method) {
			got = append(got, strings.TrimPrefix(method, "/decree.v1."))
		}
	}
	slices.Sort(got)
	want := strings.Fields(`Cluster/AddNode Cluster/RemoveNode Cluster/TransferLeadership Deliveries/UpdateDeliveries Dumps/EndPause
		Failovers/AcceptServer Groups/SetGroup Keys/AcceptKeys Maintenance/Pause Maintenance/Resume Operations/ResolveBranch
		Participants/Delete Participants/Put Reads/Export Recovery/Dismiss Snapshots/Save Unresolved/Decide`)
	if !slices.Equal(got, want) {
		t.Errorf("got %v\nwant %v", got, want)
	}
}
