package e2e

// An embedded participant must use the file that was registered. While the leader lacks that file, its
// transactions abort or wait. The leader must not create another file, and no money may be lost.

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/transport/client"
)

func TestEmbeddedFileIsTheOneThatWasRegistered(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	c := startCluster(t)
	put := func(at *localcluster.Node, more ...string) ran {
		t.Helper()
		got := run(t, append([]string{"participant", "put", "vault", "--driver", "kv", "--config", `{"path": "vault.db"}`, "--endpoints", at.Endpoint}, more...)...)
		if got.exit != exitOK {
			t.Fatalf("exit %d: %s", got.exit, got.stderr)
		}
		return got
	}
	put(c.Nodes[0])
	home := c.hasVault()
	c.makeLeader(home)
	c.deposit("vault", "alice", 100)

	// The node that has the file fails between the decision and its delivery.
	_, epoch := c.leader(0, nil)
	c.hold(home, "before-delivery")
	id := mustTxID(t)
	decided := make(chan error, 1)
	go func() {
		r, err := c.Client.Submit(t.Context(), client.Transaction{TxID: id, Wait: client.WaitDecision, Branches: []client.Branch{
			client.JSON("vault", add("alice", -30)), client.JSON("bank-a", add("bob", 30)),
		}})
		decided <- errors.Join(err, r.Err())
	}()
	c.awaitHeld(home, "before-delivery")
	c.must(home.Kill())
	c.release(home, "before-delivery")
	next, _ := c.leader(epoch, home)
	if err := <-decided; err != nil {
		t.Fatal(err)
	}

	// Repeating the registration changes nothing, although this node lacks the file.
	if got := put(next, "-o", "json"); !strings.Contains(got.stdout, "/"+home.Name()+`"`) {
		t.Errorf("registered again at %s: %s", next.Name(), got.stdout)
	}
	r, err := c.Client.Submit(t.Context(), client.Transaction{Wait: client.WaitDecision, Branches: []client.Branch{client.JSON("vault", add("alice", 5))}})
	if err != nil || r.Outcome != client.Aborted || r.Reason.Code != client.AbortUnavailable {
		t.Errorf("a deposit without the file: %+v, %v", r, err)
	}
	if at := c.hasVault(); at != home {
		t.Errorf("the file is at %s, and was at %s", at.Name(), home.Name())
	}

	c.must(home.Start())
	c.caughtUp(home)
	c.makeLeader(home)
	c.settled(id)
	c.check("vault", "alice", 70)
	c.check("bank-a", "bob", 30)
	for damaged, err := range c.Client.List(t.Context(), client.Filter{Damaged: true}) {
		t.Errorf("told as damaged: %v (%v)", damaged, err)
	}
	c.await("the aborts to arrive", func(ctx context.Context) bool {
		p, err := c.Client.Participant(ctx, "vault")
		return err == nil && p.GetUnfinished() == 0
	})
}

// hasVault returns the only node that has vault.db in its working directory.
func (c *testCluster) hasVault() *localcluster.Node {
	c.t.Helper()
	var found []*localcluster.Node
	for _, s := range c.Nodes {
		if _, err := os.Stat(filepath.Join(s.Dir(), "vault.db")); err == nil {
			found = append(found, s)
		}
	}
	if len(found) != 1 {
		c.t.Fatalf("%d servers have the file, want one", len(found))
	}
	return found[0]
}
