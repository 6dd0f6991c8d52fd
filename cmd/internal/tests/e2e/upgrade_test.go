package e2e

import (
	"context"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/harness/releases"
	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/fsm"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

// TestRollingUpgradeCausesNoClientErrors upgrades a release's cluster node by node under load. Nodes of
// both versions lead on the way, and one that has led goes back to the release. Once every node is
// upgraded the cluster's level rises, and a release that lacks that level refuses to start.
func TestRollingUpgradeCausesNoClientErrors(t *testing.T) {
	versions := releases.Versions(t, repositoryRoot)
	forEachVersion(t, versions, rollingUpgrade, versions[0])
}

func rollingUpgrade(t *testing.T, before string) {
	after := build(t, "")
	c := startClusterFrom(t, before, testcluster.Config{Binary: before})
	level, keys := c.releaseLevel(), c.commitKeysIfSupported()
	w := c.startTraffic()
	known := c.commitOne()
	upgrade := func(s *testcluster.Node, path string) {
		c.restart(s, path)
		w.found(s)
		w.progress()
	}
	n1, n2, n3 := c.Nodes[0], c.Nodes[1], c.Nodes[2]
	for _, s := range []*testcluster.Node{n1, n2} {
		upgrade(s, after)
		for _, leader := range []*testcluster.Node{n1, n3} { // one of each version
			c.makeLeader(leader)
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
	ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
	defer cancel()
	c.checkKeys(ctx, n1, keys)
	if level < fsm.Newest {
		c.checkDowngradeFails(n2, before, after)
	}
}

// TestSnapshotsCrossVersions makes a node of each version catch up from a snapshot that a leader of
// the other version took, and then lead. TestHistoryOfAReleaseIsKept does that for the later releases.
func TestSnapshotsCrossVersions(t *testing.T) {
	withoutHistory, _ := splitReleases(t)
	forEachVersion(t, withoutHistory, func(t *testing.T, release string) {
		current := build(t, "")
		c := startClusterFrom(t, release, testcluster.Config{Binary: release})
		n1, n2, n3 := c.Nodes[0], c.Nodes[1], c.Nodes[2]
		c.restart(n1, current) // n2 and n3 keep the cluster at the release's level.
		for round, pair := range [][2]*testcluster.Node{{n1, n3}, {n2, n1}} {
			leader, behind := pair[0], pair[1]
			c.makeLeader(leader)
			c.must(behind.Stop())
			c.commitOne()
			// Both running nodes compact, so that it does not matter if the leader changes.
			c.fillLogUntilSnapshot(c.Others(behind))
			c.must(behind.Start())
			c.caughtUp(behind)
			c.logged(behind, "Installed remote snapshot")
			c.makeLeader(behind)
			c.check("bank-a", "one", round+1)
			c.sameHistory()
		}
	})
}

// checkDowngradeFails checks that an older binary exits with an explanation, and leaves the node's data
// intact for the newer one.
func (c *testCluster) checkDowngradeFails(s *testcluster.Node, older, newer string) {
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
func (c *testCluster) makeLeader(s *testcluster.Node) {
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
