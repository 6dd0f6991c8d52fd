package coordinator

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/decree-tx/decree/fsm/async"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// What an operator does with the resource behind a participant: look at it, and replace it.

// Inspection is what Check found.
type Inspection struct {
	Recovers bool // the participant can list what it holds prepared
	Prepared int  // branches of this cluster that it holds prepared
	// Leftovers are what other clusters have prepared in its resource, where that shows.
	Leftovers []participants.Leftover
	// Holders are sessions of others that keep locks in it, where that shows.
	Holders []participants.Holder
	// Replication warns of settings that let a failover of its resource lose commits.
	Replication []string
}

// Check asks a participant, over the connection that transactions use, for what
// it holds prepared. The error is the participant's, or ErrNotLeader, or wraps
// ErrUnknownParticipant.
func (c *Coordinator) Check(ctx context.Context, participant string) (Inspection, error) {
	t, ctx, done, err := c.enterTerm(ctx)
	if err != nil {
		return Inspection{}, err
	}
	defer done()
	if _, ok := t.view.Participant(participant); !ok {
		return Inspection{}, fmt.Errorf("%w %q", ErrUnknownParticipant, participant)
	}
	q := t.queueFor(participant)
	// The resource is checked first, because its problem may make the other calls hang.
	replication, err := q.checkResource(ctx)
	if err != nil && t.ctx.Err() == nil {
		return Inspection{}, err
	}
	prepared, err := q.listPrepared(ctx)
	var leftovers []participants.Leftover
	if err == nil {
		leftovers, err = q.leftovers(ctx)
	}
	switch {
	case t.ctx.Err() != nil:
		return Inspection{}, ErrNotLeader
	case errors.Is(err, errors.ErrUnsupported): // it was reached, and has no list
		return Inspection{}, nil
	case err != nil:
		return Inspection{}, err
	}
	holders, err := q.holders(ctx)
	if err != nil { // it answers, and that is what was asked
		q.t.logger.Debug("cannot determine which sessions hold locks at a participant", "participant", participant, "error", err)
	}
	return Inspection{Recovers: q.driver.recovers(), Prepared: len(prepared), Leftovers: leftovers, Holders: holders, Replication: replication}, nil
}

// Leftovers asks a participant, where its driver can tell, for what other clusters have
// prepared in its resource. It calls no other.
func (c *Coordinator) Leftovers(ctx context.Context, participant string) ([]participants.Leftover, error) {
	t, ctx, done, err := c.enterTerm(ctx)
	if err != nil {
		return nil, err
	}
	defer done()
	return t.queueFor(participant).leftovers(ctx)
}

// leftovers asks the participant for other clusters' prepared branches.
func (q *participantQueue) leftovers(ctx context.Context) (found []participants.Leftover, err error) {
	ctx, cancel := context.WithTimeout(ctx, q.t.cfg.DeliveryTimeout)
	defer cancel()
	err = q.driver.call(ctx, func(p participants.Participant) error {
		if lister, ok := p.(participants.LeftoverLister); ok {
			found, err = lister.Leftovers(ctx, q.t.view.ClusterID())
		}
		return err
	})
	return found, err
}

// checkResource asks the participant whether its resource is still usable, and how it is replicated.
func (q *participantQueue) checkResource(ctx context.Context) (warnings []string, err error) {
	ctx, cancel := context.WithTimeout(ctx, q.t.cfg.DeliveryTimeout)
	defer cancel()
	err = q.driver.call(ctx, func(p participants.Participant) (err error) {
		if checker, ok := p.(participants.ResourceChecker); ok {
			err = checker.CheckResource(ctx)
		}
		if checker, ok := p.(participants.ReplicationChecker); ok && err == nil {
			warnings, err = checker.CheckReplication(ctx)
		}
		return err
	})
	return warnings, err
}

// holders asks the participant for sessions of others that keep locks.
func (q *participantQueue) holders(ctx context.Context) (found []participants.Holder, err error) {
	ctx, cancel := context.WithTimeout(ctx, q.t.cfg.DeliveryTimeout)
	defer cancel()
	err = q.driver.call(ctx, func(p participants.Participant) error {
		if lister, ok := p.(participants.HolderLister); ok {
			found, err = lister.Holders(ctx)
		}
		return err
	})
	return found, err
}

// replaceTimeout bounds how long Replace waits until the new resource has been told what the
// old one was owed. Whatever is left then is delivered as usual.
const replaceTimeout = 5 * time.Second

// Replace puts another resource in the place of a participant's, which the operator says is
// gone; change writes that to the log. It returns the transactions whose branch has turned out
// to have ended against the decision.
//
// Nothing may be prepared in the one resource and committed in the other. So new transactions
// are refused meanwhile, and undecided ones are aborted. Decisions are delivered to the new
// resource as usual: an abort finds nothing there, and is done; a commit is proven by what was
// restored of the old resource, or is damage (rule R9).
func (c *Coordinator) Replace(ctx context.Context, participant string, change func(context.Context) error) (damaged []txn.TxID, err error) {
	t, ctx, done, err := c.enterTerm(ctx)
	if err != nil {
		return nil, err
	}
	defer done()
	r := replacement{t, t.queueFor(participant)}
	if !r.setReplacing(true) {
		return nil, busyReplacing(participant)
	}
	defer r.setReplacing(false)
	for r.abortUndecided() {
		if !async.Sleep(ctx, finishPollInterval) {
			return nil, context.Cause(ctx)
		}
	}
	if err := change(ctx); err != nil {
		return nil, err
	}
	return r.deliver(ctx), nil
}

// busyReplacing refuses new transactions at a participant whose resource is being replaced.
func busyReplacing(participant string) error {
	return &BusyError{What: fmt.Sprintf("the resource of %q is being replaced", participant), RetryAfter: time.Second}
}

// replacement is one call of Replace. It owns participantQueue.replacing.
type replacement struct {
	t     *term
	queue *participantQueue
}

// set says whether the resource is being replaced, and reports whether that is news.
func (r replacement) setReplacing(replacing bool) bool {
	r.t.mu.Lock()
	defer r.t.mu.Unlock()
	was := r.queue.replacing
	r.queue.replacing = replacing
	return was != replacing
}

// withdraw aborts the undecided transactions, and reports whether there were any.
func (r replacement) abortUndecided() (found bool) {
	why := txn.Reason{Code: txn.ReasonClient, Detail: fmt.Sprintf("the resource of %q is being replaced", r.queue.name)}
	for _, d := range r.drives() {
		r.t.mu.Lock()
		if !r.t.ended && !d.Decided() {
			found = true
			d.carryOut(d.RequestAbort(why), nil)
		}
		r.t.mu.Unlock()
	}
	return found
}

// drives are those with a branch at the participant that has not ended.
func (r replacement) drives() (found []*drive) {
	r.t.mu.Lock()
	defer r.t.mu.Unlock()
	r.queue.unfinished.Ascend(func(id txn.TxID) bool {
		if d := r.t.live[id]; d != nil {
			found = append(found, d)
		}
		return true
	})
	return found
}

// deliver has the new resource told at once what the old one was owed, waits for that, and
// returns the transactions that it has damaged.
func (r replacement) deliver(ctx context.Context) (damaged []txn.TxID) {
	ctx, cancel := context.WithTimeout(ctx, replaceTimeout)
	defer cancel()
	owed := r.drives()
	r.t.mu.Lock()
	r.queue.retryAll()
	r.t.mu.Unlock()
	for len(r.drives()) > 0 && async.Sleep(ctx, finishPollInterval) {
	}
	for _, d := range owed {
		tx, known := r.t.view.Transaction(d.id)
		if !known {
			continue
		}
		if n := tx.Branch(r.queue.name); n > 0 && tx.Branches[n-1].Receipt.Heuristic() {
			damaged = append(damaged, d.id)
		}
	}
	return damaged
}
