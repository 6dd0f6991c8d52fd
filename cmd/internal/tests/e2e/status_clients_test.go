package e2e

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/transport/client"
)

func TestStatusReportsWhatClientsExperience(t *testing.T) {
	tier.From(t, tier.CI)
	c := startCluster(t)
	all := strings.Join(c.Endpoints(), ",")
	order := func(key, participant string) error {
		_, err := c.Client.Submit(t.Context(), client.Transaction{Key: key, Branches: []client.Branch{client.JSON(participant, add("alice", 1))}})
		return err
	}

	order("order-1", "bank-typo")
	awaitStatus(t, all, exitOK, "All is well.")
	for range 10 {
		order("order-1", "bank-typo")
	}
	awaitStatus(t, all, exitFailed, "Most keyed submit requests to n", `UNKNOWN_PARTICIPANT: unknown participant "bank-typo"`)

	// Restore one node. The operator's endpoints still name the two others.
	if _, err := c.Client.Begin(t.Context(), time.Hour); err != nil {
		t.Fatal(err)
	}
	file, n1 := filepath.Join(c.Dir(), "decree.snap"), c.Nodes[0]
	c.mustRun("snapshot", "save", file)
	for _, n := range c.Nodes {
		c.must(errors.Join(n.Kill(), os.RemoveAll(c.dataDir(n))))
	}
	c.Nodes = c.Nodes[:1]
	c.mustRun("snapshot", "restore", file, "--node-id", n1.Name(), "--data-dir", c.dataDir(n1), "--raft-advertise", n1.Raft, "--skew", "0s", "--yes")
	c.must(n1.Start())
	awaitStatus(t, all, exitFailed, "The cluster was restored, and rejects keyed requests", "decree cluster accept-keys")
	got := run(t, "status", "--endpoints", all).stdout
	if strings.Contains(got, "Start ") || !strings.Contains(got, "every member of the cluster is running") || !strings.Contains(got, "Never start a node from before") {
		t.Errorf("the advice about the old nodes is wrong:\n%s", got)
	}
	for range 10 {
		if err := order("order-2", "bank-a"); !errors.Is(err, client.ErrKeysLost) {
			t.Fatal(err)
		}
	}

	c.mustRun("cluster", "accept-keys", "--reason", "no retries are left")
	awaitStatus(t, n1.Endpoint, exitFailed, "1 transaction from before the restore is waiting", "decree tx unresolved")
	c.mustRun("tx", "decide", strings.TrimSpace(c.mustRun("tx", "unresolved", "-q")), "--as", "aborted", "--reason", "it did nothing", "--yes")
	awaitStatus(t, n1.Endpoint, exitOK, "All is well.")
}
