package cluster_test

// These tests check that the leader's work starts after a barrier and returns before the node's next term
// starts (R3), that work which outlives its term ends the process, and that Close transfers leadership.

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cluster/clustertest"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// termTracker records the leader's work on every node, and fails the test if terms overlap.
type termTracker struct {
	t      *testing.T
	linger time.Duration // how long the work continues after its context is canceled

	mu     sync.Mutex
	active map[string]uint64 // guarded by mu: the term whose work is running, by node
	led    map[uint64]string // guarded by mu: the leader, by term
	order  []uint64          // guarded by mu: terms in the order in which they started
	begun  chan uint64       // receives each term as it starts
}

func newTermTracker(t *testing.T) *termTracker {
	return &termTracker{t: t, active: map[string]uint64{}, led: map[uint64]string{}, begun: make(chan uint64, 1000)}
}

func (e *termTracker) lead(n *cluster.Node, id string) func(context.Context, uint64) {
	return func(ctx context.Context, term uint64) {
		e.begin(id, term)
		<-ctx.Done()
		if e.linger > 0 {
			time.Sleep(e.linger)
		}
		e.end(id)
	}
}

func (e *termTracker) begin(id string, term uint64) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if before, ok := e.active[id]; ok {
		e.t.Errorf("%s begins term %d while its work of term %d still runs", id, term, before)
	}
	if before, ok := e.led[term]; ok {
		e.t.Errorf("%s and %s both lead term %d", before, id, term)
	}
	if n := len(e.order); n > 0 && term <= e.order[n-1] {
		e.t.Errorf("term %d begins after term %d", term, e.order[n-1])
	}
	e.active[id], e.led[term] = term, id
	e.order = append(e.order, term)
	e.begun <- term
}

func (e *termTracker) end(id string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	delete(e.active, id)
}

// of returns the term whose work is running on a node, or 0.
func (e *termTracker) of(id string) uint64 {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.active[id]
}

func (e *termTracker) running() int {
	e.mu.Lock()
	defer e.mu.Unlock()
	return len(e.active)
}

// Leadership changes 15 times, through partitions, crashes and transfers. Each term has one leader, and a
// node's work never overlaps with its next term's.
func TestTermsNeverOverlapOnANode(t *testing.T) {
	tier.From(t, tier.CI)
	inVirtualTime(t, func(t *testing.T) {
		var js journals
		e := newTermTracker(t)
		e.linger = 300 * time.Millisecond
		c := clustertest.New(t, clustertest.Options{LogStore: logStore, FSM: js.make, Lead: e.lead})
		<-e.begun
		for i := range 15 {
			leader := c.WaitLeader().Status().ID
			switch i % 3 {
			case 0:
				c.Isolate(leader)
				<-e.begun
				c.Network.Heal()
			case 1:
				c.Crash(leader)
				<-e.begun
				c.Start(leader)
			case 2:
				if err := c.Node(leader).TransferLeadership(within(t, time.Minute), ""); err != nil {
					t.Fatal(err)
				}
				<-e.begun
			}
			c.Apply(fmt.Append(nil, i))
		}
		for _, id := range c.IDs() {
			c.Stop(id)
		}
		if n := e.running(); n != 0 {
			t.Errorf("the work of %d terms outlived Close", n)
		}
	})
}

// A node that is re-elected while its previous term's work is still running waits for that work to return.
func TestNewTermWaitsForPreviousTermsWork(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		var js journals
		e := newTermTracker(t)
		e.linger = 2 * time.Second
		c := clustertest.New(t, clustertest.Options{LogStore: logStore, FSM: js.make, Lead: e.lead})
		before := <-e.begun
		node := c.WaitLeader()
		if err := node.TransferLeadership(within(t, time.Minute), ""); err != nil {
			t.Fatal(err)
		}
		<-e.begun
		if err := c.WaitLeader().TransferLeadership(within(t, time.Minute), node.Status().ID); err != nil {
			t.Fatal(err)
		}
		if at := e.of(node.Status().ID); c.WaitLeader() != node || at != before {
			t.Fatalf("setup failed: the re-elected node is running term %d, want %d", at, before)
		}
		if after := <-e.begun; e.of(node.Status().ID) != after {
			t.Errorf("term %d began elsewhere", after)
		}
	})
}

// A new leader applies every committed entry before its work starts.
func TestLeaderWorkStartsAfterBarrier(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		var js journals
		type start struct {
			id      string
			applied []string
		}
		starts := make(chan start, 10)
		lead := func(_ *cluster.Node, id string) func(context.Context, uint64) {
			return func(ctx context.Context, _ uint64) {
				starts <- start{id, js.of(id).all()}
				<-ctx.Done()
			}
		}
		c := clustertest.New(t, clustertest.Options{LogStore: logStore, FSM: js.make, Lead: lead})
		first := <-starts
		for i := range 50 {
			c.Apply(fmt.Append(nil, i))
		}
		c.Crash(first.id)
		if next := <-starts; len(next.applied) < 50 {
			t.Errorf("%s leads with %d of 50 entries that were committed before", next.id, len(next.applied))
		}
	})
}

// If the leader's work does not return within LeadGrace, the node exits without starting another term.
func TestWorkThatOutlivesItsTermEndsTheProcess(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		var js journals
		release := make(chan struct{})
		terms := make(chan string, 100)
		lead := func(_ *cluster.Node, id string) func(context.Context, uint64) {
			return func(ctx context.Context, _ uint64) {
				terms <- id
				<-ctx.Done()
				<-release // ignores the cancellation
			}
		}
		c := clustertest.New(t, clustertest.Options{LogStore: logStore, FSM: js.make, Lead: lead})
		stuck := <-terms
		c.Isolate(stuck)
		if err := c.WaitExit(stuck); !strings.Contains(err.Error(), "did not stop") {
			t.Errorf("exit: %v", err)
		}
		c.Network.Heal()
		time.Sleep(time.Minute)
		close(release)
		for len(terms) > 0 {
			if id := <-terms; id == stuck {
				t.Errorf("%s began another term with work still running", id)
			}
		}
	})
}

// Work that returns early is not restarted in the same term.
func TestWorkRunsOnceInATerm(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		var js journals
		began := make(chan uint64, 100)
		lead := func(*cluster.Node, string) func(context.Context, uint64) {
			return func(_ context.Context, term uint64) { began <- term }
		}
		c := clustertest.New(t, clustertest.Options{LogStore: logStore, FSM: js.make, Lead: lead})
		<-began
		time.Sleep(time.Minute)
		if len(began) != 0 {
			t.Errorf("the work of term %d began again", <-began)
		}
		leader := c.WaitLeader().Status().ID
		c.Crash(leader)
		<-began
	})
}

// Lead may be called after the node has become the leader.
func TestLeadAfterTheElection(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		var js journals
		c := clustertest.New(t, clustertest.Options{LogStore: logStore, Nodes: 1, FSM: js.make})
		leader := c.WaitLeader()
		synctest.Wait()
		began := make(chan uint64, 1)
		leader.Lead(func(_ context.Context, term uint64) { began <- term })
		if term := <-began; term != leader.Status().Term {
			t.Errorf("began in term %d, Raft is in %d", term, leader.Status().Term)
		}
	})
}

// After a graceful stop, the next term starts without waiting for an election timeout.
func TestCloseTransfersLeadership(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		var js journals
		e := newTermTracker(t)
		c := clustertest.New(t, clustertest.Options{LogStore: logStore, FSM: js.make, Lead: e.lead})
		<-e.begun
		for range 5 {
			leader := c.WaitLeader().Status().ID
			began := time.Now()
			c.Stop(leader)
			<-e.begun
			if took := time.Since(began); took >= cluster.DefaultElectionTimeout {
				t.Errorf("the next term began %s after the stop, an election takes %s", took, cluster.DefaultElectionTimeout)
			}
			c.Start(leader)
		}
	})
}

// Close succeeds even if no voter can take over. A second Close returns the same result.
func TestCloseSucceedsWhileOtherVotersAreDown(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c, _ := threeNodes(t)
		n := c.WaitLeader()
		for _, id := range others(c, n.Status().ID) {
			c.Crash(id)
		}
		c.Stop(n.Status().ID)
		if err := n.Close(context.Background()); err != nil {
			t.Errorf("second close: %v", err)
		}
		if _, _, err := n.Apply([]byte("late")).Wait(context.Background()); !errors.Is(err, cluster.ErrNotLeader) {
			t.Errorf("apply on a closed node: %v", err)
		}
		if err := n.Barrier(context.Background()); !errors.Is(err, cluster.ErrNotLeader) {
			t.Errorf("barrier on a closed node: %v", err)
		}
	})
}

func TestLeaderChangesNotifiesSubscriber(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c, _ := threeNodes(t)
		first := c.WaitLeader().Status().ID
		n := c.Node(others(c, first)[0])
		changes, cancel := n.LeaderChanges()
		defer cancel()
		c.Crash(first)
		for leader, ok := n.Leader(); !ok || leader.ID == first; leader, ok = n.Leader() {
			select {
			case <-changes:
			case <-time.After(time.Minute):
				t.Fatal("no notification arrived")
			}
		}
	})
}

func TestTransferLeadership(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c, _ := threeNodes(t)
		for range 3 {
			for _, id := range c.IDs() {
				c.Apply([]byte("a"))
				if err := c.WaitLeader().TransferLeadership(within(t, time.Minute), id); err != nil {
					t.Fatal(err)
				}
				poll.Until(t, id+" leads", func() bool { return c.WaitLeader().Status().ID == id })
			}
		}
	})
}

// The target has just restarted, as in a rolling upgrade, so all of the leader's pooled connections to it are
// dead.
func TestTransferToANodeThatHasJustRestarted(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c, _ := threeNodes(t)
		for range tier.Size(8, 8, 20) {
			c.Apply([]byte("a"))
			leader, target := c.WaitLeader(), follower(c)
			c.Stop(target)
			c.Start(target)
			if err := leader.TransferLeadership(within(t, time.Minute), target); err != nil {
				t.Fatal(err)
			}
			poll.Until(t, target+" leads", func() bool { return c.WaitLeader().Status().ID == target })
		}
	})
}
