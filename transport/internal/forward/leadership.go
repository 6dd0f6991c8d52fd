package forward

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/decree-tx/decree/cluster"
)

const (
	// leaderPoll is the interval for polling leadership. Polling is needed because Raft coalesces
	// its notifications and the coordinator sends none.
	leaderPoll = 100 * time.Millisecond
	// settlePoll is the interval during the few milliseconds after an election in which Raft and
	// the coordinator disagree about whether this node leads.
	settlePoll = 5 * time.Millisecond
)

// errDeposed is the cause for cancelling a call to a leader that has been replaced.
var errDeposed = errors.New("another node is now the leader")

// leadership is a snapshot of this node's view of the leader.
type leadership struct {
	leader       cluster.Peer    // zero while none is known
	leads        bool            // this node drives transactions
	changed      chan struct{}   // closed once there is a newer view
	untilDeposed context.Context // ends when a different node becomes the leader
}

// observer tracks the current leader.
type observer struct {
	// set once by newObserver
	node     Node
	self     string // this node's id
	leads    func() bool
	onChange func(leads bool) // called only by run

	term uint64 // owned by run; Raft's term when it was last read

	mu     sync.Mutex
	now    leadership         // guarded by mu
	last   cluster.Peer       // guarded by mu; the last leader that was known
	depose context.CancelFunc // guarded by mu; ends now.untilDeposed
	// progress is the last time at which this node led, reached its leader or saw an election
	// advance. It is guarded by mu.
	progress time.Time
}

func newObserver(node Node, leads func() bool, onChange func(bool)) *observer {
	o := &observer{node: node, self: node.Status().ID, leads: leads, onChange: onChange}
	o.now.changed = make(chan struct{})
	o.now.untilDeposed, o.depose = context.WithCancel(context.Background())
	return o
}

// view returns the latest view.
func (o *observer) view() leadership {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.now
}

// lastProgress returns the last time at which there was reason to expect a reachable leader.
func (o *observer) lastProgress() time.Time {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.progress
}

func (o *observer) noteProgress() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.progress = time.Now()
}

// heardFrom notes that a node's API has answered. That counts as progress only if it is the
// leader, because calls are not forwarded to any other node.
func (o *observer) heardFrom(p cluster.Peer) {
	if o.view().leader == p {
		o.noteProgress()
	}
}

// run follows the leadership until ctx ends.
func (o *observer) run(ctx context.Context) {
	changes, stop := o.node.LeaderChanges()
	defer stop()
	defer func() {
		o.mu.Lock()
		defer o.mu.Unlock()
		o.depose()
	}()
	for {
		timer := time.NewTimer(o.refresh())
		select {
		case <-ctx.Done():
			timer.Stop()
			return
		case <-changes:
		case <-timer.C:
		}
		timer.Stop()
	}
}

// refresh updates the view and returns the delay until the next poll.
func (o *observer) refresh() time.Duration {
	leader, known := o.node.Leader()
	if !known {
		leader = cluster.Peer{}
	}
	leads := o.leads()
	newLeader := known && leader != o.view().leader
	newTerm := false
	if newLeader || !known {
		// Each round of an election raises the term. A node that is cut off keeps its term,
		// because it cannot win Raft's pre-vote.
		term := o.node.Status().Term
		newTerm, o.term = term != o.term, term
	}
	if leads || leader.ID == o.self || newLeader || newTerm {
		o.noteProgress() // This comes before update, which wakes the waiting calls.
	}
	if o.update(leader, leads) {
		o.onChange(leads)
	}
	if leads != (known && leader.ID == o.self) {
		return settlePoll
	}
	return leaderPoll
}

// update stores the view and reports whether it changed. Calls to the old leader are cancelled only
// when a new leader is known, because the old one may still answer them until then.
func (o *observer) update(leader cluster.Peer, leads bool) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if leader == o.now.leader && leads == o.now.leads {
		return false
	}
	next := leadership{leader: leader, leads: leads, changed: make(chan struct{}), untilDeposed: o.now.untilDeposed}
	if leader != (cluster.Peer{}) && leader != o.last {
		o.depose()
		next.untilDeposed, o.depose = context.WithCancel(context.Background())
		o.last = leader
	}
	close(o.now.changed)
	o.now = next
	return true
}
