package drive_test

// The simulator's model of Raft: one log, elections, and what a failing leader learns about its entries.

import (
	"bytes"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/drive"
	"github.com/decree-tx/decree/fsm/txn"
)

// Errors that come from Raft rather than from the state machine.
var (
	errNotLeader = errors.New("not the leader")
	errUnknown   = errors.New("outcome unknown")
)

func fateOf(err error) drive.Fate {
	switch err { // the simulator never wraps these errors
	case nil:
		return drive.Applied
	case errUnknown:
		return drive.Unclear
	case errNotLeader:
		return drive.Unwritten
	default:
		return drive.Refused
	}
}

// proposal is a command and the callback for its result.
type proposal struct {
	command txn.Command
	done    func(tx *txn.Transaction, err error)
}

// entry is a log entry.
type entry struct {
	header    txn.Header
	proposals []proposal
	dropped   bool // never committed
	answered  bool // the leader has its final result, which may be "unknown"
	notify    func()
}

// commit applies an entry to the replicated state and returns each command's result.
func (w *world) commit(e *entry) (states []*txn.Transaction, errs []error) {
	w.index++
	cluster, err := w.cluster.Admit(e.header)
	switch {
	case err != nil:
		w.logf("entry %d of epoch %d is refused: %v", w.index, e.header.Epoch, err)
	case e.header.Epoch != w.opened:
		w.violate("R3: an entry of epoch %d is taken in epoch %d", e.header.Epoch, w.opened)
	default:
		w.cluster = cluster
	}
	at := txn.At{Cluster: w.cluster, Index: w.index}
	for _, p := range e.proposals {
		if err != nil {
			states, errs = append(states, nil), append(errs, errNotLeader) // the epoch is over: nothing was written
			continue
		}
		tx, stepErr := w.apply(at, p.command)
		states, errs = append(states, tx), append(errs, stepErr)
	}
	w.collect()
	return states, errs
}

// collect deletes the finished transactions before the horizon, unless they have unresolved damage.
func (w *world) collect() {
	if w.cluster.Horizon == 0 {
		return
	}
	for id, tx := range w.states {
		if tx.State.Finished() && !tx.Troubled() && max(tx.Finished.At, id.Time()) < w.cluster.Horizon {
			delete(w.states, id)
			w.stats.forgotten++
		}
	}
}

// errRefused stands for the rejections of package fsm, such as an unregistered participant or a transaction
// that is too large.
var errRefused = errors.New("unknown participant")

// apply applies one command and checks the invariants of the step.
func (w *world) apply(at txn.At, c txn.Command) (*txn.Transaction, error) {
	if batch, ok := c.(txn.CommitBatch); ok {
		return w.applyBatch(at, batch)
	}
	id := c.Transaction()
	prev := w.states[id]
	next, _, err := txn.Step(at, prev, c)
	if _, staging := c.(txn.Stage); staging && err == nil && next != prev {
		err = txn.CheckRun(lastRun(w.states, nameOf(next)), next)
		if err == nil && (w.chance(10) || w.hasBatches && w.chance(50)) {
			w.stats.refused++
			err = errRefused
		}
	}
	if err != nil {
		w.logf("entry %d: %T of %s is refused: %v", at.Index, c, w.name(id), err)
		return prev, err
	}
	if next != prev {
		w.change(at, prev, next, c)
	}
	return next, nil
}

// change checks and stores a transaction's new state.
func (w *world) change(at txn.At, prev, next *txn.Transaction, c txn.Command) {
	id := next.ID
	w.logf("entry %d: %s %s -> %s", at.Index, w.name(id), stateOf(prev), next.State)
	if problem := next.Check(); problem != nil {
		w.violate("invalid state: %s of %s: %v", next.State, w.name(id), problem)
	}
	if prev != nil && prev.State.Decided() && next.Decision() != prev.Decision() {
		w.violate("R1: %s was decided %s and became %s", w.name(id), prev.Decision(), next.Decision())
	}
	if prev != nil {
		for i, b := range prev.Branches {
			if prev.Decision() == txn.Commit && !bytes.Equal(prev.Result(i+1), next.Result(i+1)) {
				w.violate("R1: branch %d of %s has answered %q, and that has become %q", i+1, w.name(id), prev.Result(i+1), next.Result(i+1))
			}
			if b.Resolved != txn.Undecided && b.Resolved != next.Branches[i].Resolved {
				w.violate("R10: an operator has said %s of branch %d of %s, and that has become %s", b.Resolved, i+1, w.name(id), next.Branches[i].Resolved)
			}
		}
	}
	w.checkAfterRestore(prev, next, c)
	w.checkKey(prev, next)
	w.put(prev, next)
}

func stateOf(tx *txn.Transaction) string {
	if tx == nil {
		return "unknown"
	}
	return tx.State.String()
}

func (w *world) put(prev, next *txn.Transaction) {
	w.states[next.ID], w.last[next.ID] = next, next
	was, is := prev != nil && !prev.State.Finished(), !next.State.Finished()
	if was == is {
		return
	}
	place, _ := slices.BinarySearchFunc(w.open, next.ID, func(a, b txn.TxID) int { return slices.Compare(a[:], b[:]) })
	if is {
		w.open = slices.Insert(w.open, place, next.ID)
	} else {
		w.open = slices.Delete(w.open, place, place+1)
	}
}

// steps are the points in the protocol at which a leader's failure can be scheduled.
var steps = []string{
	"a prepare is sent", "a branch has prepared", "a vote arrives", "staging is applied", "the decision is proposed",
	"the decision is applied", "a delivery is sent", "a receipt arrives", "receipts are proposed", "the epoch is opened",
}

// atStep fails the leader if its failure was scheduled for this step.
func (w *world) atStep(l *leader, step string) {
	if w.failAtStep == step && w.leader == l {
		w.failAtStep = ""
		w.after(0, func() { w.failLeader(step) }) // runs after the events that are already due
	}
}

// scheduleFailover schedules the leader's failure, at a protocol step or at a random time.
func (w *world) scheduleFailover() {
	if w.faultsOff {
		return
	}
	if w.rng.IntN(3) > 0 {
		w.failAtStep = steps[w.rng.IntN(len(steps))]
		return
	}
	w.after(w.upTo(120*time.Millisecond), func() { w.failLeader("any moment") })
}

// failLeader ends the current leadership in one of three ways. The process crashes; it transfers leadership and
// steps down at once; or it is partitioned or paused, and finds out later.
func (w *world) failLeader(step string) {
	l := w.leader
	if l == nil || w.faultsOff {
		return
	}
	w.stats.failuresByStep[step]++
	w.leader = nil
	survivors := w.rng.IntN(len(l.inFlight) + 1)
	for _, e := range l.inFlight[survivors:] {
		e.dropped = true
	}
	w.inherited = slices.Clone(l.inFlight[:survivors])
	if w.hasRestores && len(l.inFlight) > 0 {
		w.saved = append(w.saved, w.recoveredState(l))
	}
	l.states, l.cluster = maps.Clone(w.states), w.cluster // a deposed leader keeps this stale state
	switch w.rng.IntN(4) {
	case 0:
		w.logf("--- epoch %d crashes (%s), %d of %d entries in flight survive", l.epoch, step, survivors, len(l.inFlight))
		l.dead = true
		l.failWaiters()
	case 1:
		w.logf("--- epoch %d hands over (%s), %d of %d entries in flight survive", l.epoch, step, survivors, len(l.inFlight))
		l.stepDown()
	default:
		w.logf("--- epoch %d is cut off (%s), %d of %d entries in flight survive", l.epoch, step, survivors, len(l.inFlight))
		w.deposed = append(w.deposed, l)
		for _, e := range l.inFlight {
			if w.chance(700) {
				w.after(w.latency(), func() { l.answer(e, nil, nil) })
			}
		}
		w.after(w.upTo(2*requestTimeout), l.stepDown)
	}
	w.after(w.latency(), w.elect)
}

// elect starts the next leader. It commits the entries inherited from the previous one, opens its epoch, and
// resumes the unfinished transactions.
func (w *world) elect() {
	w.term += 1 + uint64(w.rng.IntN(2))
	for _, e := range w.inherited {
		w.commit(e)
	}
	w.inherited = nil
	if w.chance(50) {
		w.logf("--- term %d ends before its epoch is opened", w.term)
		w.after(w.latency(), w.elect)
		return
	}
	wall := w.now
	if !w.expiresHistory && !w.hasRestores && w.chance(100) { // clocks are assumed to differ by less than the retention, or a restore's skew
		wall = wall.Add(time.Duration(w.rng.Int64N(int64(2*time.Hour))) - time.Hour)
	}
	cluster, err := w.cluster.Lead(txn.Header{Epoch: w.term, Time: max(wall, w.cluster.Now)})
	if err != nil {
		w.violate("R3: term %d may not open its epoch: %v", w.term, err)
	}
	w.index++
	w.cluster, w.opened = cluster, w.term
	w.stats.failovers++
	w.logf("--- epoch %d is opened, %d unfinished", w.term, len(w.open))
	l := newLeader(w)
	w.leader = l
	if w.failAtStep == "" {
		w.scheduleFailover()
	}
	w.atStep(l, "the epoch is opened")
	l.takeOver()
	w.after(20*thinkTime, func() { // fail the leader anyway if the step never comes
		if w.leader == l && w.failAtStep != "" {
			w.failAtStep = ""
			w.failLeader("any moment")
		}
	})
}

// write queues a command for a leader's next entry.
func (l *leader) write(c txn.Command, done func(*txn.Transaction, error)) {
	l.queue = append(l.queue, proposal{c, done})
	l.pump()
}

// pump sends the queued commands in batches of random size, with at most two entries outstanding.
func (l *leader) pump() {
	for len(l.unanswered) < 2 && len(l.queue) > 0 && !l.dead {
		l.send()
	}
}

func (l *leader) send() {
	n := 1 + l.w.rng.IntN(len(l.queue))
	e := &entry{header: txn.Header{Epoch: l.epoch, Time: l.clock()}, proposals: l.queue[:n:n]}
	if l.w.expiresHistory {
		e.header.Horizon = l.clock().Add(-shortRetention)
	}
	l.queue = l.queue[n:]
	l.unanswered = append(l.unanswered, e)
	if l.w.chanceEither(5, 100) { // Raft's queue is full: the entry is not written, and the leader continues
		l.w.stats.unwritten++
		l.w.after(l.w.latency(), func() { l.rejectEntry(e) })
		return
	}
	if l.w.leader != l {
		l.sendDeposed(e)
		return
	}
	l.inFlight = append(l.inFlight, e)
	l.lastCommitAt = max(l.lastCommitAt, l.w.now).Add(l.w.latency())
	if l.w.hasBatches && l.w.chance(100) { // A batch can then be prepared before its members are staged.
		l.lastCommitAt = l.lastCommitAt.Add(l.w.upTo(30 * time.Millisecond))
	}
	l.w.after(l.lastCommitAt.Sub(l.w.now), func() { l.commitEntry(e) })
	if l.w.chance(5) { // the proposal times out, but its entry still commits
		l.w.after(l.w.upTo(time.Millisecond), func() { l.answer(e, nil, nil) })
	}
}

// commitEntry commits a leader's entry. If the leader has failed, failLeader has already kept or dropped the
// entry.
func (l *leader) commitEntry(e *entry) {
	if l.w.leader != l {
		return
	}
	l.inFlight = l.inFlight[1:]
	states, errs := l.w.commit(e)
	if l.w.chance(5) { // applied, but the answer is lost
		states, errs = nil, nil
	}
	l.answer(e, states, errs)
}

// answer reports an entry's results to its proposers. Nil states mean an unknown outcome.
func (l *leader) answer(e *entry, states []*txn.Transaction, errs []error) {
	if e.answered || l.dead {
		return
	}
	e.answered = true
	e.notify = func() {
		for i, p := range e.proposals {
			if states == nil {
				p.done(nil, errUnknown)
			} else {
				p.done(states[i], errs[i])
			}
		}
	}
	l.notifyProposers()
}

// rejectEntry reports to an entry's proposers that it was definitely not written.
func (l *leader) rejectEntry(e *entry) {
	e.answered = true
	e.notify = func() {
		for _, p := range e.proposals {
			p.done(nil, errNotLeader)
		}
	}
	l.notifyProposers()
}

// notifyProposers delivers the available results in log order, and sends more entries.
func (l *leader) notifyProposers() {
	for !l.dead && len(l.unanswered) > 0 && l.unanswered[0].answered {
		first := l.unanswered[0]
		l.unanswered = l.unanswered[1:]
		first.notify()
	}
	l.pump()
}

// sendDeposed handles a deposed leader's entry. Usually it is never committed, and the leader gets an unknown
// outcome or no response. Sometimes it reaches the log under the new leader's term (hashicorp/raft#695).
func (l *leader) sendDeposed(e *entry) {
	w := l.w
	switch {
	case w.leader != nil && w.chance(300):
		w.stats.staleEntries++
		w.after(w.latency(), func() {
			if w.leader == nil || l.dead {
				return
			}
			states, errs := w.commit(e)
			l.answer(e, states, errs)
		})
	case w.chance(700):
		w.after(w.latency(), func() { l.answer(e, nil, nil) })
	}
}
