package troubles

import (
	"strings"
	"testing"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

func TestHealthDoesNotRepeatOtherTroubles(t *testing.T) {
	n2 := &decreev1.StatusResponse{Node: "n2", AccessFileStale: true}
	for _, c := range []struct {
		cause decreev1.HealthCause
		known Trouble
		want  int
	}{
		{decreev1.HealthCause_HEALTH_CAUSE_UNREACHABLE, Nodes([]string{"n1 (a:1)", "n2 (b:1)"}), 0},
		{decreev1.HealthCause_HEALTH_CAUSE_UNREACHABLE, Nodes([]string{"n22 (n2:1)"}), 1},
		{decreev1.HealthCause_HEALTH_CAUSE_UNREACHABLE, Disk(n2), 1},
		{decreev1.HealthCause_HEALTH_CAUSE_WRONG_NODE, Nodes([]string{"n2 (b:1)"}), 1},
		{decreev1.HealthCause_HEALTH_CAUSE_DISK, Disk(n2), 0},
		{decreev1.HealthCause_HEALTH_CAUSE_ACCESS_FILE, AccessFiles([]*decreev1.StatusResponse{n2})[0], 0},
	} {
		check := &decreev1.HealthCheck{State: decreev1.HealthState_HEALTH_STATE_FAILED, Cause: c.cause}
		h := &decreev1.Health{Members: []*decreev1.MemberHealth{{Id: "n2", Voter: true, Replicating: check}}}
		if found := Health(h, []Trouble{c.known}); len(found) != c.want {
			t.Errorf("%s after %q: %v", c.cause, c.known.Problem, found)
		}
	}
}

func TestOnlyBusinessRefusalsAreDeclines(t *testing.T) {
	for reason, want := range map[string]bool{
		"sold out": true,
		"sold out (raised by statement 1, SQLSTATE 42501)":               true,
		"statement 1: constraint violation (SQLSTATE 23514): stock_left": true,
		"statement 1: Error 4025 (23000): CONSTRAINT failed":             true,
		"statement 1: error (SQLSTATE 42P01): relation does not exist":   false,
		"statement 1: Error 1146 (42S02): Table doesn't exist":           false,
		"the application's pool points at another database":              false,
	} {
		if got := Declining(&decreev1.Load{RecentRefused: true, RecentError: reason}); got != want {
			t.Errorf("%q: got %t", reason, got)
		}
	}
	if Declining(&decreev1.Load{RecentFailures: 5, RecentError: "timeout"}) {
		t.Error("timeouts count as declines")
	}
}

func TestHealthShowsAHandshakeErrorOfANodeThatSeemsDown(t *testing.T) {
	for detail, want := range map[string]int{"connect: connection refused": 0, "the node there has an empty data directory": 1} {
		check := &decreev1.HealthCheck{State: decreev1.HealthState_HEALTH_STATE_FAILED, Cause: decreev1.HealthCause_HEALTH_CAUSE_UNREACHABLE, Detail: detail}
		h := &decreev1.Health{Members: []*decreev1.MemberHealth{{Id: "n2", Voter: true, Replicating: check}}}
		if found := Health(h, []Trouble{Nodes([]string{"n2 (b:1)"})}); len(found) != want {
			t.Errorf("%s: %v", detail, found)
		}
	}
}

func TestTwoVotersNeedNoFurtherNodeWhileAThirdCatchesUp(t *testing.T) {
	members := []*decreev1.MemberHealth{{Id: "n1", Voter: true}, {Id: "n2", Voter: true}, {Id: "n3"}}
	for size, want := range map[int]string{2: "Add a third node", 3: "Let the new node catch up"} {
		found := Health(&decreev1.Health{Members: members[:size]}, nil)
		if len(found) != 1 || !strings.HasPrefix(found[0].Remedy, want) {
			t.Errorf("with %d members: %v", size, found)
		}
	}
}
