package node

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
)

// Bounds of one log entry. Past 512 KiB an entry delays heartbeats on a slow
// link; thousands of commands make it cheap enough to be worth no more.
const (
	maxEntryBytes    = 512 << 10
	maxEntryCommands = 4096
)

// maxInFlight is how many entries may be on their way. The second may leave only while the
// first holds no more than smallEntryCommands. So the decision of a lone transaction need not
// wait until its staging is applied. Under load, commands gather until the one entry is
// applied: each round of Raft costs CPU, whatever it carries.
const (
	maxInFlight        = 2
	smallEntryCommands = 8
)

// proposalTimeout is how long an entry may take before the outcome of its commands counts as
// unknown. Only a disk or a majority that is about to fail takes so long.
const proposalTimeout = 10 * time.Second

// writer writes all commands to the log: those that wait while an entry is on its way go into
// the next one. It implements coordinator.Log.
type writer struct {
	// set once by newWriter
	member  *cluster.Node
	machine *fsm.Machine
	stopped context.Context
	stop    context.CancelFunc
	done    chan struct{} // closed when run has ended
	wake    chan struct{} // holds one token while the queue may be non-empty

	inFlight []sentEntry // owned by run: the entries on their way, in log order

	mu         sync.Mutex // guards what follows
	queue      []proposal
	closed     bool
	leadership context.Context // nil while this node does not lead
	term       uint64
	base       txn.Time  // cluster time when the epoch began
	since      stopwatch // started then
}

// proposal is a command that waits or is on its way.
type proposal struct {
	epoch   uint64
	command fsm.Command
	horizon txn.Time // raises the horizon where not zero
	done    func(fsm.Result, error)
}

// sentEntry is an entry on its way.
type sentEntry struct {
	batch   []proposal
	pending cluster.Pending
	ctx     context.Context // ends with the leadership, or after proposalTimeout
	cancel  context.CancelFunc
}

func newWriter(member *cluster.Node, machine *fsm.Machine) *writer {
	ctx, cancel := context.WithCancel(context.Background())
	w := &writer{
		member: member, machine: machine, stopped: ctx, stop: cancel, done: make(chan struct{}), wake: make(chan struct{}, 1),
		since: startStopwatch(suspendedTime),
	}
	go w.run()
	return w
}

// startEpoch accepts the proposals of an epoch, until its leadership ends.
func (w *writer) startEpoch(leading context.Context, term uint64, now txn.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.leadership, w.term, w.base, w.since = leading, term, now, startStopwatch(suspendedTime)
}

// endEpoch refuses all proposals from now on.
func (w *writer) endEpoch() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.leadership = nil
}

// close refuses what waits and ends the writer.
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
		go p.done(fsm.Result{}, err) // never from within Propose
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

// run sends entries and answers them, on the writer's one goroutine.
func (w *writer) run() {
	defer close(w.done)
	for {
		var applied, abandoned <-chan struct{} // of the first entry on its way
		if len(w.inFlight) > 0 {
			applied, abandoned = w.inFlight[0].pending.Done(), w.inFlight[0].ctx.Done()
		}
		select {
		case <-w.wake:
		case <-applied:
			w.completeOldest()
		case <-abandoned:
			w.completeOldest()
		case <-w.stopped.Done():
			w.awaitInFlight()
			failAll(w.closeQueue(), coordinator.ErrNotLeader)
			return
		}
		w.sendWaiting()
	}
}

// sendWaiting sends the proposals that wait, in as many entries as may be on their way.
func (w *writer) sendWaiting() {
	for w.maySend() {
		batch := w.nextBatch()
		if len(batch) == 0 {
			return
		}
		w.send(batch)
	}
}

// maySend reports whether another entry may leave.
func (w *writer) maySend() bool {
	n := len(w.inFlight)
	return n == 0 || n < maxInFlight && len(w.inFlight[n-1].batch) <= smallEntryCommands
}

// closeQueue empties the queue, to which nothing is added any more.
func (w *writer) closeQueue() []proposal {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.closed = true
	batch := w.queue
	w.queue = nil
	return batch
}

// nextBatch removes from the queue what fits into one entry. It measures that without the
// lock, for which the coordinator would wait: only this goroutine removes anything.
func (w *writer) nextBatch() []proposal {
	w.mu.Lock()
	waiting := w.queue
	w.mu.Unlock()
	n, bytes := 0, 0
	for n < len(waiting) && n < maxEntryCommands {
		bytes += fsm.Size(waiting[n].command)
		if n > 0 && bytes > maxEntryBytes {
			break
		}
		n++
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.queue = w.queue[n:]; len(w.queue) == 0 {
		w.queue = nil // lets go of what was answered
	}
	return waiting[:n:n]
}

// send proposes one entry to Raft, which appends the entries of one goroutine in its order.
func (w *writer) send(batch []proposal) {
	leading, header := w.header(batch)
	if leading == nil {
		w.awaitInFlight()
		failAll(batch, coordinator.ErrNotLeader)
		return
	}
	if batch = w.rejectOtherEpochs(batch, header.Epoch); len(batch) == 0 {
		return
	}
	entry := fsm.Entry{Header: header, Commands: make([]fsm.Command, len(batch))}
	for i, p := range batch {
		entry.Commands[i] = p.command
	}
	encoded, err := fsm.Encode(entry)
	if err != nil {
		w.sendSeparately(batch, err)
		return
	}
	ctx, cancel := context.WithTimeout(leading, proposalTimeout)
	w.inFlight = append(w.inFlight, sentEntry{batch, w.member.Apply(encoded), ctx, cancel})
}

// awaitInFlight waits for all entries on their way, because answers are given in log order.
func (w *writer) awaitInFlight() {
	for len(w.inFlight) > 0 {
		w.completeOldest()
	}
}

// completeOldest waits for the first entry on its way and answers its proposals.
func (w *writer) completeOldest() {
	f := w.inFlight[0]
	w.inFlight = append(w.inFlight[:0], w.inFlight[1:]...)
	defer f.cancel()
	_, response, err := f.pending.Wait(f.ctx)
	if err == nil {
		err = response.(fsm.Applied).Err // where the epoch is over, the whole entry is refused
	}
	if err != nil {
		failAll(f.batch, translateLogError(err))
		return
	}
	for i, r := range response.(fsm.Applied).Results {
		f.batch[i].done(r, translateCommandError(r.Err))
	}
}

// header makes the header of a batch's entry. The context is that of the leadership, nil
// where it is over.
func (w *writer) header(batch []proposal) (context.Context, txn.Header) {
	w.mu.Lock()
	defer w.mu.Unlock()
	h := txn.Header{Epoch: w.term, Time: w.now()}
	for _, p := range batch {
		h.Horizon = max(h.Horizon, p.horizon)
	}
	if w.leadership != nil && w.leadership.Err() != nil {
		return nil, h // Proven takes an entry that leaves as a proof that earlier ones were applied
	}
	return w.leadership, h
}

// rejectOtherEpochs answers the proposals of other epochs and returns the rest.
func (w *writer) rejectOtherEpochs(batch []proposal, epoch uint64) []proposal {
	kept := batch[:0]
	for _, p := range batch {
		if p.epoch == epoch {
			kept = append(kept, p)
		} else {
			w.awaitInFlight()
			p.done(fsm.Result{}, coordinator.ErrNotLeader)
		}
	}
	return kept
}

// sendSeparately sends the proposals of a batch that can't be encoded one by one, so that only the
// one at fault fails.
func (w *writer) sendSeparately(batch []proposal, err error) {
	if len(batch) == 1 {
		w.awaitInFlight()
		batch[0].done(fsm.Result{}, fmt.Errorf("%w: %w", coordinator.ErrInvalid, err))
		return
	}
	for i := range batch {
		w.send(batch[i : i+1 : i+1])
		w.awaitInFlight()
	}
}

func failAll(batch []proposal, err error) {
	for _, p := range batch {
		p.done(fsm.Result{}, err)
	}
}

// translateLogError turns the errors of package cluster into the coordinator's (rule R5): the answer is
// definite only if nothing was written.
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

// translateCommandError turns the state machine's errors into the coordinator's.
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
