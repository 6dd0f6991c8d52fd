package cluster

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/fsm/support/async"
)

// barrierRetry is the delay between attempts at a term's opening barrier. The barrier fails while an earlier
// leadership transfer is still being canceled.
const barrierRetry = 20 * time.Millisecond

// Lead registers the function that does the leader's work. Call it once.
//
// In each term in which this node is the leader, lead runs on its own goroutine. It starts after a barrier,
// so everything that earlier leaders committed is already applied. ctx is canceled when leadership ends, and
// lead must then return. The next term's call starts only after that. If lead takes longer than
// Config.LeadGrace to return, the process exits, because it could otherwise act concurrently with the next
// leader (R3). If lead returns early, it is not called again in the same term.
func (n *Node) Lead(lead func(ctx context.Context, term uint64)) { n.terms.lead <- lead }

// terms runs the leader's work, one term at a time.
type terms struct {
	n      *Node
	notify chan bool // from Raft: true on gaining leadership, false on losing it
	lead   chan func(context.Context, uint64)
	quit   chan struct{} // closed by stop
	once   sync.Once
	ended  chan struct{} // closed when run has returned
}

func newTerms(n *Node) *terms {
	return &terms{
		n: n, notify: make(chan bool, notifyBuffer), lead: make(chan func(context.Context, uint64), 1),
		quit: make(chan struct{}), ended: make(chan struct{}),
	}
}

// stop cancels the current term's work and prevents further terms.
func (t *terms) stop() { t.once.Do(func() { close(t.quit) }) }

// wait blocks until the last term's work has returned, or has overrun LeadGrace and made the node exit.
func (t *terms) wait() { <-t.ended }

// run starts and cancels the leader's work as leadership changes. It reads notify promptly, so that Raft
// never blocks.
func (t *terms) run() {
	defer close(t.ended)
	var (
		lead    func(context.Context, uint64)
		current *term // nil while no work runs
		due     bool  // this node is the leader, but the work has not started
		quit    = t.quit
	)
	for {
		if due && current == nil && lead != nil {
			due = false
			current = t.start(lead)
		}
		select {
		case lead = <-t.lead:
		case due = <-t.notify:
			// Either event means that the running work's term is over.
			current.end(t.n.cfg.LeadGrace)
			t.n.changes.notify()
		case <-current.done():
			current.stopGraceTimer()
			current = nil
		case <-current.overdue():
			t.n.exit(fmt.Errorf("the leader's work did not stop within %s of losing leadership", t.n.cfg.LeadGrace))
			return
		case <-quit:
			quit, lead = nil, nil
			current.end(t.n.cfg.LeadGrace)
		}
		if quit == nil && current == nil {
			return
		}
	}
}

func (t *terms) start(lead func(context.Context, uint64)) *term {
	ctx, cancel := context.WithCancel(context.Background())
	c := &term{cancel: cancel, finished: make(chan struct{})}
	go func() {
		defer close(c.finished)
		defer cancel()
		if number, ok := t.n.openTerm(ctx); ok {
			t.n.log.Info("leading", "term", number)
			lead(ctx, number)
			t.n.log.Info("no longer the leader", "term", number)
		}
	}()
	return c
}

// openTerm retries a barrier until it succeeds, and returns its term. It returns false once ctx is done.
func (n *Node) openTerm(ctx context.Context) (uint64, bool) {
	for ctx.Err() == nil {
		// Terms only increase, so if both readings are equal, the barrier's entry has that term.
		before := n.raft.CurrentTerm()
		if n.Barrier(ctx) == nil && n.raft.CurrentTerm() == before && ctx.Err() == nil {
			return before, true
		}
		async.Sleep(ctx, barrierRetry)
	}
	return 0, false
}

// term is the leader's work in one term. end, done and overdue accept a nil receiver.
type term struct {
	cancel   context.CancelFunc
	finished chan struct{} // closed when the work has returned
	grace    *time.Timer   // started by the first call to end
}

// end cancels the work's context and starts the grace period.
func (c *term) end(grace time.Duration) {
	if c == nil {
		return
	}
	c.cancel()
	if c.grace == nil {
		c.grace = time.NewTimer(grace)
	}
}

func (c *term) stopGraceTimer() {
	if c.grace != nil {
		c.grace.Stop()
	}
}

func (c *term) done() <-chan struct{} {
	if c == nil {
		return nil
	}
	return c.finished
}

func (c *term) overdue() <-chan time.Time {
	if c == nil || c.grace == nil {
		return nil
	}
	return c.grace.C
}

// isLeader reports whether the node is running and Raft considers it the leader.
func (n *Node) isLeader() bool {
	r := n.startedRaft()
	return r != nil && n.ctx.Err() == nil && r.State() == raft.Leader
}

// replicatesTo reports whether this node is the leader of the term and id is a member.
func (n *Node) replicatesTo(id raft.ServerID, term uint64) bool {
	r := n.startedRaft()
	if r == nil {
		return true // Raft became the leader before startRaft stored it
	}
	return r.State() == raft.Leader && r.CurrentTerm() == term &&
		slices.ContainsFunc(r.GetConfiguration().Configuration().Servers, func(m raft.Server) bool { return m.ID == id })
}

// startedRaft returns the Raft instance, or nil if it has not started.
func (n *Node) startedRaft() *raft.Raft {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.raft
}

// Leader returns the leader that this node knows of, which may be out of date, or false if it knows none.
func (n *Node) Leader() (Peer, bool) {
	r := n.startedRaft()
	if r == nil {
		return Peer{}, false
	}
	at, id := r.LeaderWithID()
	return Peer{ID: string(id), RaftAddress: string(at)}, id != ""
}

// leaderChanges notifies subscribers when the leader may have changed.
type leaderChanges struct {
	mu   sync.Mutex
	subs map[chan struct{}]struct{} // guarded by mu
}

// LeaderChanges returns a channel that receives a value after the known leader changes. Several changes may
// be coalesced, so call Leader after each receive. The function unsubscribes. The channel is never closed.
func (n *Node) LeaderChanges() (<-chan struct{}, func()) {
	c := make(chan struct{}, 1)
	l := &n.changes
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.subs == nil {
		l.subs = make(map[chan struct{}]struct{})
	}
	l.subs[c] = struct{}{}
	return c, func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		delete(l.subs, c)
	}
}

func (l *leaderChanges) notify() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for c := range l.subs {
		select {
		case c <- struct{}{}:
		default: // a notification is already pending
		}
	}
}

// watch registers with Raft immediately and returns the loop that forwards its observations. Raft drops an
// observation if the buffer is full, which is harmless because a notification is then pending anyway.
func (l *leaderChanges) watch(n *Node) func() {
	seen := make(chan raft.Observation, notifyBuffer)
	observer := raft.NewObserver(seen, false, func(o *raft.Observation) bool {
		_, ok := o.Data.(raft.LeaderObservation)
		return ok
	})
	n.raft.RegisterObserver(observer)
	return func() {
		defer n.raft.DeregisterObserver(observer)
		for {
			select {
			case <-seen:
				l.notify()
			case <-n.ctx.Done():
				return
			}
		}
	}
}
