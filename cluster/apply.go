package cluster

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// enqueueTimeout limits how long a proposal waits for Raft's main loop, which may be in an fsync. A proposal
// that times out here has definitely failed.
const enqueueTimeout = 2 * time.Second

// Pending is a proposed entry. Several goroutines may call Wait, any number of times.
type Pending struct {
	n *Node
	p *proposal
}

// proposal holds the result of a Raft future. Future.Error takes no context and must not be called
// concurrently, so one goroutine waits for it and publishes the result here.
type proposal struct {
	done     chan struct{}
	index    uint64 // these are set before done is closed
	response any
	err      error
}

// Apply proposes an entry without waiting for the result. If the disk is busy, it may block for up to two
// seconds until Raft accepts the entry. Entries from one goroutine are appended in the order of its calls.
func (n *Node) Apply(data []byte) Pending {
	return n.propose(func() raft.Future { return n.raft.Apply(data, enqueueTimeout) })
}

// Wait returns the entry's index and the state machine's response once this node has applied the entry.
//
// An error wraps [ErrNotLeader] if the entry was definitely not appended. Otherwise it wraps [ErrUnknown],
// and the entry may still be applied. That includes the case in which ctx is done.
func (p Pending) Wait(ctx context.Context) (index uint64, response any, err error) {
	select {
	case <-p.p.done:
	case <-ctx.Done():
		// Raft may never complete the future if the node is closing.
		return 0, nil, fmt.Errorf("%w: %w", ErrUnknown, ctx.Err())
	}
	if p.p.err != nil {
		p.n.transfers.onProposalError(p.p.err)
		return 0, nil, classify(p.p.err, p.p.index)
	}
	return p.p.index, p.p.response, nil
}

// Done returns a channel that is closed when the result is available. That may never happen if the node
// closes.
func (p Pending) Done() <-chan struct{} { return p.p.done }

// propose starts a Raft operation and collects its result in the background.
func (n *Node) propose(start func() raft.Future) Pending {
	p := &proposal{done: make(chan struct{})}
	if !n.beginProposal() {
		p.err = raft.ErrRaftShutdown
		close(p.done)
		return Pending{n, p}
	}
	future := start()
	go func() {
		defer n.proposals.Done()
		defer close(p.done)
		p.err = future.Error()
		if f, ok := future.(raft.IndexFuture); ok {
			p.index = f.Index()
		}
		if f, ok := future.(raft.ApplyFuture); ok && p.err == nil {
			p.response = f.Response()
		}
	}()
	return Pending{n, p}
}

// beginProposal registers a proposal for Close to wait for. It returns false if Raft is not running.
func (n *Node) beginProposal() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.closed || n.raft == nil {
		return false
	}
	n.proposals.Add(1)
	return true
}

// Barrier returns once this node has applied everything that was committed before the call. Success proves
// that the node was the leader at some point after the call began. Concurrent callers share one round.
//
// It uses Raft's Barrier, which is a log entry. VerifyLeader would not do, because it counts responses to
// heartbeats that were sent before the call. The error wraps [ErrNotLeader] or [ErrUnknown].
func (n *Node) Barrier(ctx context.Context) error { return n.barriers.wait(ctx) }

// sharedRounds runs an operation, such as a barrier or a readiness check, once for a batch of callers. One
// round runs at a time. A caller only joins a round that starts after its call, so the result is never stale.
type sharedRounds struct {
	do func() error

	wg      sync.WaitGroup // run
	mu      sync.Mutex
	closed  bool   // guarded by mu
	running bool   // guarded by mu
	next    *round // guarded by mu: starts when the running one ends
}

type round struct {
	done chan struct{}
	err  error // set before done is closed
}

func (b *sharedRounds) wait(ctx context.Context) error {
	r, err := b.join()
	if err != nil {
		return err
	}
	select {
	case <-r.done:
		return r.err
	case <-ctx.Done():
		return fmt.Errorf("%w: barrier: %w", ErrUnknown, ctx.Err())
	}
}

func (b *sharedRounds) join() (*round, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.closed {
		return nil, fmt.Errorf("%w: the node is closed", ErrNotLeader)
	}
	if b.next == nil {
		b.next = &round{done: make(chan struct{})}
	}
	if !b.running {
		b.running = true
		b.wg.Go(b.run)
	}
	return b.next, nil
}

// run runs rounds until no caller is waiting.
func (b *sharedRounds) run() {
	for {
		b.mu.Lock()
		r := b.next
		b.next = nil
		b.running = r != nil
		b.mu.Unlock()
		if r == nil {
			return
		}
		r.err = b.do()
		close(r.done)
	}
}

// close rejects new callers and waits for the remaining rounds.
func (b *sharedRounds) close() {
	b.mu.Lock()
	b.closed = true
	b.mu.Unlock()
	b.wg.Wait()
}

// runBarrier proposes one barrier and waits for it, or until the node stops.
func (n *Node) runBarrier() error {
	_, _, err := n.propose(func() raft.Future { return n.raft.Barrier(enqueueTimeout) }).Wait(n.ctx)
	return err
}
