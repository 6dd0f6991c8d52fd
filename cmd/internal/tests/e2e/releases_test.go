package e2e

// Fixtures for the tests that compare the current code with the releases.

import (
	"context"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/harness/releases"
	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/transport/client"
)

const repositoryRoot = "../../../.."

// firstWithHistory is the first release that keeps finished transactions on disk.
const firstWithHistory = "0.3.0"

// splitReleases returns the versions in scripts/releases.txt, split before firstWithHistory.
func splitReleases(t *testing.T) (withoutHistory, withHistory []string) {
	t.Helper()
	versions := releases.Versions(t, repositoryRoot)
	i := slices.Index(versions, firstWithHistory)
	if i < 0 {
		t.Fatalf("scripts/releases.txt does not list %s", firstWithHistory)
	}
	return versions[:i], versions[i:]
}

// forEachRelease runs a subtest with the binary of each release in scripts/releases.txt.
func forEachRelease(t *testing.T, test func(t *testing.T, release string)) {
	t.Helper()
	forEachVersion(t, slices.Concat(splitReleases(t)), test)
}

// forEachVersion runs a subtest for each version. All but the newest release and the versions in
// always are left to make verify, so that CI does not grow with each release.
func forEachVersion(t *testing.T, versions []string, test func(t *testing.T, release string), always ...string) {
	t.Helper()
	long(t)
	all := releases.Versions(t, repositoryRoot)
	for _, version := range versions {
		t.Run(version, func(t *testing.T) {
			if version != all[len(all)-1] && !slices.Contains(always, version) {
				fullOnly(t)
			}
			test(t, buildRelease(t, version))
		})
	}
}

// buildRelease builds a release from the repository's history, once. The binary has failpoints,
// which do nothing unless a test sets them.
func buildRelease(t *testing.T, version string) string {
	t.Helper()
	long(t)
	commit := releases.Commit(t, repositoryRoot, version)
	builds.Lock()
	defer builds.Unlock()
	if path, ok := builds.done[commit]; ok {
		return path
	}
	builds.done[commit] = releases.Build(t, repositoryRoot, version, filepath.Join(builds.dir, version), "failpoints")
	return builds.done[commit]
}

// releaseLevel waits until the cluster has the newest level of the release that it runs, and returns it.
func (c *testCluster) releaseLevel() (level fsm.Level) {
	c.t.Helper()
	c.await("the release's level", func(ctx context.Context) bool {
		st, err := c.Client.Status(ctx)
		level = fsm.Level(st.GetLevel())
		return err == nil && st.GetLevel() == st.GetNewestLevel()
	})
	return level
}

// awaitNewestLevel waits until every node has the level of the current code.
func (c *testCluster) awaitNewestLevel() {
	c.t.Helper()
	for _, n := range c.Nodes {
		c.await("the level to rise on "+n.Name(), func(ctx context.Context) bool {
			st, err := c.Client.NodeStatus(ctx, n.Endpoint)
			return err == nil && st.GetLevel() == uint32(fsm.Newest)
		})
	}
}

// commitKeysIfSupported is commitKeys for a cluster of a release, which may have no keys yet.
func (c *testCluster) commitKeysIfSupported() map[string]client.Result {
	c.t.Helper()
	if c.releaseLevel() < fsm.Baseline {
		return nil
	}
	ctx, cancel := context.WithTimeout(c.t.Context(), hangTimeout)
	defer cancel()
	return c.commitKeys(ctx)
}

// fillLogUntilSnapshot submits large transactions, which abort, until each of the nodes has written
// a new snapshot. The releases without a history take one after 128 MiB of log, with no setting for that.
func (c *testCluster) fillLogUntilSnapshot(nodes []*testcluster.Node) {
	c.t.Helper()
	newest := func(n *testcluster.Node) string {
		// The directory of a finished snapshot ends in a timestamp, and of an unfinished one in .tmp.
		paths, err := filepath.Glob(filepath.Join(c.dataDir(n), "snapshots", "*[0-9]"))
		c.must(err)
		return strings.Join(paths, " ")
	}
	before := map[*testcluster.Node]string{}
	for _, n := range nodes {
		before[n] = newest(n)
	}
	large := client.Transaction{Branches: []client.Branch{client.Bytes("bank-a", make([]byte, 1_000_000))}}
	c.await("new snapshots", func(ctx context.Context) bool {
		_, _ = c.Client.Submit(ctx, large) // Only its size in the log matters.
		return !slices.ContainsFunc(nodes, func(n *testcluster.Node) bool { return newest(n) == before[n] })
	})
}
