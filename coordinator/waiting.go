package coordinator

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

// Waiter represents a client that waits for a transaction's outcome. It needs no goroutine, because thousands
// of clients may wait for one unresponsive participant. Pass a zero Waiter to SubmitAsync. It may be reused
// once its listener has been called.
type Waiter struct {
	drive atomic.Pointer[txDrive]      // set by addWaiter after until, replayed and to
	keyed atomic.Pointer[keyedRequest] // set for a submission with a key, which has its own Waiter

	until    Wait
	replayed bool // an earlier request started the transaction
	to       Listener

	// guarded by term.mu
	waiting    bool // it is in the drive's waiters, between prev and next
	prev, next *Waiter
	graceEnds  time.Time   // see graceOver; zero until the grace period starts
	graceTimer *time.Timer // fires at graceEnds
}

// Listener receives the result of SubmitAsync.
type Listener interface {
	// Answered receives what Submit would have returned. It is called with locks held, so it must neither
	// block nor call the coordinator.
	Answered(Result, error)
}

// await blocks until the transaction reaches the point that until selects, or ctx or the term ends.
func (d *txDrive) await(ctx context.Context, until Wait, replayed bool) (Result, error) {
	w, results := &Waiter{}, make(resultChan, 1)
	d.addWaiter(w, until, replayed, results)
	select {
	case a := <-results:
		return a.result, a.err
	case <-ctx.Done():
		w.stop(context.Cause(ctx))
	case <-d.t.Ended():
		w.stop(errors.New("this node lost leadership"))
	}
	a := <-results
	return a.result, a.err
}

// resultChan is the Listener of a blocked goroutine.
type resultChan chan waitResult

type waitResult struct {
	result Result
	err    error
}

// Answered implements Listener.
func (c resultChan) Answered(r Result, err error) { c <- waitResult{r, err} }

// addWaiter registers a listener for the drive's result, and may call it immediately.
func (d *txDrive) addWaiter(w *Waiter, until Wait, replayed bool, to Listener) {
	d.t.mu.Lock()
	defer d.t.mu.Unlock()
	w.until, w.replayed, w.to, w.graceEnds = until, replayed, to, time.Time{}
	w.drive.Store(d)
	if !w.tryAnswer(d) {
		d.waiters.add(w)
	}
}

// StopWaiting ends a wait for the given cause, such as the cancellation of the client's context. It calls the
// listener unless that has already happened, and the transaction continues. It may have no effect if
// SubmitAsync has not returned yet, so in that case call it again afterwards.
func (c *Coordinator) StopWaiting(w *Waiter, cause error) {
	if k := w.keyed.Load(); k != nil {
		k.stop(cause)
		return
	}
	w.stop(cause)
}

func (w *Waiter) stop(cause error) {
	d := w.drive.Load()
	if d == nil {
		return
	}
	d.t.mu.Lock()
	defer d.t.mu.Unlock()
	if !w.waiting {
		return
	}
	d.waiters.remove(w)
	if d.unstarted() { // the client will look for the outcome later
		d.writeHeldStaging()
	}
	if d.decided {
		w.finish(d.result(), nil)
	} else {
		w.finish(Result{}, fmt.Errorf("%w: %w", ErrOutcomeUnknown, cause))
	}
}

// tryAnswer calls the listener if its wait is over, and reports whether it did. mu is held.
func (w *Waiter) tryAnswer(d *txDrive) bool {
	abandoned := d.failure != nil || d.t.ended
	switch {
	case d.decided && (w.until == WaitDecision || d.delivered || abandoned || d.onlyStalledDeliveries() && w.graceOver(d)):
		w.finish(d.result(), nil)
	case abandoned:
		w.finish(Result{}, d.undecidedError(context.Background()))
	default:
		return false
	}
	return true
}

func (w *Waiter) finish(r Result, err error) {
	if w.graceTimer != nil {
		w.graceTimer.Stop()
		w.graceTimer = nil
	}
	r.Replayed = w.replayed && err == nil
	w.to.Answered(r, err)
}

// graceOver reports whether a client can stop waiting for unreachable participants. A client never waits for
// them after an abort. After a commit it expects to read its writes, so it waits for a participant that may
// be restarting, for one maximum backoff plus one delivery timeout. It does not wait for deferred branches,
// set-aside deliveries, or participants that are throttled for longer than that. A request that arrives during
// this period waits only for the rest of it, so a client whose requests time out sooner gets its response to a
// retry. mu is held.
func (w *Waiter) graceOver(d *txDrive) bool {
	now, grace := time.Now(), d.t.cfg.BackoffCap+d.t.DeliveryTimeout
	if d.Transaction().Decision() == txn.Abort || !d.expectsAnswerBy(now.Add(grace)) {
		return true
	}
	if w.graceEnds.IsZero() {
		if !now.Before(d.graceEnds) {
			d.graceEnds = now.Add(grace)
		}
		w.graceEnds = d.graceEnds
		w.graceTimer = time.AfterFunc(w.graceEnds.Sub(now), func() {
			d.t.mu.Lock()
			defer d.t.mu.Unlock()
			if w.waiting {
				d.notifyWaiters()
			}
		})
	}
	return !now.Before(w.graceEnds)
}

// owesAny reports whether a branch of a mode has yet to acknowledge the decision. mu is held.
func (d *txDrive) owesAny(mode txn.Mode) bool {
	for i, b := range d.Branches() {
		if b.Mode == mode && d.Owes(i+1) {
			return true
		}
	}
	return false
}

// expectsAnswerBy reports whether a branch that a client may read could still acknowledge the
// decision by a given time. mu is held.
func (d *txDrive) expectsAnswerBy(by time.Time) bool {
	for i, b := range d.Branches() {
		q := d.t.queue(b.Participant)
		if b.Mode != txn.Deferred && d.Owes(i+1) && !q.xa && !q.deliveryStatus(d.id).SetAside && q.deliveries.Stats().ThrottledUntil.Before(by) {
			return true
		}
	}
	return false
}

// onlyStalledDeliveries reports whether every remaining delivery of a decided transaction is stalled (see
// delivery.Status) or waits for the application. mu is held.
func (d *txDrive) onlyStalledDeliveries() bool {
	for i, b := range d.Branches() {
		if d.Owes(i+1) && !d.t.queue(b.Participant).deliveryStatus(d.id).Stalled && !d.waitsForApplication(i+1) {
			return false
		}
	}
	return true
}

// result returns the drive's current result for a client. The staging must be applied. mu is held.
func (d *txDrive) result() Result {
	r := Result{Transaction: d.Transaction(), Delivered: d.delivered}
	if d.decided && !r.Delivered {
		r.Owed = participantsOf(r.Transaction, d.Owes)
	}
	return r
}

// waiterList holds the waiters of a drive. Guarded by term.mu.
type waiterList struct{ first *Waiter }

func (l *waiterList) add(w *Waiter) {
	w.waiting, w.prev, w.next = true, nil, l.first
	if l.first != nil {
		l.first.prev = w
	}
	l.first = w
}

func (l *waiterList) remove(w *Waiter) {
	if w.prev == nil {
		l.first = w.next
	} else {
		w.prev.next = w.next
	}
	if w.next != nil {
		w.next.prev = w.prev
	}
	w.waiting, w.prev, w.next = false, nil, nil
}

// notifyWaiters answers the waiters that need not wait any longer. mu is held.
func (d *txDrive) notifyWaiters() {
	for w := d.waiters.first; w != nil; {
		next := w.next
		d.waiters.remove(w)
		if !w.tryAnswer(d) {
			d.waiters.add(w)
		}
		w = next
	}
}

// notifyDelivered updates d.delivered, and answers the waiters whose wait is over. mu is held.
func (d *txDrive) notifyDelivered() {
	if d.Delivered() && !d.delivered {
		d.noteDelivery()
		d.delivered = true
	}
	d.notifyWaiters()
}

// fail ends the wait of every client. Those without a decision get err. mu is held.
func (d *txDrive) fail(err error) {
	if d.failure != nil {
		return
	}
	d.failure = err
	d.signalChange()
	d.notifyWaiters()
}

// undecidedError returns the error for a wait that ended before the decision. mu is held.
func (d *txDrive) undecidedError(ctx context.Context) error {
	switch {
	case d.failure != nil:
		return d.failure
	case d.t.ended:
		return ErrOutcomeUnknown
	default:
		return fmt.Errorf("%w: %w", ErrOutcomeUnknown, context.Cause(ctx))
	}
}

// waitStaged waits until a drive's staging is applied. It returns false if the drive fails, or ctx or the
// term ends first.
func (d *txDrive) waitStaged(ctx context.Context) bool {
	d.t.mu.Lock()
	defer d.t.mu.Unlock()
	return d.waitUntil(ctx, func() bool { return d.staged })
}

// waitUntil waits for a condition on the applied state, and reports whether it holds. mu is held,
// and is released while it waits.
func (d *txDrive) waitUntil(ctx context.Context, holds func() bool) bool {
	for !holds() {
		if d.failure != nil || d.t.ended || ctx.Err() != nil {
			return false
		}
		if d.changed == nil {
			d.changed = make(chan struct{})
		}
		changed := d.changed
		d.t.mu.Unlock()
		select {
		case <-changed:
		case <-d.t.Ended():
		case <-ctx.Done():
		}
		d.t.mu.Lock()
	}
	return true
}

// signalChange wakes the goroutines in waitUntil. mu is held.
func (d *txDrive) signalChange() {
	if d.changed != nil {
		close(d.changed)
		d.changed = nil
	}
}

// waitsForApplication reports whether an owed branch cannot end before the application has acknowledged one. The
// application first needs the decision, so it must not wait for such a branch. mu is held.
func (d *txDrive) waitsForApplication(branch int) bool {
	for _, n := range append(d.AwaitedBy(branch), branch) {
		if d.t.queue(d.Branches()[n-1].Participant).xa && d.Branches()[n-1].Owed() {
			return true
		}
	}
	return false
}
