package e2e

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/coordinator/node"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/transport/client"
)

// snapshotVolume copies a node's data directory at one instant, and returns the function that
// kills the node and rolls the directory back.
func (c *testCluster) snapshotVolume(n *localcluster.Node) (rollBack func()) {
	c.t.Helper()
	saved := filepath.Join(c.t.TempDir(), n.Name())
	c.must(n.Kill())
	c.must(os.CopyFS(saved, os.DirFS(c.dataDir(n))))
	c.must(n.Start())
	return func() {
		c.must(n.Kill())
		c.must(os.RemoveAll(c.dataDir(n)))
		c.must(os.Rename(saved, c.dataDir(n)))
	}
}

// commitKey commits a new key and returns its txid.
func (c *testCluster) commitKey(ctx context.Context, key string) string {
	c.t.Helper()
	r, err := c.Client.Submit(ctx, keyed(key))
	c.must(errors.Join(err, r.Err()))
	return r.TxID
}

// checkLost checks that a restored cluster neither repeats nor denies a commit that it has lost.
func (c *testCluster) checkLost(ctx context.Context, key, txid string) {
	c.t.Helper()
	if r, err := c.Client.Submit(ctx, keyed(key)); !errors.Is(err, client.ErrKeysLost) {
		c.t.Errorf("a retry of the lost key returned %+v, %v", r, err)
	}
	if r, err := c.Client.Inquire(ctx, txid); !errors.Is(err, client.ErrLost) {
		c.t.Errorf("an inquiry of the lost txid returned %+v, %v", r, err)
	}
}

// TestRecoverFromVolumeSnapshots follows "Roll back to volume snapshots" in the manual.
func TestRecoverFromVolumeSnapshots(t *testing.T) {
	tier.From(t, tier.CI)
	c := startCluster(t)
	ctx, cancel := context.WithTimeout(t.Context(), 3*hangTimeout)
	defer cancel()
	keys := c.commitKeys(ctx)
	c.settled(c.mustTransfer(ctx))
	c.settled(c.mustTransfer(ctx)) // so that the keys are not among the last entries, which are in doubt
	var rollBacks []func()
	for _, n := range c.Nodes {
		rollBacks = append(rollBacks, c.snapshotVolume(n))
	}
	lost := c.commitKey(ctx, "later")
	_, epoch := c.leader(0, nil)
	for _, rollBack := range rollBacks {
		rollBack()
	}

	newest := c.Nodes[2]
	c.Nodes = c.Nodes[2:]
	c.mustRun("cluster", "recover", "--data-dir", c.dataDir(newest), "--skew", "0s", "--yes")
	c.must(newest.Start())
	c.leader(epoch, nil)
	c.addNode(ctx, "n4")
	c.addNode(ctx, "n5")
	c.checkKeys(ctx, newest, keys)
	c.checkLost(ctx, "later", lost)
	c.mustRun("tx", "decide", "--all", "--as", "evident", "--reason", "rollback", "--yes")
	c.mustRun("cluster", "accept-keys", "--reason", "no client retries any more")
	c.commitKey(ctx, "new")
	c.check("bank-a", "later", 1)
}

// A cluster of one node has no other clock to compare its own with.
func TestRecoverAStateWhoseTimeIsAhead(t *testing.T) {
	tier.From(t, tier.CI)
	c := startClusterOf(t, localcluster.Config{Nodes: 1})
	ctx, cancel := context.WithTimeout(t.Context(), 3*hangTimeout)
	defer cancel()
	n := c.Nodes[0]
	c.must(n.Stop())
	wrong, err := node.Open(ctx, node.Config{
		Cluster: cluster.Config{ID: n.Name(), Bind: n.Raft, Dir: c.dataDir(n)},
		Drivers: participants.Drivers{},
		Wall:    func() time.Time { return time.Now().AddDate(3, 0, 0) },
	})
	c.must(err)
	poll.Until(t, "the node with the wrong clock to lead", wrong.Coordinator.Leads)
	c.must(wrong.Close(ctx))
	c.must(n.Start())

	keys := c.commitKeys(ctx)
	c.settled(c.commitKey(ctx, "filler-1")) // so that the keys are not among the last entries
	c.settled(c.commitKey(ctx, "filler-2"))
	backup := filepath.Join(c.Dir(), "decree.snap")
	c.mustRun("snapshot", "save", backup)
	rollBack := c.snapshotVolume(n)
	lost := c.commitKey(ctx, "later")
	rollBack()

	args := []string{"cluster", "recover", "--data-dir", c.dataDir(n), "--skew", "0s", "--yes"}
	c.mustRun(args...)
	c.must(n.Start())
	c.checkKeys(ctx, n, keys)
	c.checkLost(ctx, "later", lost)

	c.must(n.Stop())
	c.mustRun(append(args, "--age", "12h")...)
	c.must(n.Start())
	c.checkKeys(ctx, n, keys)
	status, err := c.Client.Status(ctx)
	c.must(err)
	if at := status.GetClusterTime().AsTime(); at.Before(time.Now().AddDate(3, 0, 0).Add(11 * time.Hour)) {
		t.Errorf("cluster time is %s, so new keys would be rejected for hours", at)
	}

	c.must(n.Kill())
	c.must(os.RemoveAll(c.dataDir(n)))
	c.mustRun("snapshot", "restore", backup, "--node-id", n.Name(), "--raft-advertise", n.Raft, "--data-dir", c.dataDir(n), "--skew", "0s", "--yes")
	c.must(n.Start())
	c.checkKeys(ctx, n, keys)
	c.checkLost(ctx, "later", lost)
}
