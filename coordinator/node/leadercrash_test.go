package node

import (
	"testing"
	"testing/synctest"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest"
)

// Classic two-phase commit blocks if the coordinator dies after it has decided. Here the decision is
// in the Raft log, so the next leader delivers it. The test runs real Raft in virtual time.
func TestNextLeaderCommitsAfterLeaderDies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCluster(t, nil) // three nodes, and the participants "a" and "b"
		leader, id := c.leader(nil), newID()

		// The leader decides to commit, but its commit calls never reach the participants.
		for _, p := range c.fakes {
			p.Script(participanttest.Commit, id, participanttest.Answer{Fate: participanttest.Dropped, Stay: true})
		}
		request := transfer(id)
		request.Wait = coordinator.WaitDecision
		if got := c.submit(request).Decision(); got != txn.Commit {
			t.Fatalf("the decision is %s, want commit", got)
		}

		// The leader dies. Its links are cut first, so that it cannot hand over its leadership.
		c.net.Isolate(leader.cfg.Cluster.ID)
		c.stop(leader.cfg.Cluster.ID)

		// Both branches are still prepared. From here on, commit calls reach the participants.
		for name, p := range c.fakes {
			if p.Held() != 1 {
				t.Fatalf("%s has %d prepared branches, want 1", name, p.Held())
			}
			p.Unscript(participanttest.Commit, id)
		}

		// The next leader finishes the transaction, although the client does not retry.
		if got := c.awaitSameOutcome(id).State; got != txn.Committed {
			t.Errorf("the transaction is %s, want committed", got)
		}
		c.wantEffects(id, 1) // each participant has committed exactly once
	})
}
