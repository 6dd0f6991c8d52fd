package e2e

import (
	"context"
	"errors"
	"maps"
	"path/filepath"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
)

// TestHistoryOfAReleaseIsKept follows keys that are only in a release's history store, and no longer
// in its log, through a mixed cluster, a rollback, the upgrade and a restore.
func TestHistoryOfAReleaseIsKept(t *testing.T) {
	t.Parallel()
	_, withHistory := splitReleases(t)
	forEachVersion(t, withHistory, func(t *testing.T, release string) {
		current := build(t, "failpoints")
		c := startClusterFrom(t, release, frequentSnapshots())
		ctx, cancel := context.WithTimeout(t.Context(), 10*hangTimeout)
		defer cancel()
		n1, n2, n3 := c.Nodes[0], c.Nodes[1], c.Nodes[2]
		keys := c.commitKeysIfSupported()
		c.compactLogs(ctx)
		backup, inBackup := c.Path("release.snap"), maps.Clone(keys)
		c.mustExec(release, "snapshot", "save", backup, "--endpoints", n1.Endpoint)
		c.commitOne() // The backup ended the log with a barrier, which the applied index does not count.

		// The current code opens the store after a crash of the release.
		c.killAndStart(n1, current)
		c.checkKeys(ctx, n1, keys)

		// A node of each version gets the records that it missed from a leader of the other version.
		for _, pair := range [][2]*testcluster.Node{{n1, n3}, {n2, n1}} {
			leader, behind := pair[0], pair[1]
			c.makeLeader(leader)
			c.must(behind.Stop())
			key := "missed-by-" + behind.Name()
			r, err := c.Client.Submit(ctx, keyed(key))
			c.must(errors.Join(err, r.Err()))
			keys[key] = r
			all := c.Nodes
			c.Nodes = c.Others(behind)
			c.compactLogs(ctx)
			c.Nodes = all
			c.must(behind.Start())
			c.caughtUp(behind)
			c.logged(behind, "Installed remote snapshot")
			c.checkKeys(ctx, behind, keys)
		}

		// The release opens a store that the current code has written to.
		c.killAndStart(n1, release)
		c.checkKeys(ctx, n1, keys)

		for _, n := range c.Nodes {
			c.restart(n, current)
		}
		c.awaitNewestLevel()
		c.compactLogs(ctx)
		for _, n := range c.Nodes {
			c.killAndStart(n, current)
			c.checkKeys(ctx, n, keys)
		}
		c.sameHistory()

		for _, n := range c.Nodes {
			c.must(n.Kill())
		}
		c.Nodes = c.Nodes[:1]
		c.restoreWithEither(release, current, backup, func() { c.checkKeys(ctx, n1, inBackup) })
	})
}

// killAndStart crashes a node whose history is on disk, and starts it with the given binary.
func (c *testCluster) killAndStart(n *testcluster.Node, binary string) {
	c.t.Helper()
	c.must(n.Kill())
	if tables, err := filepath.Glob(filepath.Join(c.dataDir(n), "history", "records", "*.sst")); len(tables) == 0 {
		c.t.Fatalf("%s has no history on disk: %v", n.Name(), err)
	}
	n.Use(binary)
	c.must(n.Start())
	c.caughtUp(n)
}
