package cluster

import (
	"errors"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

func TestStatusOfAParticipantsExpiredCertificate(t *testing.T) {
	s := clusterState{participants: []participantView{{Participant: &decreev1.Participant{Name: "mail"}, failure: "authentication handshake failed: " +
		"x509: certificate has expired or is not yet valid: current time 2026-12-24T14:04:43Z is after 2026-12-24T14:04:37Z"}}}
	s.best = &decreev1.StatusResponse{Leader: "n1"}
	found := s.participantTroubles()
	if len(found) != 1 || !strings.Contains(found[0].Problem, "The certificate of mail expired at 2026-12-24T14:04:37Z") ||
		!strings.Contains(found[0].Remedy, "decree cert issue participant mail --replace") {
		t.Errorf("%+v", found)
	}
}

// The participant accepts every commit except one.
func TestStatusOfAStuckTransaction(t *testing.T) {
	s := clusterState{participants: []participantView{{Participant: &decreev1.Participant{Name: "billing"}}}}
	s.best, s.at = &decreev1.StatusResponse{Leader: "n1"}, time.Now()
	for txid, age := range map[string]time.Duration{"young": time.Second, "old": 8 * time.Minute} {
		s.delivering = append(s.delivering, &decreev1.Transaction{
			Txid: txid, Decided: &decreev1.Stamp{Time: timestamppb.New(s.at.Add(-age))}, Branches: []*decreev1.Branch{{Participant: "billing"}},
		})
	}
	if found := s.troubles(); len(found) != 1 || found[0].Problem != "A transaction has been waiting for a participant for 8 minutes." ||
		!strings.HasSuffix(found[0].Remedy, "decree tx show old") {
		t.Errorf("%+v", found)
	}
	s.participants[0].failure = "connection refused"
	if found := s.troubles(); len(found) != 1 || found[0].Kind != "participant" {
		t.Errorf("want each cause reported once: %+v", found)
	}
}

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
		if found := s.troubles(); len(found) != 1 || !strings.HasPrefix(found[0].Remedy, c.want) {
			t.Errorf("%s: %+v", c.name, found)
		}
	}
}

func TestFailingRequestsFollowCausesAndPrecedeWarnings(t *testing.T) {
	n1 := &decreev1.StatusResponse{Node: "n1", Leader: "n1", DiskLowInSeconds: 3600, FailingRequests: []*decreev1.FailingRequests{
		{Kind: "submit", Total: 9, Failures: []*decreev1.RequestFailure{{Reason: "BUSY", Count: 9}}},
	}}
	s := clusterState{frame: frame{best: n1, views: []nodeView{{status: n1}}}}
	if found := s.troubles(); len(found) != 2 || found[0].Kind != "requests" {
		t.Errorf("with a warning: %+v", found)
	}
	n1.DiskLowInSeconds, n1.DiskLow = 0, true
	if found := s.troubles(); len(found) != 2 || found[0].Kind != "disk" {
		t.Errorf("with a cause: %+v", found)
	}
}

func TestStatusReportsAStaleAccessFile(t *testing.T) {
	n1 := &decreev1.StatusResponse{Node: "n1", Leader: "n1"}
	s := clusterState{frame: frame{best: n1, views: []nodeView{{status: n1}, {status: &decreev1.StatusResponse{Node: "n2", AccessFileStale: true}}}}}
	if found := s.troubles(); len(found) != 1 || found[0].Kind != "access-file" || found[0].Subject != "n2" {
		t.Errorf("got %+v", found)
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
		if found := s.nodeTroubles(); len(found) != want {
			t.Errorf("at %s: got %v, want %d problems", host, found, want)
		}
	}
}
