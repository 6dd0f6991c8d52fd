package transport_test

import (
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

func TestXABranchThroughAFollower(t *testing.T) {
	x := newTestCluster(t)
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	_, err := x.client.PutParticipant(x.ctx(), &decreev1.Participant{Name: "jms", Driver: "xa"})
	must(err)
	conn, err := grpc.NewClient(x.follower().api, grpc.WithTransportCredentials(insecure.NewCredentials()))
	must(err)
	defer conn.Close()
	transactions, branches := decreev1.NewTransactionsClient(conn), decreev1.NewXAClient(conn)

	var id txn.TxID
	for _, loseRow := range []bool{true, false} {
		id = txn.TxID(newID(t))
		commit := &decreev1.CommitRequest{Txid: id.String(), Votes: []*decreev1.BranchVote{{Branch: 1, Vote: decreev1.Vote_VOTE_COMMIT, Locations: []string{"a", "b"}}}}
		for name, database := range x.fakes {
			if commit.Branches = append(commit.Branches, &decreev1.NewBranch{Participant: name}); loseRow {
				database.Script(participanttest.Commit, id, participanttest.Answer{Fate: participanttest.Dropped, Stay: true})
				commit.Wait = decreev1.Wait_WAIT_DECISION
			}
		}
		_, err = transactions.Begin(x.ctx(), &decreev1.BeginRequest{Txid: id.String(), External: []string{"jms"}})
		must(err)
		if r, err := transactions.Commit(x.ctx(), commit); err != nil || r.GetHoldMessages() != loseRow || r.GetResult().GetDelivered() {
			t.Errorf("with an uncommitted row %t, Commit returned %v, %v", loseRow, r, err)
		}
	}

	cluster := x.leader(nil).node.Machine.ClusterID()
	acknowledge := func(cluster, ending string, searched ...string) (*decreev1.AcknowledgeBranchesResponse, error) {
		return branches.AcknowledgeBranches(x.ctx(), &decreev1.AcknowledgeBranchesRequest{
			Participant: "jms", Cluster: cluster, Branches: []*decreev1.BranchEnding{{Txid: id.String(), Ending: ending, Searched: searched}},
		})
	}
	for want, bad := range map[string][2]string{"check the endpoints": {"another", "committed"}, "use one of": {cluster, "done"}} {
		if _, err := acknowledge(bad[0], bad[1]); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %q", bad, err, want)
		}
	}
	for _, bad := range [][]string{{""}, {"a b"}, {"é"}, {strings.Repeat("a", 65)}, slices.Repeat([]string{"a"}, 33)} {
		if _, err := acknowledge(cluster, "missing", bad...); err == nil || !strings.Contains(err.Error(), "printable ASCII") {
			t.Errorf("the locations %q returned %v", bad, err)
		}
	}
	_, err = branches.RecoverBranches(x.ctx(), &decreev1.RecoverBranchesRequest{Participant: "jms", Cluster: cluster, Prepared: make([]string, 1001)})
	if err == nil || !strings.Contains(err.Error(), "limit of 1000") {
		t.Errorf("a long list returned %v", err)
	}

	_, err = acknowledge(cluster, "failed") // Recovery then gets the branch without a delay.
	must(err)
	for want, named := range []string{"another", cluster} {
		work, err := branches.RecoverBranches(x.ctx(), &decreev1.RecoverBranchesRequest{Participant: "jms", Cluster: named, Messages: true})
		if err != nil || work.GetCluster() != cluster || len(work.GetCommit()) != want {
			t.Errorf("a scan for the cluster %s returned %v, %v", named, work, err)
		}
	}
	for _, searched := range [][]string{{"a"}, {"a", "b"}} {
		if r, err := acknowledge(cluster, "committed", searched...); err != nil || r.GetBranches()[0].GetRecorded() != (len(searched) == 2) {
			t.Errorf("the acknowledgement from %q returned %v, %v", searched, r, err)
		}
	}
}
