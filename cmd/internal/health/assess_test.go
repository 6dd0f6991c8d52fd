package health

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/cluster"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/troubles"
)

type round = []cluster.MemberReport

// healthyRound returns the reports of a cluster that n1 leads.
func healthyRound(size int, index uint64) (r round) {
	for i := range size {
		r = append(r, cluster.MemberReport{
			Member:  cluster.Member{Peer: cluster.Peer{ID: fmt.Sprint("n", i+1)}, Voter: true, Leader: i == 0},
			Report:  &cluster.Report{Applied: index, SelfCheck: &cluster.SelfCheck{}, Settings: map[string]string{"retention": "24h"}},
			Follows: "n1", CommitIndex: index,
		})
	}
	return r
}

func membersOf(r round) (members []cluster.Member) {
	for _, m := range r {
		members = append(members, m.Member)
	}
	return members
}

// describe returns the tolerance, the problems and the notes as an operator reads them.
func describe(h *decreev1.Health) string {
	lines := []string{troubles.Tolerance(&decreev1.StatusResponse{Leader: "n1"}, h)}
	for _, t := range troubles.Health(h, nil) {
		lines = append(lines, t.Problem)
	}
	return strings.Join(append(lines, troubles.Notes(h, nil)...), " | ")
}

// Each case has twenty rounds, one second and 1,000 entries apart. The change applies to the last ones.
func TestAssessment(t *testing.T) {
	fail := func(r round, i int, err error) {
		r[i] = cluster.MemberReport{Member: r[i].Member, Err: err}
	}
	down := func(r round) { fail(r, 2, errors.New("refused")) }
	brokenLink := func(r round) { r[1].Report.SelfCheck.Unreachable = map[string]string{"n3": "refused"} }
	fault := &cluster.Fault{Detail: "missing"}
	const n3Down = "n3 is not replicating: n1 cannot reach its Raft address: refused."
	const n2CutFromN3 = "no node to spare | n2 could not work as the leader: it cannot reach n3: refused."
	for _, c := range []struct {
		name, self   string
		size, rounds int
		change       func(round)
		want         string
	}{
		{"one node", "n1", 1, 0, nil, "none (a single node)"},
		{"two nodes", "n1", 2, 0, nil, "no node to spare | The cluster has only two voters, n1 and n2, and stops if either fails."},
		{"three nodes", "n2", 3, 0, nil, "1 more node can fail"},
		{"four nodes", "n1", 4, 0, nil, "1 more node can fail"},
		{"five nodes", "n1", 5, 0, nil, "2 more nodes can fail"},
		{"lag under load", "n1", 3, 10, func(r round) { r[1].Report.Applied -= 4000 }, "1 more node can fail"},
		{"stopped applying", "n1", 3, 10, func(r round) { r[1].Report.Applied = 10000 },
			"no node to spare | n2 is not replicating: it has applied only 10000 of 20000 entries."},
		{"a new node catches up", "n1", 4, 10, func(r round) { r[3].Voter, r[3].Report.Applied = false, 0 }, "1 more node can fail"},
		{"a non-voter does not count", "n1", 5, 10, func(r round) { r[4].Voter = false }, "1 more node can fail"},
		{"briefly unreachable", "n1", 3, 3, down, "no node to spare (still checking)"},
		{"unreachable", "n1", 3, 4, down, "no node to spare | " + n3Down},
		{"one of five is down", "n1", 5, 10, func(r round) { down(r); brokenLink(r) }, "1 more node can fail | " + n3Down},
		{"wrong node", "n1", 3, 4, func(r round) { fail(r, 2, fmt.Errorf("%w: n2", cluster.ErrWrongNode)) },
			"no node to spare | n3 is not replicating: " + cluster.ErrWrongNode.Error() + ": n2."},
		{"a lost disk", "n1", 3, 4, func(r round) { r[2].RaftAddress = "c:7301"; fail(r, 2, cluster.ErrEmptyDisk) },
			"no node to spare | n3 is not replicating: it has an empty data directory, and waits at c:7301 to be admitted."},
		{"no heartbeats while idle", "n2", 3, 4, func(r round) { r[2].Follows = "" },
			"no node to spare | n3 is not replicating: it receives no heartbeats from the leader, n1."},
		{"a long election", "n2", 3, 10, func(r round) { r[0].Follows, r[2].Follows = "", "" }, "no node to spare (still checking)"},
		{"a link between followers", "n1", 3, 4, brokenLink, n2CutFromN3},
		{"that link, seen by the follower", "n2", 3, 4, func(r round) { down(r); brokenLink(r) }, n2CutFromN3},
		{"any voter may be elected", "n1", 5, 1, func(r round) { r[4].Report.SelfCheck.CannotLead = fault },
			"no node to spare | n5 could not work as the leader: missing."},
		{"a full disk", "n1", 3, 1, func(r round) { r[1].DiskLow = true }, "no node to spare | n2 could not work as the leader: its disk is nearly full."},
		{"two cannot restart", "n1", 7, 1, func(r round) { r[0].Report.SelfCheck.CannotRestart, r[1].Report.SelfCheck.CannotRestart = fault, fault },
			"1 more node can fail | n1 and n2 could not restart: missing."},
		{"a copy runs", "n1", 3, 1, func(r round) { r[1].Report.Duplicated = []string{"n3"} },
			"no node to spare | n3 could not restart: a second process runs on a copy of its data directory, and would take its place."},
		{"before the first self-check", "n1", 3, 1, func(r round) { r[1].Report.SelfCheck = nil }, "1 more node can fail (still checking)"},
		{"the registry has changed", "n1", 3, 1, func(r round) { r[1].Report.SelfCheck = &cluster.SelfCheck{Revision: 1, CannotLead: fault} },
			"1 more node can fail (still checking)"},
		{"an old release", "n1", 3, 4, func(r round) { fail(r, 2, cluster.ErrTooOld) },
			"no node to spare | n3 is not replicating: a release before 0.7.0 cannot run beside that of n1."},
		{"settings differ", "n1", 3, 1, func(r round) { r[1].Report.Settings = map[string]string{"retention": "10m", "newer": "1"} },
			"1 more node can fail | The setting retention differs between the nodes: 24h on n1 and n3; 10m on n2."},
	} {
		a := assessor{self: c.self}
		for second := 1; second <= 20; second++ {
			r := healthyRound(c.size, uint64(1000*second))
			if second > 20-c.rounds {
				c.change(r)
			}
			a.observe(time.Unix(int64(second), 0), r)
		}
		if got := describe(a.assess(membersOf(a.reports), 0)); got != c.want {
			t.Errorf("%s:\n got %s\nwant %s", c.name, got, c.want)
		}
	}
}

func TestSeparateLostRequestsAreNotAFault(t *testing.T) {
	a := assessor{self: "n1"}
	for second := range int64(20) {
		r := healthyRound(3, 1)
		if second%2 == 0 {
			r[1].Err = errors.New("timeout")
		}
		a.observe(time.Unix(second, 0), r)
		if found := troubles.Health(a.assess(membersOf(r), 0), nil); len(found) > 0 {
			t.Fatalf("after %d s: %v", second, found)
		}
	}
}
