package cluster_test

// These tests cut network links. They check that an entry that failed with ErrNotLeader is never applied, and
// that every entry that might be applied fails with ErrUnknown instead (R5).

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// The leader's messages arrive, but the responses are lost. It steps down with an entry in flight, and the
// next leader commits that entry. Raft's ErrLeadershipLost must therefore map to ErrUnknown.
func TestEntryWithUnknownOutcomeCanBeCommitted(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c, js := threeNodes(t)
		leader := c.WaitLeader()
		id := leader.Status().ID
		c.Apply([]byte("before"))
		synctest.Wait() // no RPC is in flight when the links are cut
		for _, other := range others(c, id) {
			c.Network.Cut(other, id)
		}
		_, _, err := leader.Apply([]byte("late")).Wait(within(t, time.Minute))
		if !errors.Is(err, cluster.ErrUnknown) || errors.Is(err, cluster.ErrNotLeader) {
			t.Fatalf("got %v, want ErrUnknown alone", err)
		}
		next := c.WaitLeaderExcept(id).Status().ID
		poll.Until(t, next+" applies the entry of the leader before it", func() bool { return js.of(next).has("late") })
	})
}

// An isolated leader cannot know that its entry is lost. After the partition heals, all nodes have the same
// entries.
func TestIsolatedLeaderReturnsErrUnknown(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c, js := threeNodes(t)
		leader := c.WaitLeader()
		id := leader.Status().ID
		c.Isolate(id)
		_, _, err := leader.Apply([]byte("lost")).Wait(within(t, time.Minute))
		if !errors.Is(err, cluster.ErrUnknown) {
			t.Fatalf("got %v, want ErrUnknown", err)
		}
		if err := leader.Barrier(within(t, time.Minute)); !errors.Is(err, cluster.ErrNotLeader) && !errors.Is(err, cluster.ErrUnknown) {
			t.Fatalf("a barrier without a majority: %v", err)
		}
		c.WaitLeaderExcept(id)
		c.Network.Heal()
		c.Apply([]byte("kept"))
		for _, id := range c.IDs() {
			poll.Until(t, id+" holds what the others hold", func() bool {
				return slices.Equal(js.of(id).all(), js.of(c.WaitLeader().Status().ID).all()) && js.of(id).has("kept")
			})
		}
	})
}

// A proposal definitely fails on a follower, during a leadership transfer, and on a closed node.
func TestEntryRejectedWithErrNotLeaderIsNeverApplied(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c, js := threeNodes(t)
		leader, other := c.WaitLeader(), follower(c)
		refuse := func(what string, n *cluster.Node) {
			t.Helper()
			_, _, err := n.Apply([]byte(what)).Wait(within(t, time.Minute))
			if !errors.Is(err, cluster.ErrNotLeader) || errors.Is(err, cluster.ErrUnknown) {
				t.Errorf("%s: got %v, want ErrNotLeader alone", what, err)
			}
		}
		refuse("at a follower", c.Node(other))

		// The transfer stays in progress because its target is unreachable.
		c.Isolate(other)
		transferred := make(chan error, 1)
		go func() { transferred <- leader.TransferLeadership(within(t, time.Minute), other) }()
		synctest.Wait()
		refuse("while the leadership is handed over", leader)
		if err := <-transferred; !errors.Is(err, cluster.ErrUnknown) {
			t.Errorf("a transfer to a node that is cut off: %v", err)
		}
		c.Network.Heal()
		c.Apply([]byte("a"))

		closed := c.WaitLeader()
		c.Stop(closed.Status().ID)
		refuse("on a closed node", closed)
		c.Apply([]byte("b"))
		for _, entry := range js.of(c.WaitLeader().Status().ID).all() {
			if entry != "a" && entry != "b" {
				t.Errorf("%q failed with ErrNotLeader but was applied", entry)
			}
		}
	})
}

// If the caller's context is done before the commit, Wait returns ErrUnknown and the entry is still applied.
func TestCanceledWaitReturnsErrUnknown(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c, _ := threeNodes(t)
		leader := c.WaitLeader()
		ctx, cancel := context.WithCancel(context.Background())
		cancel()
		pending := leader.Apply([]byte("a"))
		if _, _, err := pending.Wait(ctx); err != nil && !errors.Is(err, cluster.ErrUnknown) {
			t.Errorf("got %v, want ErrUnknown", err)
		}
		index, answer, err := pending.Wait(within(t, time.Minute)) // Wait can be called again
		if err != nil || index == 0 || answer != 1 {
			t.Errorf("got index %d, answer %v, error %v", index, answer, err)
		}
	})
}

// Links are cut in one or both directions while entries are proposed on every node. All nodes end up with the
// acknowledged entries in the same order, and with none that failed with ErrNotLeader.
func TestAcknowledgedEntriesSurvivePartitions(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c, js := threeNodes(t)
		var answered, refused []string
		c.WaitLeader()
		for i := range 60 {
			from, to := c.IDs()[i%3], c.IDs()[(i+1+i/3%2)%3]
			switch i % 4 {
			case 0:
				c.Network.Cut(from, to)
			case 1:
				c.Network.CutBoth(from, to)
			case 2:
				c.Isolate(from)
			case 3:
				c.Network.Heal()
				c.Apply([]byte("healed"))
			}
			for _, id := range c.IDs() {
				entry := fmt.Sprintf("%d at %s", i, id)
				switch _, _, err := c.Node(id).Apply([]byte(entry)).Wait(within(t, 300*time.Millisecond)); {
				case err == nil:
					answered = append(answered, entry)
				case errors.Is(err, cluster.ErrNotLeader):
					refused = append(refused, entry)
				}
			}
		}
		c.Network.Heal()
		c.Apply([]byte("end"))
		if len(answered) == 0 || len(refused) == 0 {
			t.Fatalf("%d entries acknowledged and %d rejected, want some of each", len(answered), len(refused))
		}
		want := js.of(c.WaitLeader().Status().ID).all()
		for _, id := range c.IDs() {
			poll.Until(t, id+" holds what the leader holds", func() bool { return slices.Equal(js.of(id).all(), want) })
		}
		for _, entry := range answered {
			if !slices.Contains(want, entry) {
				t.Errorf("%q was acknowledged but is lost", entry)
			}
		}
		for _, entry := range refused {
			if slices.Contains(want, entry) {
				t.Errorf("%q failed with ErrNotLeader but was applied", entry)
			}
		}
	})
}

// An isolated follower fails to start elections. PreVote keeps it from raising its term, so it does not
// depose the leader when it returns.
func TestRejoiningFollowerDoesNotDeposeLeader(t *testing.T) {
	tier.From(t, tier.CI)
	inVirtualTime(t, func(t *testing.T) {
		c, js := threeNodes(t)
		before := c.WaitLeader().Status()
		away := follower(c)
		c.Isolate(away)
		time.Sleep(time.Minute)
		c.Network.Heal()
		c.Apply([]byte("a"))
		poll.Until(t, away+" is back", func() bool { return js.of(away).has("a") })
		time.Sleep(time.Minute)
		if after := c.WaitLeader().Status(); after.ID != before.ID || after.Term != before.Term {
			t.Errorf("%s leads in term %d, before it was %s in term %d", after.ID, after.Term, before.ID, before.Term)
		}
	})
}
