package troubles

import (
	"slices"
	"strings"
	"testing"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

func TestEmptyNodesAreNotReportedAsDown(t *testing.T) {
	const admit = "run decree cluster add n3 c:1."
	for _, c := range []struct {
		silent, empty string
		stopped       bool
		remedies      []string
	}{
		{"n3 (c:1)", "", false, []string{"Start n3 before"}},
		{"n3 (c:1)", "n3", false, []string{admit}},
		{"n3 (c:1)", "n3", true, []string{"decree doctor", admit}},
		{"n2 (b:1),n3 (c:1)", "", true, []string{"Start n2 and n3;"}},
		{"n2 (b:1),n3 (c:1)", "n3", true, []string{"Start n2;", admit}},
		{"n2 (b:1),n3 (c:1)", "n2 n3", true, []string{"decree cluster recover"}},
	} {
		h := &decreev1.Health{}
		for _, id := range []string{"n1", "n2", "n3"} {
			m := &decreev1.MemberHealth{Id: id, Voter: true}
			if strings.Contains(c.empty, id) {
				m.Replicating = &decreev1.HealthCheck{State: decreev1.HealthState_HEALTH_STATE_FAILED, Cause: decreev1.HealthCause_HEALTH_CAUSE_EMPTY}
			}
			h.Members = append(h.Members, m)
		}
		found := Absent(strings.Split(c.silent, ","), 3, c.stopped, h)
		found = append(found, Health(h, found)...)
		if !slices.EqualFunc(found, c.remedies, func(t Trouble, want string) bool { return strings.Contains(t.Remedy, want) }) {
			t.Errorf("%+v: got %q", c, found)
		}
	}
}

func TestNodesThatAreTooOldAreNotReportedAsDown(t *testing.T) {
	tooOld := &decreev1.HealthCheck{State: decreev1.HealthState_HEALTH_STATE_FAILED, Cause: decreev1.HealthCause_HEALTH_CAUSE_TOO_OLD}
	h := &decreev1.Health{Members: []*decreev1.MemberHealth{
		{Id: "n1", Voter: true}, {Id: "n2", Voter: true, Replicating: tooOld}, {Id: "n3", Voter: true, Replicating: tooOld},
	}}
	found := Absent([]string{"n2 (b:1)", "n3 (c:1)"}, 3, true, h)
	found = append(found, Health(h, found)...)
	if len(found) != 2 || found[0] != Leaderless() || found[1].Remedy != "Stop all nodes, upgrade n2 and n3, and start all nodes again." {
		t.Errorf("got %q", found)
	}
}
