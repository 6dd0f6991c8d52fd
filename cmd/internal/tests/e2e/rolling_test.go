package e2e

// Clients must see no error while the nodes are restarted in turn with SIGTERM. Every transaction in
// progress gets the outcome that it would have had anyway, and none runs twice (R5, R11, R13).

import (
	"context"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// restart ends a node as an init system would, and starts the binary at path in its
// place. It returns once the node has applied what the leader had then.
func (c *testCluster) restart(s *localcluster.Node, path string) {
	c.t.Helper()
	c.must(s.Stop())
	if strings.Contains(c.log(s.Process), "requests were interrupted") {
		c.t.Errorf("%s cut calls", s.Name())
	}
	s.Use(path)
	c.must(s.Start())
	c.caughtUp(s)
}

// caughtUp waits until a node has applied what the cluster has committed by now.
func (c *testCluster) caughtUp(s *localcluster.Node) {
	c.t.Helper()
	var want uint64
	c.await("the leader's commit index", func(ctx context.Context) bool {
		st, err := c.Client.Status(ctx)
		want = st.GetCommitIndex()
		// A follower may answer too, and one that has just restarted has a commit index of 0.
		return err == nil && st.GetLeader() == st.GetNode() && want > 0
	})
	c.await(s.Name()+" to catch up", func(ctx context.Context) bool {
		st, err := c.Client.NodeStatus(ctx, s.Endpoint)
		return err == nil && st.GetLeader() != "" && st.GetAppliedIndex() >= want
	})
}

func TestRollingRestartCausesNoClientErrors(t *testing.T) {
	tier.From(t, tier.Verify)
	binary := build(t, "")
	c := startClusterOf(t, localcluster.Config{Binary: binary})
	w := c.startTraffic()
	for range tier.Size(1, 1, 2) {
		for _, s := range c.Nodes {
			c.restart(s, binary)
			w.found(s)
			w.progress()
		}
	}
	w.audit()
}
