package coordinator

import (
	"cmp"
	"errors"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// Phase two: a participant is told the decision until it acknowledges, and its receipts are
// logged.

// dispatchDeliveries is dispatch for commits and aborts. mu is held.
func (q *participantQueue) dispatchDeliveries() {
	q.stopDeliveryTimer()
	q.fillLanes()
	if q.t.ended || q.deliveries.Len()+q.aside.Len() == 0 { // as after most votes
		return
	}
	now := time.Now()
	for {
		from, at := q.nextDelivery(now)
		if from == nil { // a delivery that ends dispatches again
			return
		}
		if at.After(now) {
			q.deliveryTimer = time.AfterFunc(at.Sub(now), func() {
				q.t.mu.Lock()
				defer q.t.mu.Unlock()
				q.dispatchDeliveries()
			})
			return
		}
		if c := from.pop(); c.d.Wants(c.work) {
			q.sendDelivery(c, now)
		}
	}
}

func (q *participantQueue) sendDelivery(c *call, now time.Time) {
	q.countDelivering(c, 1)
	c.sentAt = now
	c.d.branchRecording(c.work.Branch).sentDelivery(q.t.timeOf(now))
	failpoint("before-delivery")
	if q.ownTimeout() > 0 || q.orderedDriver() != nil || !q.start(c) { // started calls must share one time limit
		q.runOnWorker(c)
	}
}

func (q *participantQueue) countDelivering(c *call, n int) {
	q.delivering += n
	if c.isAside() {
		q.deliveringAside += n
	}
}

// ownTimeout is the time limit that the participant's registration sets for a delivery, or 0.
func (q *participantQueue) ownTimeout() time.Duration {
	q.readRegistration()
	return q.timeout
}

// readRegistration updates what the queue knows about its driver, if the registration has changed.
func (q *participantQueue) readRegistration() {
	r, ok := q.t.view.Participant(q.name)
	if !ok || r.Revision == q.revision {
		return
	}
	q.revision, q.timeout = r.Revision, 0
	q.ordered, _ = q.t.drivers[r.Driver].(participants.OrderedDriver)
	if driver, ok := q.t.drivers[r.Driver].(participants.TimeoutDriver); ok {
		q.timeout = driver.Timeout(r.Config)
	}
}

// deliverySlots is how many deliveries may be in flight at once.
func (q *participantQueue) deliverySlots() int {
	if q.ordered != nil {
		return q.t.cfg.DeliveriesInFlight * orderedSlots
	}
	return q.t.cfg.DeliveriesInFlight
}

func (q *participantQueue) stopDeliveryTimer() {
	if q.deliveryTimer != nil {
		q.deliveryTimer.Stop()
		q.deliveryTimer = nil
	}
}

// deliver tells the participant the decision, and waits for its answer. It runs on a worker.
func (j *workerCall) deliver() {
	q, acknowledged := j.c.queue, 0
	err := q.driver.call(j.ctx, func(p participants.Participant) (err error) {
		committer, pipelines := p.(participants.RunCommitter)
		switch {
		case j.c.work.Kind == txn.AbortBranch:
			return p.Abort(j.ctx, j.branch)
		case !pipelines || len(j.followers) == 0:
			return p.Commit(j.ctx, j.branch)
		}
		if acknowledged, err = committer.CommitRun(j.ctx, j.branches); acknowledged > 0 {
			return nil
		}
		return cmp.Or(err, errors.New("the driver acknowledged no branch of the run"))
	})
	err = nameLimit(j.ctx, err)

	q.t.mu.Lock()
	defer q.t.mu.Unlock()
	if acknowledged > 1 && !q.t.ended {
		q.followersAcknowledged(j.followers[:acknowledged-1], j.c.sentAt)
	}
	q.deliveryEnded(j.c, err)
}

// followersAcknowledged ends the deliveries that were committed in a run behind another. mu is held.
func (q *participantQueue) followersAcknowledged(calls []*call, sentAt time.Time) {
	ids := make([]txn.TxID, len(calls))
	for i, c := range calls {
		ids[i] = c.d.id
		c.d.branchRecording(c.work.Branch).sentDelivery(q.t.timeOf(sentAt))
		q.meter.Called(c.work.Kind, CallDone, time.Since(sentAt))
		c.d.acknowledged(c.work.Branch, txn.Done)
	}
	q.endTurns(ids...)
}

// deliveryEnded takes a participant's answer to a commit or an abort. mu is held.
func (q *participantQueue) deliveryEnded(c *call, err error) {
	q.countDelivering(c, -1)
	if q.t.ended {
		return
	}
	took := time.Since(c.sentAt)
	switch damage := damageIn(err); {
	case err == nil:
		q.deliverySucceeded(c)
		q.meter.Called(c.work.Kind, CallDone, took)
		c.d.acknowledged(c.work.Branch, txn.Done)
	case damage != nil:
		q.deliverySucceeded(c)
		q.meter.Called(c.work.Kind, CallHeuristic, took)
		q.reportDamage(c, damage)
		c.d.acknowledged(c.work.Branch, damage.Receipt)
	default:
		q.meter.Called(c.work.Kind, CallFailed, took)
		q.deliveryFailed(c, err)
	}
	q.noteCommit(c.d.id)
	q.dispatch()
}

// damageIn returns the damage that a delivery's error reports; nil for none.
func damageIn(err error) *participants.Heuristic {
	if err == nil {
		return nil
	}
	var damage *participants.Heuristic
	errors.As(err, &damage)
	return damage
}

// reportDamage tells people that a branch has ended against the decision: in the
// transaction's recording, the node's log and an alarm. The replicated log has the receipt.
func (q *participantQueue) reportDamage(c *call, h *participants.Heuristic) {
	c.d.branchRecording(c.work.Branch).troubled().evidence = clip(h.Detail)
	q.t.logger.Error("damaged transaction: a branch's outcome differs from the decision", "txid", c.d.id, "participant", q.name,
		"branch", c.work.Branch, "delivery", c.work.Kind, "receipt", h.Receipt, "evidence", h.Detail)
	if tell := q.t.cfg.OnDamage; tell != nil {
		tell(Damage{c.d.id, q.name, c.work.Branch, h.Receipt, h.Detail})
	}
}

// partialAfter is how long the receipts of a transaction wait for those of its other
// branches before they are logged without them. So a branch that is stuck does not have the
// others told again in every term.
const partialAfter = time.Second

// acknowledged takes a branch's receipt. The receipts of a transaction are logged as one
// command, and those of many transactions share an entry. Nobody waits for it: if a receipt
// is lost with its leader, the next leader asks for it again. mu is held.
func (d *drive) acknowledged(number int, r txn.Receipt) {
	if !d.OnReceipt(number, r) {
		return
	}
	d.branchRecording(number).heardReceipt(r, d.t.now())
	if d.receiptsSince.IsZero() {
		d.receiptsSince = time.Now()
	}
	d.t.receipts[d] = struct{}{}
	if d.HasAllReceipts() {
		d.t.delivered = append(d.t.delivered, d)
	}
	d.notifyDelivered()
	d.t.scheduleFlush()
	failpoint("between-deliveries")
}

func (t *term) scheduleFlush() {
	if t.flushing || t.ended {
		return
	}
	t.flushing = true
	time.AfterFunc(t.cfg.ReceiptDelay, func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.flushing = false
		t.flushReceipts()
	})
}

// flushReceipts logs the receipts of transactions that are complete or have waited for
// partialAfter. mu is held.
func (t *term) flushReceipts() {
	if t.ended {
		return
	}
	t.delivered = nil
	now := time.Now()
	for d := range t.receipts {
		if d.HasAllReceipts() || now.Sub(d.receiptsSince) >= partialAfter {
			d.writeReceipts()
		}
	}
	if len(t.receipts) > 0 {
		t.scheduleFlush()
	}
}

// joinReceipts logs the receipts of transactions that are complete behind a decision that
// was just proposed, whose entry they share. mu is held.
func (t *term) joinReceipts() {
	delivered := t.delivered
	t.delivered = nil
	for _, d := range delivered {
		if _, waits := t.receipts[d]; waits {
			d.writeReceipts()
		}
	}
}

func (d *drive) writeReceipts() {
	delete(d.t.receipts, d)
	d.receiptsSince = time.Time{}
	d.write(d.Receipts())
}
