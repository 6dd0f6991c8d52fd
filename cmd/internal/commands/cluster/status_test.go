package cluster

import (
	"errors"
	"strings"
	"testing"

	"google.golang.org/protobuf/types/known/timestamppb"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/troubles"
)

func TestStatusCountsOnlyMembersAsReachable(t *testing.T) {
	s := clusterState{}
	s.best = &decreev1.StatusResponse{Nodes: []*decreev1.Node{{Id: "n2"}, {Id: "n3"}}}
	for _, name := range []string{"n1", "n2"} {
		s.views = append(s.views, nodeView{endpoint: name, status: &decreev1.StatusResponse{Node: name}})
	}
	s.views = append(s.views, nodeView{endpoint: "n3", err: errors.New("away")})
	if got := s.nodesText(); got != "1 of 2 reachable; n1 is not a member" {
		t.Error(got)
	}
}

func TestStatusCountsPausedParticipants(t *testing.T) {
	s := clusterState{}
	s.seen.Participants = []*decreev1.Participant{{Name: "orders"}, {Name: "stock", PausedSince: timestamppb.Now()}, {Name: "mail"}}
	if got := s.participantsText([]string{"stock", "mail"}); got != "1 of 3 reachable: orders; 1 paused" {
		t.Error(got)
	}
}

func TestOneFailedCallDoesNotFailAReadersStatus(t *testing.T) {
	status := &decreev1.StatusResponse{Node: "n1", Leader: "n1", Nodes: []*decreev1.Node{{Id: "n1"}}}
	for locked, want := range map[bool]troubles.Severity{false: troubles.Healthy, true: troubles.NeedsAttention} {
		s := clusterState{frame: frame{views: []nodeView{{endpoint: "n1", status: status}}, best: status}}
		s.seen.Participants = []*decreev1.Participant{{Name: "mail", Driver: "http"}}
		s.addRefusals([]troubles.Refusal{{Participant: "mail", Detail: "no answer", Locked: locked}})
		if got := s.diagnose(); got.Severity != want {
			t.Errorf("locked is %v: %+v", locked, got)
		}
	}
}

func TestStatusDoesNotCallUncheckedParticipantsReachable(t *testing.T) {
	s := clusterState{frame: frame{best: &decreev1.StatusResponse{Leader: "n1"}}}
	s.seen.Participants = []*decreev1.Participant{{Name: "mail"}}
	if got := s.wellText(); strings.Contains(got, "reachable") || !strings.Contains(got, "Only an operator can check") {
		t.Error(got)
	}
}

func TestStatusAdvisesStartingOnlyMembers(t *testing.T) {
	up := func(id string) nodeView { return nodeView{endpoint: id, status: &decreev1.StatusResponse{Node: id}} }
	oldNode := nodeView{endpoint: "old:7100", err: errors.New("connection refused")}
	for _, c := range []struct {
		name       string
		views      []nodeView
		askedPeers bool
		want       string
	}{
		{"all members run", []nodeView{up("n1"), up("n4"), up("n5"), oldNode, oldNode}, true, "Correct the addresses"},
		{"a member is down too", []nodeView{up("n1"), up("n4"), oldNode, oldNode}, true, "Start n5 before"},
		{"the members are unknown", []nodeView{up("n1"), oldNode}, false, "List the members"},
	} {
		s := clusterState{frame: frame{views: c.views, askedPeers: c.askedPeers}}
		s.best = &decreev1.StatusResponse{Leader: "n1", Nodes: []*decreev1.Node{{Id: "n1"}, {Id: "n4"}, {Id: "n5"}}}
		if found := s.diagnose().Troubles; len(found) != 1 || !strings.HasPrefix(found[0].Remedy, c.want) {
			t.Errorf("%s: %+v", c.name, found)
		}
	}
}

func TestStatusWaitsForAnAssessmentThatIsOutOfDate(t *testing.T) {
	for _, c := range []struct {
		state             decreev1.HealthState
		responds, settled bool
	}{
		{decreev1.HealthState_HEALTH_STATE_OK, true, true},
		{decreev1.HealthState_HEALTH_STATE_OK, false, false},
		{decreev1.HealthState_HEALTH_STATE_FAILED, true, false},
		{decreev1.HealthState_HEALTH_STATE_FAILED, false, true},
		{decreev1.HealthState_HEALTH_STATE_PENDING, false, false},
	} {
		s := clusterState{frame: frame{askedPeers: true, best: &decreev1.StatusResponse{Leader: "n1", Nodes: []*decreev1.Node{{Id: "n2"}}}}}
		s.best.Health = &decreev1.Health{Members: []*decreev1.MemberHealth{{Id: "n2", Replicating: &decreev1.HealthCheck{State: c.state}}}}
		if c.responds {
			s.views = []nodeView{{status: &decreev1.StatusResponse{Node: "n2"}}}
		}
		if got := s.healthSettled(); got != c.settled {
			t.Errorf("%+v: got %t", c, got)
		}
	}
}

func TestASingleNodeAtTheDefaultEndpointsIsNotAFault(t *testing.T) {
	only := &decreev1.StatusResponse{Node: "n1", Leader: "n1", Nodes: []*decreev1.Node{{Id: "n1", Voter: true}}}
	down := errors.New("connection refused")
	for host, want := range map[string]int{"127.0.0.1": 0, "db.example": 1} {
		s := clusterState{frame: frame{best: only, views: []nodeView{
			{endpoint: host + ":7101", status: only}, {endpoint: host + ":7102", err: down}, {endpoint: host + ":7103", err: down},
		}}}
		if found := s.diagnose().Troubles; len(found) != want {
			t.Errorf("at %s: got %v, want %d problems", host, found, want)
		}
	}
}
