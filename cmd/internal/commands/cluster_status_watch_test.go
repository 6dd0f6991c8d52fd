package commands

import (
	"context"
	"encoding/json"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// These tests check the output of watching a cluster, and that it continues when nodes do not
// respond.

type fakeLive struct {
	decreev1.UnimplementedLiveServer
	*fakeNode
}

func (f fakeLive) Look(_ context.Context, r *decreev1.LookRequest) (*decreev1.LookResponse, error) {
	if f.live == nil {
		return nil, errDenied
	}
	return &decreev1.LookResponse{View: f.live}, f.heard(r)
}

func TestWatchCluster(t *testing.T) {
	status := &decreev1.StatusResponse{
		Cluster: "c1", Node: "n1", Leader: "n1", Epoch: 4,
		Nodes: []*decreev1.Node{{Id: "n1", Voter: true, Leader: true}, {Id: "n2", Voter: true}},
	}
	denying := &fakeNode{status: status} // It denies the live view.
	node := &fakeNode{live: &decreev1.View{Node: "n1", Leading: true, Status: status, Pulse: &decreev1.Pulse{Transactions: 250}}}
	endpoints := "--endpoints=" + node.serve(t) + "," + denying.serve(t) + "," + ports.ForTest(t)

	r := start(t, "cluster", "status", "--watch", "--interval", "100ms", endpoints)
	r.await("three lines", func() bool { return strings.Count(r.stdout.String(), "\n") >= 3 })
	if code := r.end(); code != cli.ExitOK || !strings.Contains(r.stdout.String(), "leader n1  nodes 2/3  epoch 4") {
		t.Errorf("exit %d:\n%s%s", code, r.stdout.String(), r.stderr.String())
	}
	r = start(t, "cluster", "status", "--watch", "-o", "json", endpoints)
	r.await("an object", func() bool { return strings.Contains(r.stdout.String(), "\n") })
	r.end()
	first, _, _ := strings.Cut(r.stdout.String(), "\n")
	var report struct {
		Leader string
		Nodes  []struct {
			Status *struct{ Node string }
			Live   *struct{ Pulse struct{ Transactions string } }
		}
	}
	if err := json.Unmarshal([]byte(first), &report); err != nil || report.Leader != "n1" ||
		report.Nodes[0].Live.Pulse.Transactions != "250" || report.Nodes[1].Live != nil || report.Nodes[2].Status != nil {
		t.Errorf("%s (%v)", first, err)
	}
}

// An old leader takes a node that refuses it for a healthy one, or for one that is down.
func TestStatusNamesNodesBeforeTheBaseline(t *testing.T) {
	tier.From(t, tier.CI)
	for level, tooOld := range map[uint32]bool{1: true, uint32(fsm.Baseline): false} {
		status := &decreev1.StatusResponse{Node: "n1", NewestLevel: level, Nodes: []*decreev1.Node{{Id: "n1", Voter: true}, {Id: "n2", Voter: true}}}
		got := run(t, &fakeNode{status: status}, "", "status")
		if strings.HasPrefix(got.stdout, "n1 runs a release before 0.7.0") != tooOld || strings.Contains(got.stdout, "Start n2") == tooOld {
			t.Errorf("at level %d: exit %d:\n%s%s", level, got.exit, got.stdout, got.stderr)
		}
	}
}
