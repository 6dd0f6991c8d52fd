package coordinator

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

// Waiter is a client that waits for a transaction's outcome without a goroutine: thousands
// may wait while a participant does not answer. Give SubmitAsync a zero Waiter for each
// call; it may be used again once the listener has heard.
type Waiter struct {
	drive atomic.Pointer[drive]        // set last by add, once the next three are
	keyed atomic.Pointer[keyedRequest] // of a submission with a key, which has waiters of its own

	until    Wait
	replayed bool // an earlier request started the transaction
	to       Listener

	// guarded by term.mu
	waiting    bool // it is in the drive's waiters, between prev and next
	prev, next *Waiter
	graceEnds  time.Time   // see graceOver; zero before it is asked
	graceTimer *time.Timer // for the end of that; nil with it
}

// Listener hears the answer to a SubmitAsync.
type Listener interface {
	// Answered is told what Submit would have returned, and must neither block nor call
	// the coordinator: locks are held.
	Answered(Result, error)
}

// await waits for as much of a drive as until says, or for the end of ctx or the term.
func (d *drive) await(ctx context.Context, until Wait, replayed bool) (Result, error) {
	w, results := &Waiter{}, make(resultChan, 1)
	d.addWaiter(w, until, replayed, results)
	select {
	case a := <-results:
		return a.result, a.err
	case <-ctx.Done():
		w.stop(context.Cause(ctx))
	case <-d.t.endedDone:
		w.stop(errors.New("this node lost leadership"))
	}
	a := <-results
	return a.result, a.err
}

// resultChan is the Listener of a goroutine that waits.
type resultChan chan waitResult

type waitResult struct {
	result Result
	err    error
}

// Answered implements Listener.
func (c resultChan) Answered(r Result, err error) { c <- waitResult{r, err} }

// addWaiter has a listener hear of a drive, perhaps at once.
func (d *drive) addWaiter(w *Waiter, until Wait, replayed bool, to Listener) {
	d.t.mu.Lock()
	defer d.t.mu.Unlock()
	w.until, w.replayed, w.to, w.graceEnds = until, replayed, to, time.Time{}
	w.drive.Store(d)
	if !w.tryAnswer(d) {
		d.waiters.add(w)
	}
}

// StopWaiting ends a wait for the given cause, such as the end of the client's context. The
// listener hears at once, unless it has heard, and the transaction goes on. Before
// SubmitAsync has returned, StopWaiting may come too early and do nothing: then call it again
// afterwards.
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
	if d.decided {
		w.finish(d.result(), nil)
	} else {
		w.finish(Result{}, fmt.Errorf("%w: %w", ErrOutcomeUnknown, cause))
	}
}

// answer tells the listener the outcome if it need not wait any longer, and reports whether
// it did. mu is held.
func (w *Waiter) tryAnswer(d *drive) bool {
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

// graceOver reports whether the listener need not wait any longer for participants that can't
// be reached. It never waits for them to abort. But whoever reads there after a commit wants
// to see it: so a participant that restarts is waited for, for as long as the next delivery
// may take to leave and to be answered. Nobody reads at a deferred one, and nobody waits for a
// delivery that is set aside or throttled for longer than that. mu is held.
func (w *Waiter) graceOver(d *drive) bool {
	now, grace := time.Now(), d.t.cfg.BackoffCap+d.t.cfg.DeliveryTimeout
	if d.Transaction().Decision() == txn.Abort || !d.expectsAnswerBy(now.Add(grace)) {
		return true
	}
	if w.graceEnds.IsZero() {
		w.graceEnds = now.Add(grace)
		w.graceTimer = time.AfterFunc(grace, func() {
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
func (d *drive) owesAny(mode txn.Mode) bool {
	for i, b := range d.Branches() {
		if b.Mode == mode && d.Owes(i+1) {
			return true
		}
	}
	return false
}

// expectsAnswerBy reports whether a branch that a client may read could still acknowledge the
// decision by a given time. mu is held.
func (d *drive) expectsAnswerBy(by time.Time) bool {
	for i, b := range d.Branches() {
		q := d.t.queue(b.Participant)
		if b.Mode != txn.Deferred && d.Owes(i+1) && !q.deliveryStatus(d.id).SetAside && q.deliveries.Stats().ThrottledUntil.Before(by) {
			return true
		}
	}
	return false
}

// onlyStalledDeliveries reports whether a decided transaction is owed answers only by participants that
// can't be reached: a delivery to them has failed, or others' deliveries do. mu is held.
func (d *drive) onlyStalledDeliveries() bool {
	for i, b := range d.Branches() {
		if d.Owes(i+1) && !d.t.queue(b.Participant).deliveryStatus(d.id).Stalled {
			return false
		}
	}
	return true
}

// result is what a client may be told of a drive, once its staging is applied. mu is held.
func (d *drive) result() Result {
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
func (d *drive) notifyWaiters() {
	for w := d.waiters.first; w != nil; {
		next := w.next
		d.waiters.remove(w)
		if !w.tryAnswer(d) {
			d.waiters.add(w)
		}
		w = next
	}
}

// notifyDelivered answers those who waited for what is acknowledged by now. mu is held.
func (d *drive) notifyDelivered() {
	if d.Delivered() && !d.delivered {
		d.noteDelivery()
		d.delivered = true
	}
	d.notifyWaiters()
}

// fail answers all who wait with an error. mu is held.
func (d *drive) fail(err error) {
	if d.failure != nil {
		return
	}
	d.failure = err
	d.signalChange()
	d.notifyWaiters()
}

// undecidedError is the error of a wait that ended before the decision. mu is held.
func (d *drive) undecidedError(ctx context.Context) error {
	switch {
	case d.failure != nil:
		return d.failure
	case d.t.ended:
		return ErrOutcomeUnknown
	default:
		return fmt.Errorf("%w: %w", ErrOutcomeUnknown, context.Cause(ctx))
	}
}

// waitStaged waits until a drive's staging is applied, and reports whether it is: the drive
// may fail, and ctx or the term may end.
func (d *drive) waitStaged(ctx context.Context) bool {
	d.t.mu.Lock()
	defer d.t.mu.Unlock()
	return d.waitUntil(ctx, func() bool { return d.staged })
}

// waitUntil waits for a condition on the applied state, and reports whether it holds. mu is held,
// and is released while it waits.
func (d *drive) waitUntil(ctx context.Context, holds func() bool) bool {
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
		case <-d.t.endedDone:
		case <-ctx.Done():
		}
		d.t.mu.Lock()
	}
	return true
}

// signalChange wakes the goroutines in waitUntil. mu is held.
func (d *drive) signalChange() {
	if d.changed != nil {
		close(d.changed)
		d.changed = nil
	}
}
