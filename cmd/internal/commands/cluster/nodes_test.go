package cluster

import (
	"slices"
	"strings"
	"testing"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

func TestNodeRowsNameEmptyAndUnreachableMembers(t *testing.T) {
	f := someFrame()
	f.best.Nodes = append(f.best.Nodes, &decreev1.Node{Id: "n3"}, &decreev1.Node{Id: "n4"})
	empty := &decreev1.HealthCheck{Cause: decreev1.HealthCause_HEALTH_CAUSE_EMPTY}
	f.best.Health = &decreev1.Health{Members: []*decreev1.MemberHealth{
		{Id: "n2", Replicating: empty}, // It has responded since the assessment.
		{Id: "n3", Replicating: empty},
		{Id: "n4", Replicating: &decreev1.HealthCheck{Cause: decreev1.HealthCause_HEALTH_CAUSE_UNREACHABLE}},
	}}
	var waiting []string
	for _, row := range nodeRows(f.best, f.views) {
		if strings.Contains(row[len(row)-1], "waiting to be admitted") {
			waiting = append(waiting, row[0])
		}
		if strings.Contains(row[len(row)-1], "unreachable") != (row[0] == "n4") {
			t.Errorf("only n4 is unreachable, but a row is %q", row)
		}
	}
	if !slices.Equal(waiting, []string{"n3"}) {
		t.Errorf("shown as waiting: %v, want only n3", waiting)
	}
}
