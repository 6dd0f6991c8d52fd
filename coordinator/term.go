package coordinator

import (
	"context"
	"errors"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/drive"
	"github.com/decree-tx/decree/coordinator/internal/drivers"
	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/coordinator/internal/timeline"
	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/txn"
)

// term is the leader's state for one epoch: a drive for each unfinished transaction, and a queue for each
// participant. Its goroutines run in Env.Go or workers, and stop when Ctx ends. Once ended is set, it sends no
// call and proposes no command.
//
// One lock guards all of it. The lock is held only for in-memory operations, never while opening or calling a
// participant or waiting for the log.
type term struct {
	// set once by newTerm
	*Coordinator
	*leader.Env
	jobs
	clock   *timeline.Clock
	workers async.Pool

	// The parts that keep their own state, also set once by newTerm. Each type says what guards its fields.
	pool     *drivers.Pool
	prepares *dispatcher
	holds    *commitHolds
	receipts *receiptBatcher
	stopped  *stoppedDrives
	commands *callerCommands
	keys     *keyRuns

	mu     termLock // guards the fields below
	ended  bool
	live   map[txn.TxID]*txDrive        // every unfinished transaction, and those being staged
	queues map[string]*participantQueue // by participant

	pause           writerPause
	stagings        heldStagings
	voteRecords     map[BranchID]*voteRecord
	delayedAborts   []func() // see delayAbort
	resuming        bool     // see resumeTogether
	contention      drive.Contention
	policy          drive.Policy
	bytes           int              // the payload bytes of undecided transactions
	deliveryTimeout *async.Deadlines // shared contexts for blocking deliveries
	slowLog         logLimiter
}

func newTerm(ctx context.Context, c *Coordinator, epoch uint64) *term {
	env := &leader.Env{Settings: c.settings, View: c.view, Log: c.log, Drivers: c.drivers, Logger: c.logger.With("epoch", epoch), Epoch: epoch}
	env.Begin(ctx)
	t := &term{
		Coordinator:     c,
		Env:             env,
		clock:           &timeline.Clock{Epoch: epoch, Since: c.log.Now(), Began: env.Began},
		live:            make(map[txn.TxID]*txDrive),
		queues:          make(map[string]*participantQueue),
		deliveryTimeout: async.NewDeadlines(env.Ctx, c.timeoutErrorFor(txn.CommitBranch)),
	}
	t.stagings.blocks = make(map[*txDrive]time.Time)
	t.workers.MaxIdle = maxIdleWorkers
	t.pool = drivers.NewPool(env, port{t})
	t.prepares = newDispatcher(t)
	t.mu.prepares = t.prepares
	t.holds = newCommitHolds(t)
	t.receipts = &receiptBatcher{t: t, since: make(map[*txDrive]time.Time)}
	t.stopped = &stoppedDrives{t: t}
	t.commands, t.voteRecords = &callerCommands{t: t}, map[BranchID]*voteRecord{}
	t.keys = &keyRuns{t: t, live: make(map[txn.KeyHash][]*txDrive)}
	t.jobs = newJobs(t)
	t.contention.Drives = t.drivesAt
	t.policy = drive.Policy{Contention: &t.contention, Serializable: t.serializable}
	return t
}

// takeOver starts a term. It resumes every unfinished transaction from its replicated state (R13).
func (t *term) takeOver() {
	t.mu.Lock()
	defer t.mu.Unlock()
	held := 0
	t.resumeTogether(func() {
		for tx := range t.View.Open {
			if t.View.Cluster().Held(tx) {
				t.countHeld(tx)
				held++
				continue
			}
			t.resume(tx)
		}
	})
	t.Logger.Info("started coordinating transactions", "unfinished", len(t.live))
	if held > 0 {
		t.Logger.Error("transactions were undecided when the cluster was restored; an operator must decide those that no marker row settles (decree tx unresolved)", "transactions", held)
	}
}

// countHeld counts a transaction that only an operator may decide (R15) as unfinished at its participants, so
// that their horizon does not pass it. mu is held.
func (t *term) countHeld(tx *txn.Transaction) {
	for _, b := range tx.Branches {
		t.queue(b.Participant).unfinished.ReplaceOrInsert(tx.ID)
	}
}

// end stops the term. It answers the waiting clients with what is known, cancels the calls in flight, and
// returns once the last goroutine has ended.
func (t *term) end() {
	t.mu.Lock()
	t.ended = true
	for _, d := range t.live {
		if d.unstarted() {
			d.discard(ErrNotLeader)
			continue
		}
		d.stopPreparing()
		d.notifyWaiters()
		d.archiveRecording()
	}
	for _, q := range t.queues {
		q.stopDeliveryTimer()
		q.stopLockWatch()
		q.cancelStarted()
	}
	t.End()
	t.mu.Unlock()

	t.workers.Close()
	t.Wait()
	t.pool.Close()
	t.Logger.Info("stopped coordinating transactions")
}

// lookup returns a transaction's drive, or its state if it is finished. It checks term.live first. A drive is
// removed only after its final state is applied, so no transaction is missed between the two checks. mu is
// held.
func (t *term) lookup(id txn.TxID) (*txDrive, *txn.Transaction, error) {
	if t.ended {
		return nil, nil, ErrNotLeader
	}
	if t.Halted {
		if tx, ok := t.View.Transaction(id); ok && tx.State.Decided() {
			return nil, tx, nil
		}
		return nil, nil, t.HaltedError()
	}
	if d, ok := t.live[id]; ok {
		return d, nil, nil
	}
	tx, ok := t.View.Transaction(id)
	switch {
	case !ok:
		return nil, nil, t.UnknownError(id)
	case tx.State.Finished():
		return nil, tx, nil
	case t.View.Cluster().Held(tx):
		return nil, nil, txn.ErrLost
	default: // a client's command, such as Inquire's, has just created it without a drive
		return t.resume(tx), nil, nil
	}
}

// findFor is lookup restricted to the transactions that the context's caller may see. It takes mu.
func (t *term) findFor(ctx context.Context, id txn.TxID) (*txDrive, *txn.Transaction, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.lookupFor(CallerOf(ctx), id)
}

// lookupFor is findFor with mu held.
func (t *term) lookupFor(c Caller, id txn.TxID) (*txDrive, *txn.Transaction, error) {
	d, finished, err := t.lookup(id)
	switch {
	case err != nil,
		d != nil && c.Secret != "" && c.Sees(d.Transaction()),
		d != nil && c.Secret == "" && c.sees(d.Owner(), d.Tombstone(), d.Branches()),
		finished != nil && c.Sees(finished):
		return d, finished, err
	}
	return nil, nil, ErrNotTheirs
}

// ErrNotTheirs is returned for a transaction that the caller may not see. It has the text of txn.ErrUnknown,
// but is a separate error because the transaction exists and must not be presumed aborted.
var ErrNotTheirs = errors.New(txn.ErrUnknown.Error())

// register adds a drive to term.live and to all counts. mu is held.
func (d *txDrive) register() {
	d.t.live[d.id] = d
	if tx := d.Transaction(); tx != nil && tx.Key() != "" {
		d.t.keys.add(d)
	}
	d.countBranches()
}

// countBranches counts a drive's branches at their participants, and their payloads in the term. It is called
// again when the branches change, as they do after an Enlist. mu is held.
func (d *txDrive) countBranches() {
	branches := d.Branches()
	both := min(len(d.counted), len(branches))
	for _, b := range d.counted[both:] {
		d.t.queue(b.Participant).unfinished.Delete(d.id)
	}
	for i, b := range branches[:both] {
		if b.Appended != d.counted[i].Appended {
			grown := max(0, len(b.Payload)-len(d.counted[i].Payload)) // An abort drops the payload.
			d.bytes += grown
			d.t.bytes += grown
		}
	}
	for _, b := range branches[both:] {
		d.t.queue(b.Participant).unfinished.ReplaceOrInsert(d.id)
		d.bytes += len(b.Payload)
		d.t.bytes += len(b.Payload)
	}
	d.counted = branches
	d.recording.Resize(len(branches))
}

// finish ends a drive that has nothing left to do. mu is held.
func (d *txDrive) finish() {
	d.archiveRecording()
	if d.t.live[d.id] != d {
		return
	}
	for _, b := range d.counted {
		d.t.queue(b.Participant).deliveries.Remove(d.id)
	}
	d.unregister()
}

// unregister removes a drive from term.live and from all counts. Its deliveries stay with their
// schedulers, where a replacement drive can resume them. mu is held.
func (d *txDrive) unregister() {
	d.stopPreparing()
	d.t.prepares.Remove(&d.scheduled, time.Now())
	d.endBatch()
	delete(d.t.live, d.id)
	d.t.keys.remove(d)
	d.t.receipts.remove(d)
	d.uncountPayloads()
	d.countOwed(nil)
	for _, b := range d.counted {
		q := d.t.queue(b.Participant)
		q.branchEnded(d.id)
		q.dispatchDeliveries()
	}
}

// branchEnded stops counting a transaction as unfinished at the participant. mu is held.
func (q *participantQueue) branchEnded(id txn.TxID) {
	q.unfinished.Delete(id)
	q.releaseMembers(id)
	q.t.holds.deliveryChanged(q, id)
}

// countOwed charges the payloads that are kept after the decision to their participants, so that the backlog
// of one that is down does not use up the others' quota. mu is held.
func (d *txDrive) countOwed(branches []txn.Branch) {
	for _, b := range d.owed {
		d.t.queue(b.Participant).owedBytes -= len(b.Payload)
	}
	d.owed = nil
	if leader.PayloadBytes(branches) == 0 {
		return
	}
	d.owed = branches
	for _, b := range branches {
		d.t.queue(b.Participant).owedBytes += len(b.Payload)
	}
}

// uncountPayloads removes the drive's payloads from term.bytes, normally at the decision. It is idempotent.
func (d *txDrive) uncountPayloads() {
	d.t.bytes -= d.bytes
	d.bytes = 0
}

// queue returns a participant's queue, and creates it if necessary. mu is held.
func (t *term) queue(participant string) *participantQueue {
	q, ok := t.queues[participant]
	if !ok {
		q = newParticipantQueue(t, participant)
		t.queues[participant] = q
	}
	return q
}

// queueFor is queue for a caller that does not hold mu.
func (t *term) queueFor(participant string) *participantQueue {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.queue(participant)
}
