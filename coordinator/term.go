package coordinator

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/coordinator/internal/timeline"
	"github.com/decree-tx/decree/fsm/async"
	"github.com/decree-tx/decree/fsm/txn"
)

// term is the work of one epoch: a drive for each unfinished transaction, and a queue for
// each participant. Every goroutine it starts is counted in work and ends with ctx; no call
// leaves and no command is proposed once ended is set.
//
// One lock guards all of it. It is held for a few operations on maps and slices, and never
// while a participant is opened or called, or the log is waited for.
type term struct {
	// set once by newTerm
	*Coordinator
	epoch     uint64
	clock     *timeline.Clock
	ctx       context.Context // the leadership
	logger    hclog.Logger
	work      sync.WaitGroup
	workers   async.Pool
	orphans   *orphanScanner
	endedDone chan struct{} // closed when ended is set

	mu     sync.Mutex // guards what follows
	ended  bool
	live   map[txn.TxID]*drive          // every unfinished transaction, and those being staged
	keyed  map[txn.KeyHash][]*drive     // of those with a key, each owner's latest
	queues map[string]*participantQueue // by participant

	sequentialStagings []*drive // see holdStaging
	resuming           bool     // see resumeTogether
	contention         txn.Contention
	bytes              int                 // payloads of undecided transactions
	callerCommands     int                 // commands of propose's on their way
	deliveryTimeout    *async.Deadlines    // of deliveries that have a goroutine
	stopped            []*drive            // their outcome is unknown, and they wait for a barrier (rule R5)
	settling           bool                // settleStopped runs
	receipts           map[*drive]struct{} // with receipts that are not logged
	delivered          []*drive            // those of them that wait for no other
	flushing           bool                // the timer that logs them is set
	slowLog            logLimiter
	reads              readRounds
}

func newTerm(ctx context.Context, c *Coordinator, epoch uint64) *term {
	t := &term{
		Coordinator:     c,
		epoch:           epoch,
		clock:           &timeline.Clock{Epoch: epoch, Since: c.log.Now(), Began: time.Now()},
		ctx:             ctx,
		logger:          c.logger.With("epoch", epoch),
		live:            make(map[txn.TxID]*drive),
		keyed:           make(map[txn.KeyHash][]*drive),
		queues:          make(map[string]*participantQueue),
		deliveryTimeout: async.NewDeadlines(ctx, c.timeoutErrorFor(txn.CommitBranch)),
		receipts:        make(map[*drive]struct{}),
		endedDone:       make(chan struct{}),
	}
	t.workers.MaxIdle = maxIdleWorkers
	t.orphans = newOrphanScanner(t)
	t.contention.Drives = t.drivesAt
	return t
}

// takeOver is what a new leader does first: it drives every unfinished transaction on from
// its replicated state (rule R13), and begins to look for orphans.
func (t *term) takeOver() {
	t.mu.Lock()
	defer t.mu.Unlock()
	held := 0
	t.resumeTogether(func() {
		for tx := range t.view.Open {
			if t.view.Cluster().Held(tx) {
				t.countHeld(tx)
				held++
				continue
			}
			t.resume(tx)
		}
	})
	t.logger.Info("started coordinating transactions", "unfinished", len(t.live))
	if held > 0 {
		t.logger.Error("transactions were undecided when the cluster was restored; an operator must decide them (decree tx unresolved)", "transactions", held)
	}
	t.work.Go(t.orphans.run)
}

// countHeld counts a transaction that only an operator may decide (rule R15) as unfinished
// at its participants, which must not forget it. mu is held.
func (t *term) countHeld(tx *txn.Transaction) {
	for _, b := range tx.Branches {
		t.queue(b.Participant).unfinished.ReplaceOrInsert(tx.ID)
	}
}

// end stops the term: those who wait are told what is known, the calls under way are
// cancelled, and it returns once the last goroutine has ended.
func (t *term) end() {
	t.mu.Lock()
	t.ended = true
	for _, d := range t.live {
		d.stopPreparing()
		d.notifyWaiters()
		d.archiveRecording()
	}
	for _, q := range t.queues {
		q.stopDeliveryTimer()
		q.stopLockWatch()
		q.cancelStarted()
	}
	close(t.endedDone)
	t.mu.Unlock()

	t.workers.Close()
	t.work.Wait()
	for _, q := range t.queues {
		q.driver.close()
	}
	t.logger.Info("stopped coordinating transactions")
}

// lookup returns the drive of a transaction, or its state if it is finished. It looks at the
// live ones first: a transaction leaves them only after its end is applied, so that none is
// missed between the two. mu is held.
func (t *term) lookup(id txn.TxID) (*drive, *txn.Transaction, error) {
	if t.ended {
		return nil, nil, ErrNotLeader
	}
	if d, ok := t.live[id]; ok {
		return d, nil, nil
	}
	tx, ok := t.view.Transaction(id)
	switch {
	case !ok:
		return nil, nil, t.unknownTxError(id)
	case tx.State.Finished():
		return nil, tx, nil
	case t.view.Cluster().Held(tx):
		return nil, nil, txn.ErrLost
	default: // made a moment ago by a caller's command, such as Inquire's, that no drive follows
		return t.resume(tx), nil, nil
	}
}

// unknownTxError is the error for a txid that the log does not know: it never was, it is older
// than the horizon, it may have been lost in a restore, or it is another group's.
func (t *term) unknownTxError(id txn.TxID) error {
	cluster := t.view.Cluster()
	if err := cluster.CheckGroup(id); err != nil {
		return err
	}
	switch {
	case id.Time() < cluster.Horizon:
		return fmt.Errorf("%w: %w", txn.ErrUnknown, txn.ErrExpired)
	case cluster.Lost(id):
		return txn.ErrLost
	}
	return txn.ErrUnknown
}

// findFor is lookup for a caller, who sees only some transactions.
func (t *term) findFor(ctx context.Context, id txn.TxID) (*drive, *txn.Transaction, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.lookupFor(CallerOf(ctx), id)
}

// lookupFor is findFor with mu held.
func (t *term) lookupFor(c Caller, id txn.TxID) (*drive, *txn.Transaction, error) {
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

// ErrNotTheirs answers a caller about another's transaction, in the words of ErrUnknown. It
// is an error of its own because the transaction exists, and must not be presumed aborted.
var ErrNotTheirs = errors.New(txn.ErrUnknown.Error())

// register adds a drive to the live ones. mu is held.
func (d *drive) register() {
	d.t.live[d.id] = d
	if tx := d.Transaction(); tx != nil && tx.Key() != "" {
		d.registerKey()
	}
	d.countBranches()
}

// countBranches counts the branches of a drive at their participants, and their payloads.
// They change while an interactive transaction enlists. mu is held.
func (d *drive) countBranches() {
	branches := d.Branches()
	both := min(len(d.counted), len(branches))
	for _, b := range d.counted[both:] {
		d.t.queue(b.Participant).unfinished.Delete(d.id)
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
func (d *drive) finish() {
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
func (d *drive) unregister() {
	d.stopPreparing()
	delete(d.t.live, d.id)
	d.unregisterKey()
	delete(d.t.receipts, d)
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
	q.notifyWatchers(id)
}

// countOwed counts the payloads that are kept past the decision at their participants: what
// waits for one that is down takes nothing from the others. mu is held.
func (d *drive) countOwed(branches []txn.Branch) {
	for _, b := range d.owed {
		d.t.queue(b.Participant).owedBytes -= len(b.Payload)
	}
	d.owed = nil
	if payloadBytes(branches) == 0 {
		return
	}
	d.owed = branches
	for _, b := range branches {
		d.t.queue(b.Participant).owedBytes += len(b.Payload)
	}
}

// uncountPayloads is called at the decision, which drops the payloads. A second call does
// nothing.
func (d *drive) uncountPayloads() {
	d.t.bytes -= d.bytes
	d.bytes = 0
}

// queue returns a participant's queue, and makes it where there is none. mu is held.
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

// halt ends a drive that can't know what became of its proposal, and has settleStopped find
// out (rule R5). mu is held.
func (d *drive) suspendUntilBarrier() {
	d.fail(ErrOutcomeUnknown)
	for _, b := range d.counted {
		d.t.queue(b.Participant).deliveries.Suspend(d.id)
	}
	d.stopPreparing()
	delete(d.t.receipts, d)
	d.t.stopped = append(d.t.stopped, d)
	if !d.t.settling {
		d.t.settling = true
		d.t.work.Go(d.t.settleStopped)
	}
}

// settleStopped passes a barrier, after which the applied state shows what became of the
// stopped drives' proposals, and drives their transactions on from there. It pauses after
// each round, because a drive may stop again at once. Once the leadership is over, the
// barrier fails until the term ends.
func (t *term) settleStopped() {
	for attempt := 0; ; attempt++ {
		t.mu.Lock()
		batch := t.stopped // those that stop from now on need another barrier
		t.stopped = nil
		t.settling = len(batch) > 0
		t.mu.Unlock()
		if len(batch) == 0 {
			return
		}
		if err := t.log.Barrier(t.ctx); err != nil {
			t.mu.Lock()
			t.stopped = append(t.stopped, batch...)
			t.mu.Unlock()
		} else {
			t.mu.Lock()
			t.resumeTogether(func() { t.settle(batch) })
			t.mu.Unlock()
		}
		if !async.Sleep(t.ctx, t.backoff(attempt)) {
			return
		}
	}
}

// settle replaces drives that stopped by new ones, from the applied state. mu is held.
func (t *term) settle(batch []*drive) {
	for _, old := range batch {
		if t.ended || t.live[old.id] != old {
			continue
		}
		tx, ok := t.view.Transaction(old.id)
		if !ok {
			tx = nil
		}
		now := t.log.Now()
		core, acts := old.AfterBarrier(tx, now)
		if core == nil {
			old.finish()
			continue
		}
		old.unregister()
		d := newDrive(t, old.id, core)
		d.trace, d.traceContext = old.trace, old.traceContext
		d.recording.ContinueFrom(&old.recording, core.Decided())
		d.addResumed(now, acts)
	}
}

// maxCallerCommands bounds the commands that propose has on their way. While the log stalls,
// callers give up and try again, and their commands would pile up. (Admission bounds the
// commands of drives.)
const maxCallerCommands = 16384

// propose writes a caller's command about a transaction and waits until it is applied. If
// the transaction is driven, its drive goes on from the new state, in log order and before
// propose returns.
func (t *term) propose(ctx context.Context, c txn.Command) (*txn.Transaction, error) {
	type answer struct {
		tx  *txn.Transaction
		err error
	}
	t.mu.Lock()
	err := t.reserveCommand(c)
	t.mu.Unlock()
	if err != nil {
		return nil, err
	}
	answers := make(chan answer, 1)
	t.log.Propose(t.epoch, c, func(tx *txn.Transaction, err error) {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.finishCommand(c)
		t.noteTombstone(c, tx, err)
		if d := t.live[c.Transaction()]; d != nil && !t.ended {
			d.carryOut(d.OnOtherCommand(fateOf(err), tx), err)
		}
		answers <- answer{tx, err}
	})
	select {
	case a := <-answers:
		return a.tx, a.err
	case <-ctx.Done():
		return nil, fmt.Errorf("%w: %w", ErrOutcomeUnknown, context.Cause(ctx))
	case <-t.endedDone:
		return nil, ErrOutcomeUnknown
	}
}

// reserveCommand counts a command of propose's, or refuses it, until finishCommand. mu is
// held.
func (t *term) reserveCommand(c txn.Command) error {
	switch {
	case t.ended:
		return ErrNotLeader
	case t.callerCommands >= maxCallerCommands:
		return &BusyError{What: "too many commands are waiting to be replicated", RetryAfter: time.Second}
	case enlistedBytes(c) > 0 && t.bytes+enlistedBytes(c) > t.cfg.MaxUndecidedBytes:
		return &BusyError{What: "too many payload bytes in undecided transactions", RetryAfter: time.Second}
	}
	t.callerCommands++
	t.bytes += enlistedBytes(c)
	return nil
}

// finishCommand is the end of a command: the payload that it enlisted counts with its drive
// from now on. mu is held.
func (t *term) finishCommand(c txn.Command) {
	t.callerCommands--
	t.bytes -= enlistedBytes(c)
}

func enlistedBytes(c txn.Command) int {
	if e, ok := c.(txn.Enlist); ok {
		return len(e.Branch.Payload)
	}
	return 0
}

// join makes a call a part of the term's work, because nothing of it may outlive the term
// (rule R3): bound ends with the leadership, and the term waits for done.
func (t *term) enter(ctx context.Context) (termCtx context.Context, done func(), err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ended {
		return nil, nil, ErrNotLeader
	}
	t.work.Add(1)
	termCtx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(t.ctx, func() { cancel(ErrNotLeader) })
	return termCtx, func() {
		stop()
		cancel(nil)
		t.work.Done()
	}, nil
}

// enterTerm joins the present term, if this node leads.
func (c *Coordinator) enterTerm(ctx context.Context) (t *term, termCtx context.Context, done func(), err error) {
	if t = c.current(); t == nil {
		return nil, nil, nil, ErrNotLeader
	}
	termCtx, done, err = t.enter(ctx)
	return t, termCtx, done, err
}
