package transport

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// The views determine which nodes must be started and whether a quorum remains.
func TestNodeTroubles(t *testing.T) {
	now := time.Now()
	best := &decreev1.StatusResponse{Node: "n1", Leader: "n1"}
	for _, id := range []string{"n1", "n2", "n3", "n4"} {
		best.Nodes = append(best.Nodes, &decreev1.Node{Id: id, RaftAddress: "at-" + id, Voter: id != "n4"})
	}
	leaderless := &decreev1.StatusResponse{Node: "n1", Nodes: best.GetNodes()}
	view := func(id, failure string) *decreev1.View { return &decreev1.View{Node: id, Error: failure} }
	old := view("n2", "")
	old.CertificateUntil = timestamppb.New(now.Add(-time.Hour))
	for _, c := range []struct {
		name  string
		best  *decreev1.StatusResponse
		views []*decreev1.View
		want  string
	}{
		{"all answer", best, []*decreev1.View{view("n1", ""), view("n2", ""), view("n3", "")}, ""},
		{"before the first epoch", &decreev1.StatusResponse{Leader: "n1"}, []*decreev1.View{view("n1", "")}, ""},
		{"one is down", best, []*decreev1.View{view("n1", ""), view("n2", "refused")}, "n2 (at-n2) is unreachable. Start n2 before another one fails."},
		{"a non-voter is down too", best, []*decreev1.View{view("n1", ""), view("n4", "refused"), view("n3", "refused")},
			"n3 (at-n3) and n4 (at-n4) are unreachable. Start n3 and n4 before another one fails."},
		{"a majority is down", best, []*decreev1.View{view("n1", ""), view("n3", "refused"), view("n2", "refused")},
			"n2 (at-n2) and n3 (at-n3) are unreachable, and a quorum needs 2 of 3 nodes. Start n2 and n3; the cluster resumes automatically."},
		{"no leader", leaderless, []*decreev1.View{view("n1", ""), view("n2", "")},
			"The nodes are running but cannot elect a leader, because they cannot reach each other. Run decree doctor on each node's machine."},
		{"an expired certificate", best, []*decreev1.View{view("n1", ""), old}, "The certificate of n2 has expired."},
		{"an expired certificate is rejected", best, []*decreev1.View{view("n1", ""), view("n3", "tls: certificate has expired")}, "The certificate of n3 has expired."},
	} {
		var told []string
		for _, x := range nodeTroubles(c.best, c.views, nil, now) {
			told = append(told, x.Problem+" "+x.Remedy)
		}
		if got := strings.Join(told, " "); !strings.HasPrefix(got, c.want) || got != "" && c.want == "" {
			t.Errorf("%s: %q, want %q", c.name, got, c.want)
		}
	}
}
