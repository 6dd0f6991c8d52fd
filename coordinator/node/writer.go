package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
)

// Limits of one log entry. A larger entry delays heartbeats on a slow link, and at thousands of commands the
// cost per entry is already negligible.
const (
	maxEntryBytes    = 512 << 10
	maxEntryCommands = 4096
)

// proposalTimeout is how long an entry may take before the outcome of its commands is reported as unknown. An
// entry takes this long only if a disk or the majority is about to fail.
const proposalTimeout = 10 * time.Second

// writer writes all commands to the log. Commands that arrive while an entry is in flight are batched into the
// next entry. Each entry has a fixed cost on every node, and a second one in flight would gain nothing, because Raft
// sends a follower one append at a time. It implements coordinator.Log.
type writer struct {
	// set once by newWriter
	member  *cluster.Node
	machine *fsm.Machine
	stopped context.Context
	stop    context.CancelFunc
	done    chan struct{} // closed when run has ended
	wake    chan struct{} // signals run that the queue may not be empty

	awaitProposals func() // see coordinator.Coordinator.AwaitProposals; set before the first proposal

	mu         sync.Mutex // guards the fields below
	queue      []proposal
	closed     bool
	leadership context.Context // nil while this node does not lead
	term       uint64
	base       txn.Time  // cluster time when the epoch began
	since      stopwatch // started when the epoch began
}

// proposal is a command that is queued or in flight.
type proposal struct {
	epoch   uint64
	command fsm.Command
	horizon txn.Time // advances the horizon if not zero
	done    func(fsm.Result, error)
}

func newWriter(member *cluster.Node, machine *fsm.Machine) *writer {
	ctx, cancel := context.WithCancel(context.Background())
	w := &writer{
		member: member, machine: machine, stopped: ctx, stop: cancel, done: make(chan struct{}), wake: make(chan struct{}, 1),
		since: startStopwatch(suspendedTime), awaitProposals: func() {},
	}
	go w.run()
	return w
}

// startEpoch makes the writer accept proposals of an epoch until leading is canceled.
func (w *writer) startEpoch(leading context.Context, term uint64, now txn.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.leadership, w.term, w.base, w.since = leading, term, now, startStopwatch(suspendedTime)
}

// endEpoch makes the writer reject all proposals.
func (w *writer) endEpoch() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.leadership = nil
}

// close fails the queued proposals and waits for run to return.
func (w *writer) close() {
	w.endEpoch()
	w.stop()
	<-w.done
}

// Now implements coordinator.Log.
func (w *writer) Now() txn.Time {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.now()
}

func (w *writer) now() txn.Time { return w.base.Add(w.since.elapsed()) }

func (w *writer) epoch() uint64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.term
}

// Propose implements coordinator.Log. The queue needs no bound of its own, because the
// coordinator bounds its transactions and its callers' commands.
func (w *writer) Propose(epoch uint64, c txn.Command, done func(*txn.Transaction, error)) {
	w.propose(proposal{epoch: epoch, command: c, done: func(r fsm.Result, err error) { done(r.Transaction, err) }})
}

func (w *writer) propose(p proposal) {
	w.mu.Lock()
	defer w.mu.Unlock()
	err := w.machine.Allows(p.command)
	if w.closed {
		err = coordinator.ErrNotLeader
	}
	if err != nil {
		go p.done(fsm.Result{}, err) // coordinator.Log forbids calling done from within Propose
		return
	}
	w.queue = append(w.queue, p)
	select {
	case w.wake <- struct{}{}:
	default:
	}
}

// Barrier implements coordinator.Log.
func (w *writer) Barrier(ctx context.Context) error {
	return translateLogError(w.member.Barrier(ctx))
}

// run sends entries and reports their results. It is the writer's only long-running goroutine.
func (w *writer) run() {
	defer close(w.done)
	for w.stopped.Err() == nil {
		if batch := w.nextBatch(); len(batch) > 0 {
			w.send(batch)
			continue
		}
		select {
		case <-w.wake:
		case <-w.stopped.Done():
		}
	}
	failAll(w.closeQueue(), coordinator.ErrNotLeader)
}

// closeQueue returns the queued proposals and rejects all later ones.
func (w *writer) closeQueue() []proposal {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.closed = true
	batch := w.queue
	w.queue = nil
	return batch
}

func (w *writer) queued() []proposal {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.queue
}

// nextBatch removes as many proposals from the queue as fit into one entry. It measures them without the lock,
// so that Propose does not block. That is safe because only this goroutine removes proposals.
func (w *writer) nextBatch() []proposal {
	if len(w.queued()) == 0 {
		return nil
	}
	w.awaitProposals() // A decision that missed its staging's entry would have to wait for a whole round.
	waiting := w.queued()
	n := w.fitting(waiting[:min(len(waiting), maxEntryCommands)])
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.queue = w.queue[n:]; len(w.queue) == 0 {
		w.queue = nil // lets the array be garbage collected
	}
	return waiting[:n:n]
}

// fitting returns how many of the proposals fit into one entry, which is at least one.
func (w *writer) fitting(waiting []proposal) int {
	bytes, pauses := 0, 0
	for n, c := range w.commands(waiting) {
		if isPause(c) {
			pauses++
		}
		if bytes += fsm.Size(c); n > 0 && bytes > maxEntryBytes || pauses > 1 {
			return w.fitting(waiting[:n]) // A staging whose decision is cut off needs its payloads.
		}
	}
	return len(waiting)
}

// isPause reports whether c pauses or resumes a participant. An entry has at most one such command, because
// participants that were paused by the same entry are resumed together.
func isPause(c fsm.Command) bool {
	if audited, ok := c.(fsm.Audited); ok {
		c = audited.Command
	}
	_, ok := c.(fsm.SetPause)
	return ok
}

// commands returns the commands of one entry, without the payloads that a decision in that entry drops.
func (w *writer) commands(batch []proposal) []fsm.Command {
	commands := make([]fsm.Command, len(batch))
	decided := map[txn.TxID]bool{}
	for i, p := range slices.Backward(batch) {
		commands[i] = p.command
		switch c := p.command.(type) {
		case txn.Decide:
			decided[c.ID] = true
		case txn.CommitBatch:
			for _, m := range c.Members {
				decided[m.ID] = true
			}
		case txn.Stage:
			if decided[c.ID] && !c.Interactive {
				commands[i] = c.WithoutPayloads()
			}
		}
	}
	return commands
}

// send proposes one entry, waits for it, and reports the results of its proposals.
func (w *writer) send(batch []proposal) {
	leading, header := w.header(batch)
	if leading == nil {
		failAll(batch, coordinator.ErrNotLeader)
		return
	}
	if batch = w.rejectOtherEpochs(batch, header.Epoch); len(batch) == 0 {
		return
	}
	encoded, err := fsm.Encode(fsm.Entry{Header: header, Commands: w.commands(batch)})
	if err != nil {
		w.sendSeparately(batch, err)
		return
	}
	ctx, cancel := context.WithTimeout(leading, proposalTimeout)
	defer cancel()
	_, response, err := w.member.Apply(encoded).Wait(ctx)
	if err == nil {
		err = response.(fsm.Applied).Err // an entry with a stale epoch is rejected as a whole
	}
	if err != nil {
		failAll(batch, translateLogError(err))
		return
	}
	for i, r := range response.(fsm.Applied).Results {
		batch[i].done(r, translateCommandError(r.Err))
	}
}

// header returns the leadership's context and the header for a batch. The context is nil if this node is no
// longer the leader.
func (w *writer) header(batch []proposal) (context.Context, txn.Header) {
	w.mu.Lock()
	defer w.mu.Unlock()
	h := txn.Header{Epoch: w.term, Time: w.now()}
	for _, p := range batch {
		h.Horizon = max(h.Horizon, p.horizon)
	}
	if w.leadership != nil && w.leadership.Err() != nil {
		return nil, h // Proven treats a sent entry as proof that earlier ones were applied
	}
	return w.leadership, h
}

// rejectOtherEpochs fails the proposals of other epochs and returns the rest.
func (w *writer) rejectOtherEpochs(batch []proposal, epoch uint64) []proposal {
	kept := batch[:0]
	for _, p := range batch {
		if p.epoch == epoch {
			kept = append(kept, p)
		} else {
			p.done(fsm.Result{}, coordinator.ErrNotLeader)
		}
	}
	return kept
}

// sendSeparately sends each proposal of a batch that cannot be encoded in its own entry, so that only the
// invalid one fails.
func (w *writer) sendSeparately(batch []proposal, err error) {
	if len(batch) == 1 {
		batch[0].done(fsm.Result{}, fmt.Errorf("%w: %w", coordinator.ErrInvalid, err))
		return
	}
	for i := range batch {
		w.send(batch[i : i+1 : i+1])
	}
}

func failAll(batch []proposal, err error) {
	for _, p := range batch {
		p.done(fsm.Result{}, err)
	}
}

// translateLogError converts an error from package cluster into the coordinator's. It returns ErrNotLeader only
// if the entry certainly had no effect. Any other failure is an unknown outcome (R5).
func translateLogError(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, cluster.ErrNotLeader), errors.Is(err, txn.ErrStaleEpoch):
		return fmt.Errorf("%w: %w", coordinator.ErrNotLeader, err)
	default:
		return fmt.Errorf("%w: %w", coordinator.ErrOutcomeUnknown, err)
	}
}

// translateCommandError converts the state machine's error for one command into the coordinator's.
func translateCommandError(err error) error {
	switch {
	case errors.Is(err, fsm.ErrUnknownParticipant):
		return fmt.Errorf("%w: %w", coordinator.ErrUnknownParticipant, err)
	case errors.Is(err, fsm.ErrTransactionTooLarge):
		return fmt.Errorf("%w: %w", coordinator.ErrTooLarge, err)
	default:
		return err
	}
}
