package e2e

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// A backup is restored on one node of a healthy cluster, and then on each node (R15).
func TestAMisplacedRestoreStartsNoSecondCluster(t *testing.T) {
	tier.From(t, tier.CI)
	const waiting = "does not start while its peers run the same cluster"
	c := startCluster(t)
	ctx, cancel := context.WithTimeout(t.Context(), 3*hangTimeout)
	defer cancel()
	c.settled(c.mustTransfer(ctx))
	file := filepath.Join(c.Dir(), "decree.snap")
	c.mustRun("snapshot", "save", file)
	earlier := map[*localcluster.Node]int{} // the length of each node's output before its restore
	restore := func(n *localcluster.Node) {
		c.must(n.Kill())
		c.must(os.RemoveAll(c.dataDir(n)))
		c.mustRun("snapshot", "restore", file, "--node-id", n.Name(), "--data-dir", c.dataDir(n), "--raft-advertise", n.Raft, "--skew", "0s", "--yes")
		earlier[n] = len(c.log(n.Process))
	}
	waits := func(n *localcluster.Node) bool { return strings.Contains(c.log(n.Process)[earlier[n]:], waiting) }

	leader, _ := c.leader(0, nil)
	one := c.Others(leader)[0]
	restore(one)
	c.must(one.Start())
	c.logged(one, waiting)
	c.mustTransfer(ctx)
	c.check("bank-a", "alice", 2)
	_, epoch := c.leader(0, one)

	restore(one)
	for _, n := range c.Others(one) {
		restore(n)
	}
	started := make(chan error, len(c.Nodes))
	for _, n := range c.Nodes {
		go func() { started <- n.Start() }()
	}
	for range c.Nodes {
		c.must(<-started)
	}
	var rest []*localcluster.Node
	c.await("all nodes but at most one to wait", func(context.Context) bool {
		rest = slices.DeleteFunc(slices.Clone(c.Nodes), waits)
		return len(rest) <= 1
	})

	// The operator follows the advice, and keeps one node's data.
	kept := append(rest, one)[0]
	for _, n := range c.Others(kept) {
		c.must(n.Stop())
		c.must(os.RemoveAll(c.dataDir(n)))
		c.must(n.Start())
	}
	if leader, _ := c.leader(epoch, nil); leader != kept {
		t.Fatalf("%s leads, want %s", leader.Name(), kept.Name())
	}
	c.mustTransfer(ctx)
	c.check("bank-a", "alice", 3)
}
