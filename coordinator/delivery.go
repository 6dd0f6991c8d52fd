package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/delivery"
	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/coordinator/meter"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// This file connects a participant's delivery.Scheduler to the drives, the clock and the driver. The
// scheduler makes every decision about when a commit or an abort is sent. All functions require
// term.mu unless they say otherwise.

// orderedSlots multiplies DeliveriesInFlight for a driver whose branches have keys. Its calls only wait
// for a broker's acknowledgement, and the broker's client sends them in batches.
const orderedSlots = 16

// addDelivery gives the scheduler a commit or an abort. Every delivery that the scheduler may send has a
// drive in term.live, because a drive suspends or removes its deliveries before it leaves.
func (q *participantQueue) addDelivery(d *txDrive, w txn.Work) {
	if q.t.live[d.id] != d {
		return
	}
	q.readRegistration()
	tx, branch := d.Transaction(), &d.Branches()[w.Branch-1]
	if branch.Found { // It may have replaced a missing branch, or have come after all other receipts.
		q.unfinished.ReplaceOrInsert(d.id)
		d.delivered = false
	}
	owed := delivery.Delivery{
		ID: d.id, Work: w, Index: tx.Decided.Index,
		Deferred: branch.Mode == txn.Deferred, Inherited: tx.Decided.Epoch != q.t.Epoch, Preparing: q.load.Preparing(d.id),
		Databases: d.databasesOf(w.Branch),
	}
	if q.keys != nil && w.Kind == txn.CommitBranch {
		owed.Keys = q.keys(branch.Payload)
	}
	if batch := q.t.BatchOf(tx, q.name); batch != nil && q.owesCommit(batch) {
		owed.Batch = batch.ID
	}
	q.deliveries.Add(owed, time.Now())
	q.dispatchDeliveries()
}

// readRegistration updates what the queue knows about its driver, if the registration has changed.
func (q *participantQueue) readRegistration() {
	r, ok := q.t.View.Participant(q.name)
	if !ok || r.Revision == q.revision {
		return
	}
	traits := q.t.Drivers.Traits(r.Driver)
	q.revision, q.keys, q.timeout, q.journal = r.Revision, traits.Keys, q.t.Drivers.Timeout(r), q.t.Drivers.KeepsJournal(r)
	q.last, q.validate = q.t.Drivers.PreparesLast(r), q.t.Drivers.Serializable(r)
	if q.xa, q.deliveries.AcknowledgeWithin = traits.XA, 0; q.xa {
		q.deliveries.AcknowledgeWithin = q.t.xa.Grace()
	}
	q.deliveries.Slots, q.deliveries.MaxRun = q.t.cfg.DeliveriesInFlight, traits.MaxRun
	if q.keys != nil {
		q.deliveries.Slots *= orderedSlots
	}
	q.load.MaxCalls, q.deliveries.Timeout = q.t.cfg.PreparesInFlight, cmp.Or(q.timeout, q.t.DeliveryTimeout)
	if n := q.t.Drivers.Connections(r); n > 0 {
		q.load.MaxCalls, q.deliveries.Slots = min(q.load.MaxCalls, n), min(q.deliveries.Slots, n)
	}
}

// dispatchDeliveries carries out what the scheduler has made due. It must follow every event that can
// unblock a delivery or free a slot.
func (q *participantQueue) dispatchDeliveries() {
	t := q.t
	if t.ended {
		return
	}
	q.sequenceCommits()
	now := time.Now()
	acts := q.deliveries.Dispatch(now)
	q.load.Backlog = acts.Backlog
	for _, attempt := range acts.Calls {
		q.sendDelivery(attempt, now)
	}
	for _, id := range acts.Stalled {
		if d := t.decidedDrive(id); d != nil {
			if n := d.Transaction().Branch(q.name); n > 0 && d.Branches()[n-1].Mode == txn.Prepared {
				d.updateDeferred() // it dispatches only other queues, so acts stays valid
			}
			d.endBatch()
			d.notifyWaiters()
		}
	}
	q.stopDeliveryTimer()
	if !acts.WakeAt.IsZero() {
		q.deliveryTimer = time.AfterFunc(acts.WakeAt.Sub(now), func() {
			t.mu.Lock()
			defer t.mu.Unlock()
			q.dispatchDeliveries()
		})
	}
}

// databasesOf returns the state of the commits that a branch must follow (see drive.Drive.AwaitedBy).
func (d *txDrive) databasesOf(branch int) delivery.Databases {
	state := delivery.Committed
	for _, n := range d.AwaitedBy(branch) {
		if !d.Owes(n) || d.t.queue(d.Branches()[n-1].Participant).deliveryStatus(d.id).Stalled {
			return delivery.Stalled
		}
		state = delivery.Committing
	}
	return state
}

// updateDeferred passes databasesOf to the schedulers of the deferred branches, after an event that may have
// changed it.
func (d *txDrive) updateDeferred() {
	branches := d.Branches()
	for i := range branches {
		if branches[i].Mode != txn.Deferred {
			continue
		}
		if q := d.t.queue(branches[i].Participant); q.deliveries.SetDatabases(d.id, d.databasesOf(i+1)) {
			q.dispatchDeliveries()
		}
	}
}

func (q *participantQueue) stopDeliveryTimer() {
	if q.deliveryTimer != nil {
		q.deliveryTimer.Stop()
		q.deliveryTimer = nil
	}
}

// removeDelivery ends a transaction's delivery, if the scheduler still has it.
func (q *participantQueue) removeDelivery(id txn.TxID) {
	q.deliveries.Remove(id)
	q.dispatchDeliveries()
}

// retryAll makes all queued deliveries due.
func (q *participantQueue) retryAll() {
	q.readRegistration()
	q.deliveries.RetryAll(time.Now())
	q.dispatchDeliveries()
}

func (q *participantQueue) deliveryStatus(id txn.TxID) delivery.Status {
	return q.deliveries.Status(id, time.Now())
}

// expectCommit is called when a drive proposes a commit. See sequenceCommits.
func (d *txDrive) expectCommit(branches []txn.Branch) {
	for _, b := range branches {
		if b.Mode != txn.Deferred {
			continue
		}
		q := d.t.queue(b.Participant)
		if q.readRegistration(); q.keys != nil {
			q.deciding = append(q.deciding, d)
		}
	}
}

// withdrawCommit undoes expectCommit after a proposal that has left the transaction undecided.
func (d *txDrive) withdrawCommit() {
	for _, q := range d.t.queues {
		q.deciding = slices.DeleteFunc(q.deciding, func(other *txDrive) bool { return other == d })
	}
}

// sequenceCommits gives the scheduler the log index up to which it has all decisions. A decision can be
// applied before its drive learns of it, because the log reports the commands of an entry one at a time
// and a stopped drive ignores them. Later commits must not overtake such a decision.
func (q *participantQueue) sequenceCommits() {
	reported := func(d *txDrive) bool { return d.Decided() || q.t.live[d.id] != d }
	for len(q.deciding) > 0 && reported(q.deciding[0]) {
		q.deciding[0], q.deciding = nil, q.deciding[1:]
	}
	if q.t.resuming || !q.deliveries.NeedsSequence() {
		return
	}
	before := uint64(math.MaxUint64)
	for _, d := range q.deciding {
		if reported(d) {
			continue
		}
		if tx, ok := q.t.View.Transaction(d.id); ok && tx.State.Decided() {
			before = tx.Decided.Index
			break
		}
	}
	q.deliveries.Sequence(before)
}

// resumeTogether runs a function that resumes several drives, and sequences their commits only afterwards.
func (t *term) resumeTogether(resume func()) {
	t.resuming = true
	resume()
	t.resuming = false
	for _, q := range t.queues {
		q.dispatchDeliveries()
	}
}

// sequenceOf returns a decision's place in the commit order, as text that sorts in that order. The epoch
// comes first because a restore can reuse log indexes.
func sequenceOf(tx *txn.Transaction) string {
	return fmt.Sprintf("%010d-%015d-%s", tx.Decided.Epoch, tx.Decided.Index, tx.ID)
}

func (q *participantQueue) sendDelivery(attempt delivery.Call, now time.Time) {
	c := &call{queue: q, d: q.t.live[attempt.ID], work: attempt.Work, sentAt: now, attempt: attempt}
	c.d.recording.Branch(c.work.Branch).DeliverySent(q.t.clock.At(now))
	failpoint("before-delivery")
	// All asynchronous calls must have the same timeout, and they cannot carry a run or be withheld.
	if q.readRegistration(); q.timeout > 0 || q.keys != nil || c.d.Branches()[c.work.Branch-1].Found || !q.start(c) {
		q.runOnWorker(c)
	}
}

// deliver sends a commit or an abort, and waits for the response. It runs on a worker, without term.mu.
func (j *workerCall) deliver() {
	q, acknowledged := j.c.queue, 0
	err := q.use(j.ctx, func(p participants.Participant) (err error) {
		if err := q.t.reconcile.CheckWithheld(q.name, j.branch); err != nil {
			return err
		}
		committer, pipelines := p.(participants.RunCommitter)
		switch {
		case j.c.work.Kind == txn.AbortBranch:
			return p.Abort(j.ctx, j.branch)
		case !pipelines || len(j.commitRun) == 0:
			return p.Commit(j.ctx, j.branch)
		}
		if acknowledged, err = committer.CommitRun(j.ctx, j.commitRun); acknowledged > 0 {
			return nil
		}
		return cmp.Or(err, errors.New("the driver acknowledged no branch of the run"))
	})
	err = explainTimeout(j.ctx, err)

	q.t.mu.Lock()
	defer q.t.mu.Unlock()
	q.deliveryEnded(j.c, max(acknowledged-1, 0), err)
}

// deliveryContext returns the context for a delivery on a worker. cancel is nil if the context is shared.
func (q *participantQueue) deliveryContext() (ctx context.Context, cancel context.CancelFunc) {
	if q.timeout > 0 {
		return context.WithTimeoutCause(q.t.Ctx, q.timeout, &timeoutError{length: q.timeout})
	}
	return q.t.deliveryTimeout.AtLeast(q.t.DeliveryTimeout), nil
}

// deliveryEnded handles the response to a commit or an abort. followers is how many later commits of
// the same key the call has committed too.
func (q *participantQueue) deliveryEnded(c *call, followers int, err error) {
	if q.t.ended {
		return
	}
	now, damage := time.Now(), leader.DamageIn(err)
	took := now.Sub(c.sentAt)
	if err != nil && damage == nil {
		q.driver.Meter.Called(c.work.Kind, meter.CallFailed, took)
		q.deliveryFailed(c, err, now)
	} else {
		q.deliveries.Finish(c.attempt, delivery.Result{Outcome: delivery.Acknowledged, Followers: followers}, now)
		for _, next := range c.attempt.Followers[:followers] {
			q.driver.Meter.Called(next.Work.Kind, meter.CallDone, took)
			if d := q.t.decidedDrive(next.ID); d != nil {
				d.recording.Branch(next.Work.Branch).DeliverySent(q.t.clock.At(c.sentAt))
				d.acknowledged(next.Work.Branch, txn.Done)
			}
		}
		q.deliveryAcknowledged(c, txn.Done, damage, took)
	}
	q.t.holds.deliveryChanged(q, c.d.id)
	q.dispatchDeliveries()
}

// decidedDrive returns a decided transaction's current drive, or nil. The drive may have been replaced or
// have ended while a call was in flight.
func (t *term) decidedDrive(id txn.TxID) *txDrive {
	if d := t.live[id]; d != nil && d.Decided() {
		return d
	}
	return nil
}

// deliveryAcknowledged passes a branch's receipt to its drive. Damage replaces that receipt, and is reported to operators.
func (q *participantQueue) deliveryAcknowledged(c *call, receipt txn.Receipt, damage *participants.Heuristic, took time.Duration) {
	d, result := cmp.Or(q.t.decidedDrive(c.d.id), c.d), meter.CallDone
	if damage != nil {
		result, receipt = meter.CallHeuristic, damage.Receipt
		d.recording.Branch(c.work.Branch).Damaged(leader.TruncateDetail(damage.Detail))
		q.t.Logger.Error("damaged transaction: a branch's outcome differs from the decision", "txid", d.id, "participant", q.name,
			"branch", c.work.Branch, "delivery", c.work.Kind, "receipt", receipt, "evidence", participants.Redact(damage.Detail))
		q.t.ReportDamage(Damage{TxID: d.id, Participant: q.name, Branch: c.work.Branch, Receipt: receipt, Evidence: damage.Detail})
	} else if c.work.Kind == txn.CommitBranch {
		q.t.commits.Committed(q.driver, BranchID{ID: d.id, Branch: c.work.Branch})
	}
	q.driver.Meter.Called(c.work.Kind, result, took)
	if receipt == txn.Done && c.work.Kind == txn.CommitBranch {
		q.acknowledgeMembers(c)
	}
	d.acknowledged(c.work.Branch, receipt)
}

// acknowledgeMembers gives the receipt of a batch to its members. Their marker rows are part of its commit (R9).
func (q *participantQueue) acknowledgeMembers(c *call) {
	for _, m := range q.deliveries.EndBatch(c.d.id, true) {
		if d := q.t.decidedDrive(m.ID); d != nil {
			d.recording.Branch(m.Work.Branch).DeliverySent(q.t.clock.At(c.sentAt))
			d.acknowledged(m.Work.Branch, txn.Done)
		}
		q.t.holds.deliveryChanged(q, m.ID)
	}
}

// releaseMembers lets the members of a damaged or resolved batch ask for their own marker rows.
func (q *participantQueue) releaseMembers(batch txn.TxID) {
	if !q.deliveries.HasMembers(batch) {
		return
	}
	if tx, ok := q.t.View.Transaction(batch); !ok || !q.owesCommit(tx) {
		q.deliveries.EndBatch(batch, false)
	}
}

// deliveryFailed classifies a driver's error for the scheduler, and logs what the scheduler concludes.
func (q *participantQueue) deliveryFailed(c *call, err error, now time.Time) {
	id, result := c.d.id, delivery.Result{Outcome: delivery.Failed, Error: leader.TruncateDetail(err.Error())}
	_, result.InDoubt = errors.AsType[*participants.InDoubt](err)
	if throttled, ok := errors.AsType[*participants.Throttled](err); ok && throttled.Wait > 0 {
		result.Outcome, result.Wait = delivery.Throttled, throttled.Wait
	} else if postponed, ok := errors.AsType[*participants.Postponed](err); ok {
		result.Outcome, result.Wait = delivery.Postponed, postponed.Wait
	} else if _, ok := errors.AsType[*participants.Undeliverable](err); ok {
		result.Outcome = delivery.Undeliverable
	}
	d := cmp.Or(q.t.decidedDrive(id), c.d)
	if d.Wants(c.work) {
		d.recording.Branch(c.work.Branch).DeliveryFailed(result.Error, q.t.clock.At(now))
	}
	switch q.deliveries.Finish(c.attempt, result, now) {
	case delivery.BlameParticipant:
		if stats := q.deliveries.Stats(); stats.Failures == 1 || stats.Failures == delivery.DownAfter {
			q.t.Logger.Warn("delivery failed, will be retried", "txid", id, "participant", q.name, "branch", c.work.Branch, "delivery", c.work.Kind,
				"attempt", d.recording.Branch(c.work.Branch).Attempts(), "consecutive", stats.Failures, "waiting", stats.Queued,
				"error", participants.Redact(err.Error()))
		}
	case delivery.BlameDelivery:
		if suppressed, ok := q.asideLog.allow(now, failureLogInterval); ok {
			q.t.Logger.Warn("delivery keeps failing and was set aside; see decree delivery list", "txid", id, "participant", q.name,
				"branch", c.work.Branch, "delivery", c.work.Kind, "error", participants.Redact(err.Error()), "suppressed", suppressed)
		}
	}
}

// owesCommit reports whether the participant has yet to acknowledge the commit of an applied
// transaction. mu is held.
func (q *participantQueue) owesCommit(tx *txn.Transaction) bool {
	n := tx.Branch(q.name)
	if tx.Decision() != txn.Commit || n == 0 || !tx.Branches[n-1].Owed() {
		return false
	}
	d := q.t.live[tx.ID]
	return d == nil || !d.decided || d.Owes(n)
}

// deliveryOf returns the call that delivers a transaction's decision to one of its branches.
func deliveryOf(tx *txn.Transaction, branch int) txn.Work {
	if tx.Decision() == txn.Abort {
		return txn.Work{Kind: txn.AbortBranch, Branch: branch}
	}
	return txn.Work{Kind: txn.CommitBranch, Branch: branch}
}
