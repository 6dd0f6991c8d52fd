package e2e

import (
	"context"
	"errors"
	"io"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cmd/internal/harness/releases"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

const repositoryRoot = "../../../.."

// newestRelease builds the last release in scripts/releases.txt. Package releasedata tests the stored data of all.
func newestRelease(t *testing.T) string {
	t.Helper()
	versions := releases.Versions(t, repositoryRoot)
	return buildRelease(t, versions[len(versions)-1])
}

// buildRelease builds a release from the repository's history, once. The binary has failpoints,
// which do nothing unless a test sets them.
func buildRelease(t *testing.T, version string) string {
	t.Helper()
	tier.From(t, tier.CI)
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

// saveThroughEveryNode checks that each follower can forward a call that needs the operator token.
func (c *testCluster) saveThroughEveryNode() {
	c.t.Helper()
	for _, n := range c.Nodes {
		through, err := c.DialNode(n)
		c.must(err)
		c.await("a backup through "+n.Name(), func(ctx context.Context) bool {
			return through.SaveSnapshot(ctx, false, func(*decreev1.SnapshotHeader) (io.Writer, error) { return io.Discard, nil }) == nil
		})
		c.must(through.Close())
	}
}

// TestRollingUpgradeCausesNoClientErrors upgrades the oldest release that allows it, node by node under load. Nodes of
// both versions lead on the way, and one that has led goes back to the release. Once every node is
// upgraded the cluster's level rises, and a release that lacks that level refuses to start.
func TestRollingUpgradeCausesNoClientErrors(t *testing.T) {
	tier.From(t, tier.CI)
	before, after := buildRelease(t, cluster.OldestPeer), build(t, "")
	ctx, cancel := context.WithTimeout(t.Context(), 10*hangTimeout)
	defer cancel()
	c := startClusterFrom(t, before, localcluster.Config{Binary: before})
	level, keys := c.releaseLevel(), c.commitKeys(ctx)
	w := c.startTraffic()
	known := c.commitOne()
	upgrade := func(s *localcluster.Node, path string) {
		c.restart(s, path)
		w.found(s)
		w.progress()
	}
	n1, n2, n3 := c.Nodes[0], c.Nodes[1], c.Nodes[2]
	for _, s := range []*localcluster.Node{n1, n2} {
		upgrade(s, after)
		for _, leader := range []*localcluster.Node{n1, n3} { // one of each version
			c.makeLeader(leader)
			c.saveThroughEveryNode()
			w.progress()
		}
	}
	upgrade(n1, before)
	c.makeLeader(n1)
	w.progress()
	upgrade(n1, after)
	upgrade(n3, after)
	c.awaitNewestLevel()
	w.progress()
	for _, s := range c.Nodes {
		if tx := c.get(s, known); tx.GetState() != decreev1.State_STATE_COMMITTED {
			t.Errorf("%s shows the old release's %s as %s", s.Name(), known, tx.GetState())
		}
	}
	w.end()
	for _, bank := range c.banks { // The participants ran the release until now.
		c.must(bank.Stop())
		bank.Use(after)
		c.must(bank.Start())
	}
	w.audit()
	c.sameHistory()
	c.checkKeys(ctx, n1, keys)
	if level < fsm.Newest {
		c.checkDowngradeFails(n2, before, after)
	}
}

// TestHistoryOfAReleaseIsKept follows keys that are only in the newest release's history store, and no longer
// in its log, through a mixed cluster, a rollback and the upgrade.
func TestHistoryOfAReleaseIsKept(t *testing.T) {
	tier.From(t, tier.Verify)
	t.Parallel()
	release, current := newestRelease(t), build(t, "failpoints")
	c := startClusterFrom(t, release, frequentSnapshots())
	ctx, cancel := context.WithTimeout(t.Context(), 10*hangTimeout)
	defer cancel()
	n1, n2, n3 := c.Nodes[0], c.Nodes[1], c.Nodes[2]
	c.releaseLevel()
	keys := c.commitKeys(ctx)
	c.compactLogs(ctx)

	// The current code opens the store after a crash of the release.
	c.killAndStart(n1, current)
	c.checkKeys(ctx, n1, keys)

	// A node of each version gets the records that it missed from a leader of the other version.
	for _, pair := range [][2]*localcluster.Node{{n1, n3}, {n2, n1}} {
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
}

func TestNodeRefusesPeersBeforeTheBaseline(t *testing.T) {
	tier.From(t, tier.Verify)
	t.Parallel()
	old, current := buildRelease(t, "0.6.0"), build(t, "")
	c := startClusterFrom(t, old, localcluster.Config{Binary: old})
	ctx, cancel := context.WithTimeout(t.Context(), 10*hangTimeout)
	defer cancel()
	c.releaseLevel()
	keys := c.commitKeys(ctx)
	// The operator tries a rolling upgrade. Whichever nodes are the majority keep committing.
	for i, n := range c.Nodes[:2] {
		c.must(n.Stop())
		n.Use(current)
		c.must(n.Start())
		refusal := regexp.MustCompile(`node n3 runs a release before 0\.7\.0.*stop all nodes`)
		c.await(n.Name()+" to refuse n3", func(context.Context) bool { return refusal.MatchString(c.log(n.Process)) })
		majority, err := client.New(client.Config{Endpoints: c.Endpoints()[1-i : 3-i]})
		c.must(err)
		defer majority.Close()
		key := "after-" + n.Name()
		r, err := majority.Submit(ctx, keyed(key))
		c.must(errors.Join(err, r.Err()))
		keys[key] = r
	}

	for _, n := range c.Nodes {
		c.must(n.Stop())
		n.Use(current)
	}
	c.must(c.StartEnded())
	c.awaitNewestLevel()
	for _, n := range c.Nodes {
		c.checkKeys(ctx, n, keys)
	}
	c.commitOne()
	c.sameHistory()
}

// killAndStart crashes a node whose history is on disk, and starts it with the given binary.
func (c *testCluster) killAndStart(n *localcluster.Node, binary string) {
	c.t.Helper()
	c.must(n.Kill())
	if tables, err := filepath.Glob(filepath.Join(c.dataDir(n), "history", "records", "*.sst")); len(tables) == 0 {
		c.t.Fatalf("%s has no history on disk: %v", n.Name(), err)
	}
	n.Use(binary)
	c.must(n.Start())
	c.caughtUp(n)
}

// checkDowngradeFails checks that an older binary exits with an explanation, and leaves the node's data
// intact for the newer one.
func (c *testCluster) checkDowngradeFails(s *localcluster.Node, older, newer string) {
	c.t.Helper()
	c.must(s.Stop())
	s.Use(older)
	c.must(s.Start())
	c.await("the older binary to end", func(context.Context) bool { return !s.Alive() })
	log := c.log(s.Process)
	if log = log[max(0, len(log)-2000):]; s.Err() == nil || !strings.Contains(log, "this node's binary is too old") {
		c.t.Errorf("it ended with %v and said:\n%s", s.Err(), log)
	}
	s.Use(newer)
	c.must(s.Start())
	c.caughtUp(s)
	c.sameHistory()
}

// commitOne commits a small transaction and returns its txid.
func (c *testCluster) commitOne() string {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), hangTimeout)
	defer cancel()
	r, err := c.Client.Submit(ctx, client.Transaction{Branches: []client.Branch{client.JSON("bank-a", add("one", 1))}})
	if err == nil {
		err = r.Err()
	}
	if err != nil {
		c.t.Fatal(err)
	}
	return r.TxID
}

// makeLeader transfers leadership to a node and waits until it leads.
func (c *testCluster) makeLeader(s *localcluster.Node) {
	c.t.Helper()
	c.await(s.Name()+" to lead", func(ctx context.Context) bool {
		if st, err := c.Client.NodeStatus(ctx, s.Endpoint); err == nil && st.GetLeader() == s.Name() {
			return true
		}
		_ = c.Client.TransferLeadership(ctx, s.Name()) // This is retried if the node has not caught up.
		return false
	})
}

// sameHistory waits until all nodes list the same transactions with the same outcomes.
func (c *testCluster) sameHistory() {
	c.t.Helper()
	var at []*client.Client
	for _, s := range c.Nodes {
		at = append(at, c.at(s))
	}
	c.await("one history", func(context.Context) bool {
		told := history(c.t.Context(), at[0])
		return told != "" && told == history(c.t.Context(), at[1]) && told == history(c.t.Context(), at[2])
	})
}

// history returns a node's list of transactions, or "" after an error.
func history(ctx context.Context, c *client.Client) string {
	var told strings.Builder
	for tx, err := range c.List(ctx, client.Filter{}) {
		if err != nil {
			return ""
		}
		told.WriteString(tx.GetTxid() + " " + tx.GetState().String() + "\n")
	}
	return told.String()
}
