package cluster_test

import (
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cluster/clustertest"
	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// The survivor of three nodes is recovered as a single-node cluster, with all of its entries and a higher
// term. The other two restart and form a majority of the old cluster, but neither side affects the other
// (R15).
func TestRecoveredNodeIgnoresFormerPeers(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c, js := threeNodes(t)
		for _, entry := range []string{"one", "two"} {
			c.Apply([]byte(entry))
		}
		poll.Until(t, "n3 has all", func() bool { return js.of("n3").has("two") })
		dir := c.Config("n3").Dir
		for _, id := range c.IDs() {
			c.Crash(id)
		}
		s, done, err := cluster.OpenSurvivor(dir, hclog.NewNullLogger())
		if err != nil || done {
			t.Fatal(done, err)
		}
		state := &journal{}
		if err := s.Replay(state, nil); err != nil || !state.has("two") || len(s.Members) != 3 || s.LastTerm == 0 || s.LastTerm > s.Term {
			t.Fatalf("%v of %v, term %d of %d: %v", state.all(), s.Members, s.LastTerm, s.Term, err)
		}
		node := cluster.SingleNode{ID: s.ID, RaftAddress: clustertest.Address(s.ID), Term: s.Term + 1000, Index: s.Last, State: state}
		if _, err := s.Recover(cluster.WithoutHistory(node)); err != nil {
			t.Fatal(err)
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		survivor := c.Start("n3")
		poll.Until(t, "n3 leads alone", func() bool { l, ok := survivor.Leader(); return ok && l.ID == "n3" })
		if term := survivor.Status().Term; term <= node.Term {
			t.Errorf("term %d follows %d", term, node.Term)
		}
		old := []*cluster.Node{c.Start("n1"), c.Start("n2")} // a majority of the old cluster
		if _, _, err := survivor.Apply([]byte("new node")).Wait(within(t, time.Minute)); err != nil {
			t.Fatal(err)
		}
		time.Sleep(10 * time.Second) // many elections
		for _, n := range old {
			if term := n.Status().Term; term > node.Term {
				t.Errorf("%s has learnt the new node's term, %d", n.Status().ID, term)
			}
			if js.of(n.Status().ID).has("new node") {
				t.Errorf("%s follows", n.Status().ID)
			}
		}
		if l, ok := survivor.Leader(); !ok || l.ID != "n3" || !js.of("n3").has("new node") {
			t.Errorf("n3 is led by %v", l)
		}
	})
}
