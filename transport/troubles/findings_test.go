package troubles

import (
	"slices"
	"strings"
	"testing"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

func TestFindingThatStopsAParticipantExplainsItsBusyResponses(t *testing.T) {
	o := withStock(&decreev1.Load{Findings: []*decreev1.ParticipantFinding{{Name: "relaxed-durability", Detail: "fsync is off", Stops: true}}})
	o.requestsFail("BUSY", `participant "stock" could lose the commit (relaxed-durability)`)
	d := Diagnose(o)
	if kinds(d) != "finding" || !slices.Equal(d.Unusable, []string{"stock"}) || !strings.Contains(d.Troubles[0].Remedy, `"relaxed-durability"`) {
		t.Errorf("got %+v", d)
	}
	o.checked(&decreev1.CheckResponse{Reachable: true})
	if d := Diagnose(o); strings.Contains(kinds(d), "finding") {
		t.Errorf("after a check without findings: %+v", d)
	}
}

func TestOtherFindingsAreReportedByKindUnlessAccepted(t *testing.T) {
	d := Diagnose(withStock(&decreev1.Load{Findings: []*decreev1.ParticipantFinding{
		{Name: "async-standby", Accepted: true}, {Name: "keyless-table:a"}, {Name: "keyless-table:b"}, {Name: "keyless-table:c"},
	}}))
	if kinds(d) != "finding" || d.Severity != NeedsAttention || len(d.Unusable) > 0 || !strings.Contains(d.Troubles[0].Problem, "2 more") {
		t.Errorf("got %+v", d)
	}
}
