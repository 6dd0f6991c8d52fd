package coordinator

import (
	"container/heap"
	"context"
	"errors"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// Phase two: a participant is told the decision until it acknowledges, and its receipts are
// logged.

// downAfter is how many deliveries must fail in a row before a participant counts as down.
// Then one call at a time leaves, with the pauses of the backoff, until one succeeds.
const downAfter = 8

// dispatchDeliveries is dispatch for commits and aborts. mu is held.
func (q *participantQueue) dispatchDeliveries() {
	if q.deliveries.Len() == 0 { // as after most votes
		q.stopDeliveryTimer()
		return
	}
	now := time.Now()
	for !q.t.ended && q.delivering < q.maxDelivering() && (!now.Before(q.pausedUntil) || q.deliveries.untriedDeferred()) {
		c := q.deliveries.due(now)
		if c == nil {
			break
		}
		if !c.d.Wants(c.work) {
			continue
		}
		q.delivering++
		c.sentAt = now
		c.d.branchRecording(c.work.Branch).sentDelivery(q.t.timeOf(now))
		failpoint("before-delivery")
		if !q.start(c) {
			q.runOnWorker(c)
		}
	}
	q.setDeliveryTimer(now)
}

// maxDelivering is how many deliveries may be under way at once.
func (q *participantQueue) maxDelivering() int {
	if q.failures >= downAfter {
		return 1
	}
	return q.t.cfg.DeliveriesInFlight
}

// unresponsive reports whether the participant counts as down, and has not voted since.
func (q *participantQueue) unresponsive() bool { return q.failures >= downAfter && !q.votedSince }

// setDeliveryTimer dispatches again when the next delivery is due. It need not where the
// bound of deliveries is reached: one that ends dispatches too.
func (q *participantQueue) setDeliveryTimer(now time.Time) {
	q.stopDeliveryTimer()
	if q.t.ended || q.deliveries.Len() == 0 || q.delivering >= q.maxDelivering() {
		return
	}
	at := q.deliveries.calls[0].notBefore
	if at.Before(q.pausedUntil) {
		at = q.pausedUntil
	}
	q.deliveryTimer = time.AfterFunc(at.Sub(now), func() {
		q.t.mu.Lock()
		defer q.t.mu.Unlock()
		q.dispatchDeliveries()
	})
}

func (q *participantQueue) stopDeliveryTimer() {
	if q.deliveryTimer != nil {
		q.deliveryTimer.Stop()
		q.deliveryTimer = nil
	}
}

// deliver tells the participant the decision, and waits for its answer. It runs on a worker.
func (q *participantQueue) deliver(ctx context.Context, c *call, b participants.Branch) {
	err := q.driver.call(ctx, func(p participants.Participant) error {
		if c.work.Kind == txn.CommitBranch {
			return p.Commit(ctx, b)
		}
		return p.Abort(ctx, b)
	})
	err = nameLimit(ctx, err)

	q.t.mu.Lock()
	defer q.t.mu.Unlock()
	q.deliveryEnded(c, err)
}

// deliveryEnded takes a participant's answer to a commit or an abort. mu is held.
func (q *participantQueue) deliveryEnded(c *call, err error) {
	q.delivering--
	if q.t.ended {
		return
	}
	took := time.Since(c.sentAt)
	switch damage := damageIn(err); {
	case err == nil:
		q.deliverySucceeded()
		q.meter.Called(c.work.Kind, CallDone, took)
		c.d.acknowledged(c.work.Branch, txn.Done)
	case damage != nil:
		q.deliverySucceeded()
		q.meter.Called(c.work.Kind, CallHeuristic, took)
		q.reportDamage(c, damage)
		c.d.acknowledged(c.work.Branch, damage.Receipt)
	default:
		q.meter.Called(c.work.Kind, CallFailed, took)
		q.deliveryFailed(c, err)
	}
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
	q.t.logger.Error("a branch ended against the decision", "txid", c.d.id, "participant", q.name,
		"branch", c.work.Branch, "delivery", c.work.Kind, "receipt", h.Receipt, "evidence", h.Detail)
	if tell := q.t.cfg.OnDamage; tell != nil {
		tell(Damage{c.d.id, q.name, c.work.Branch, h.Receipt, h.Detail})
	}
}

// deliverySucceeded notes that the participant is up. If it was down, all that waits becomes
// due, but no more than once in a BackoffCap: otherwise the success of other branches would
// have a branch that always fails tried without a pause.
func (q *participantQueue) deliverySucceeded() {
	wasDown := q.failures >= downAfter
	q.failures = 0
	q.pausedUntil = time.Time{}
	if now := time.Now(); wasDown && now.Sub(q.expeditedAt) >= q.t.cfg.BackoffCap {
		q.expeditedAt = now
		q.deliveries.expedite(now, q.t.timeOf(now))
	}
}

// deliveryFailed queues the call again. Delivery is never given up (rule R10).
func (q *participantQueue) deliveryFailed(c *call, err error) {
	branch := c.d.branchRecording(c.work.Branch)
	now := time.Now()
	c.notBefore = now.Add(q.t.backoff(int(branch.attempts)))
	branch.failedDelivery(clip(err.Error()), q.t.timeOf(now), q.t.timeOf(c.notBefore))
	q.deliveries.push(c)
	wasUnresponsive := q.unresponsive()
	if q.failures == 0 {
		q.failingSince = q.t.timeOf(now)
	}
	q.failures++
	q.lastError = clip(err.Error())
	q.votedSince = false
	if q.failures >= downAfter {
		q.pausedUntil = now.Add(q.t.backoff(q.failures - downAfter))
	}
	if q.unresponsive() && !wasUnresponsive {
		for _, waiting := range q.deliveries.calls {
			waiting.d.notifyWaiters()
		}
	} else {
		c.d.notifyWaiters()
	}
	if q.failures == 1 || q.failures == downAfter {
		q.t.logger.Warn("delivery failed, will be retried", "txid", c.d.id, "participant", q.name, "branch", c.work.Branch,
			"delivery", c.work.Kind, "attempt", branch.attempts, "consecutive", q.failures, "waiting", q.deliveries.Len(), "error", err)
	}
}

// expedite makes all deliveries due, as if none had failed. mu is held.
func (q *participantQueue) expedite() {
	now := time.Now()
	q.failures, q.pausedUntil = 0, time.Time{}
	q.deliveries.expedite(now, q.t.timeOf(now))
	q.dispatch()
}

// schedule orders deliveries by when they are due, then by arrival.
type schedule struct {
	calls []*call
	seq   uint64
}

func (s *schedule) push(c *call) {
	s.seq++
	c.seq = s.seq
	heap.Push(s, c)
}

// due removes the first delivery that is due; nil when there is none.
func (s *schedule) due(now time.Time) *call {
	if len(s.calls) == 0 || s.calls[0].notBefore.After(now) {
		return nil
	}
	return heap.Pop(s).(*call)
}

// untriedDeferred reports whether the next delivery is the first call about its branch. Like a
// prepare it waits for no pause: what has failed may be one message that nobody takes, and no
// vote will show that the participant is up.
func (s *schedule) untriedDeferred() bool {
	if len(s.calls) == 0 {
		return false
	}
	c := s.calls[0]
	return c.notBefore.IsZero() && c.d.Branches()[c.work.Branch-1].Mode == txn.Deferred
}

// expedite makes all deliveries due, in order of arrival.
func (s *schedule) expedite(now time.Time, recorded termTime) {
	for _, c := range s.calls {
		c.notBefore = now
		if x := c.d.branchRecording(c.work.Branch).trouble; x != nil {
			x.next = recorded
		}
	}
	heap.Init(s)
}

// Len, Less, Swap, Push and Pop implement heap.Interface.
func (s *schedule) Len() int { return len(s.calls) }
func (s *schedule) Less(i, j int) bool {
	a, b := s.calls[i], s.calls[j]
	if !a.notBefore.Equal(b.notBefore) {
		return a.notBefore.Before(b.notBefore)
	}
	return a.seq < b.seq
}
func (s *schedule) Swap(i, j int) { s.calls[i], s.calls[j] = s.calls[j], s.calls[i] }
func (s *schedule) Push(x any)    { s.calls = append(s.calls, x.(*call)) }
func (s *schedule) Pop() any {
	last := len(s.calls) - 1
	c := s.calls[last]
	s.calls[last] = nil
	s.calls = s.calls[:last]
	return c
}

// partialAfter is how long the receipts of a transaction wait for those of its other
// branches before they are logged without them. So a branch that is stuck does not have the
// others told again in every term.
const partialAfter = time.Second

// acknowledged takes a branch's receipt. The receipts of a transaction are logged as one
// command, and those of many transactions share an entry. Nobody waits for it: if a receipt
// is lost with its leader, the next leader asks for it again. mu is held.
func (d *drive) acknowledged(number int, r txn.Receipt) {
	if !d.Heard(number, r) {
		return
	}
	d.branchRecording(number).heardReceipt(r, d.t.now())
	if d.receiptsSince.IsZero() {
		d.receiptsSince = time.Now()
	}
	d.t.receipts[d] = struct{}{}
	if d.AllHeard() {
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
		if d.AllHeard() || now.Sub(d.receiptsSince) >= partialAfter {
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
