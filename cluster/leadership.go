package cluster

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// barrierRetry is the time between attempts at the barrier that opens a term. It fails
// while an earlier transfer of leadership is being given up.
const barrierRetry = 20 * time.Millisecond

// Lead sets the work of a leader. Call it once.
//
// In each term in which this node leads, lead runs on a goroutine of the node's, after a
// barrier: everything that earlier leaders committed is applied here. ctx ends with the
// leadership, and lead must return then. The next term's lead starts only after that. Past
// Config.LeadGrace the process exits, because work that outlives its term could act beside
// its successor (rule R3). A lead that returns early is not called again in its term.
func (n *Node) Lead(lead func(ctx context.Context, term uint64)) { n.terms.lead <- lead }

// terms runs the leader's work, one term at a time.
type terms struct {
	n      *Node
	notify chan bool // from Raft: this node has begun or ceased to lead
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

// stop ends the term under way and lets no other begin.
func (t *terms) stop() { t.once.Do(func() { close(t.quit) }) }

// wait returns once the last term's work has ended, or the node has exited over
// it.
func (t *terms) wait() { <-t.ended }

// run reads every change of leadership, at once, and starts and ends terms.
func (t *terms) run() {
	defer close(t.ended)
	var (
		lead    func(context.Context, uint64)
		current *term // nil while no work runs
		due     bool  // this node leads, and the work has not begun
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
			// Whatever the event says, the running work's term is over.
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

// openTerm passes a barrier and returns the term it was passed in; false once ctx
// has ended.
func (n *Node) openTerm(ctx context.Context) (uint64, bool) {
	for ctx.Err() == nil {
		// Terms only grow. Where both readings agree, the barrier's entry has that term.
		before := n.raft.CurrentTerm()
		if n.Barrier(ctx) == nil && n.raft.CurrentTerm() == before && ctx.Err() == nil {
			return before, true
		}
		select {
		case <-time.After(barrierRetry):
		case <-ctx.Done():
		}
	}
	return 0, false
}

// term is one term's work. Its methods do nothing on nil.
type term struct {
	cancel   context.CancelFunc
	finished chan struct{} // closed when the work has returned
	grace    *time.Timer   // runs from the first end
}

// end ends the work's context and starts the clock for its return.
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

// isLeader reports whether Raft says that this node leads.
func (n *Node) isLeader() bool {
	r := n.startedRaft()
	return r != nil && n.ctx.Err() == nil && r.State() == raft.Leader
}

// replicatesTo is whether this node leads in a term, and another is a member.
func (n *Node) replicatesTo(id raft.ServerID, term uint64) bool {
	r := n.startedRaft()
	if r == nil {
		return true // it leads already, and is only just being returned
	}
	return r.State() == raft.Leader && r.CurrentTerm() == term &&
		slices.ContainsFunc(r.GetConfiguration().Configuration().Servers, func(m raft.Server) bool { return m.ID == id })
}

// startedRaft is Raft, nil before it has started.
func (n *Node) startedRaft() *raft.Raft {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.raft
}

// Leader is the leader that this node knows of, which may have been replaced
// already; false while it knows none.
func (n *Node) Leader() (Peer, bool) {
	r := n.startedRaft()
	if r == nil {
		return Peer{}, false
	}
	at, id := r.LeaderWithID()
	return Peer{ID: string(id), RaftAddress: string(at)}, id != ""
}

// leaderChanges tells subscribers that the leader has changed, or may have.
type leaderChanges struct {
	mu   sync.Mutex
	subs map[chan struct{}]struct{} // guarded by mu
}

// LeaderChanges returns a channel that receives after the leader that this node knows of
// has changed. Several changes may come as one: read the channel, then ask Leader. Call the
// function to unsubscribe; the channel is never closed.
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
		default: // it has not read the last one, and will see this one's result
		}
	}
}

// watch subscribes to Raft at once and returns the loop that passes changes on. Raft drops
// what does not fit into the buffer; a change is pending then anyway.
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
