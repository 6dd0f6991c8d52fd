package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

// Begin opens an interactive transaction and returns once it is replicated.
// Timeout covers it from here to its decision; 0 means Config.DefaultTimeout. A
// repeated Begin answers with the transaction that it opened, or ErrAborted or
// ErrCommitted where that is over.
func (c *Coordinator) Begin(ctx context.Context, id txn.TxID, timeout time.Duration) (*txn.Transaction, error) {
	t := c.current()
	if t == nil {
		return nil, ErrNotLeader
	}
	if err := c.checkTimeout(&timeout, c.cfg.MaxInteractiveTimeout); err != nil {
		return nil, err
	}
	a, err := t.admit(txn.Stage{ID: id, Interactive: true, Timeout: timeout, Owner: CallerOf(ctx).Owner}, "", nil)
	tx := a.finished
	if a.drive != nil {
		tx, err = a.drive.awaitStaged(ctx)
	}
	switch {
	case err != nil:
		return nil, err
	case tx.Decision() == txn.Abort:
		return nil, abortedFor(tx)
	case tx.Decision() == txn.Commit:
		return nil, ErrCommitted
	}
	return tx, nil
}

// Enlist adds a branch to an Active transaction and returns once that is
// replicated; Transaction.Branch tells the branch's number. Enlisting the same
// content again changes nothing.
func (c *Coordinator) Enlist(ctx context.Context, id txn.TxID, b txn.Branch) (*txn.Transaction, error) {
	t := c.current()
	if t == nil {
		return nil, ErrNotLeader
	}
	if err := c.checkBranch(b); err != nil {
		return nil, err
	}
	d, finished, err := t.findFor(ctx, id)
	switch {
	case err != nil:
		return nil, err
	case finished != nil:
		return nil, fmt.Errorf("%w: it is %s", txn.ErrSealed, finished.State)
	}
	if _, err := d.awaitStaged(ctx); err != nil {
		return nil, err
	}
	return d.enlist(ctx, b)
}

// enlist proposes one more branch.
func (d *drive) enlist(ctx context.Context, b txn.Branch) (*txn.Transaction, error) {
	unfit := d.t.checkPayloads([]txn.Branch{b})
	d.t.mu.Lock()
	err := d.enlistable(&b, unfit)
	d.t.mu.Unlock()
	if err != nil {
		return nil, err
	}
	return d.t.propose(ctx, txn.Enlist{ID: d.id, Branch: b})
}

// enlistable applies the bounds that admission applies to a one-shot transaction. unfit is what
// is wrong with the payload.
func (d *drive) enlistable(b *txn.Branch, unfit error) error {
	if d.t.ended {
		return ErrNotLeader
	}
	if n := d.Transaction().Branch(b.Participant); n != 0 {
		b.Mode = d.Transaction().Branches[n-1].Mode
		return nil // a repetition, or one that the state machine refuses
	}
	if err := d.t.checkAdmission(); err != nil {
		return err
	}
	if n := payloadBytes(d.Branches()) + len(b.Payload); n > d.t.cfg.MaxTransactionBytes {
		return fmt.Errorf("%w: payloads of %d bytes in all, at most %d", ErrTooLarge, n, d.t.cfg.MaxTransactionBytes)
	}
	return cmp.Or(d.t.admissibleAt(b), unfit)
}

// Commit seals an interactive transaction with the votes of its external branches
// and waits as Submit does. A transaction that was aborted before answers
// ErrAborted; one that commits already answers with its outcome.
func (c *Coordinator) Commit(ctx context.Context, id txn.TxID, votes []txn.BranchVote, until Wait) (Result, error) {
	t := c.current()
	if t == nil {
		return Result{}, ErrNotLeader
	}
	d, finished, err := t.findFor(ctx, id)
	switch {
	case err != nil:
		return Result{}, err
	case finished != nil && finished.Decision() == txn.Abort:
		return Result{}, abortedFor(finished)
	case finished != nil:
		return ResultOf(finished), nil
	}
	tx, err := d.awaitStaged(ctx)
	switch {
	case err != nil:
		return Result{}, err
	case tx.Decision() == txn.Abort:
		return Result{}, abortedFor(tx)
	case tx.State == txn.Active:
		if !t.view.HoldsResults() { // nodes of before can't read it
			votes = slices.Clone(votes) // the caller's may be on their way from an earlier call
			for i := range votes {
				votes[i].Retry = false
			}
		}
		t.mu.Lock()
		d.Said(votes)
		t.mu.Unlock()
		if _, err := t.propose(ctx, txn.Prepare{ID: id, Votes: votes}); err != nil {
			return Result{}, err
		}
	}
	return d.await(ctx, until, false)
}

// Abort decides abort, unless the transaction is decided: a committed one answers
// ErrCommitted. A txid that the log does not know gets a tombstone (rule R6).
func (c *Coordinator) Abort(ctx context.Context, id txn.TxID, reason string, until Wait) (r Result, err error) {
	t := c.current()
	if t == nil {
		return Result{}, ErrNotLeader
	}
	why := txn.Reason{Code: txn.ReasonClient, Detail: clip(reason)}
	t.mu.Lock()
	d, finished, err := t.lookupFor(CallerOf(ctx), id)
	if d != nil {
		d.carryOut(d.Withdraw(why), nil)
	}
	t.mu.Unlock()
	switch {
	case d != nil:
		r, err = d.await(ctx, until, false)
	case errors.Is(err, txn.ErrUnknown):
		finished, err = t.tombstone(ctx, id, why)
	}
	if finished != nil && err == nil {
		r = ResultOf(finished)
	}
	switch {
	case err != nil:
		return Result{}, err
	case r.Decision() == txn.Commit:
		return Result{}, ErrCommitted
	}
	return r, nil
}

// tombstone aborts a transaction that the log does not know. Another client may stage it
// just now. So the abort of a caller who sees only its own is a presumed one, which does
// nothing to a transaction that the log knows by then.
func (t *term) tombstone(ctx context.Context, id txn.TxID, why txn.Reason) (*txn.Transaction, error) {
	if c := CallerOf(ctx); c != (Caller{}) && !c.All {
		return t.presume(ctx, id)
	}
	return t.propose(ctx, txn.Decide{ID: id, Decision: txn.Abort, Reason: why})
}

// Inquire answers with an outcome that will stand, or with Undecided. A transaction that
// the log does not know after a barrier is aborted first (rule R6).
func (c *Coordinator) Inquire(ctx context.Context, id txn.TxID) (Result, error) {
	t := c.current()
	if t == nil {
		return Result{}, ErrNotLeader
	}
	if err := c.log.Barrier(ctx); err != nil {
		return Result{}, err
	}
	d, finished, err := t.findFor(ctx, id)
	switch {
	case finished != nil:
		return ResultOf(finished), nil
	case err == nil:
		if _, err := d.awaitStaged(ctx); err != nil {
			return Result{}, err
		}
		t.mu.Lock()
		defer t.mu.Unlock()
		return d.result(), nil
	case !errors.Is(err, txn.ErrUnknown):
		return Result{}, err
	}
	tx, err := t.presume(ctx, id)
	if err != nil {
		return Result{}, err
	}
	return ResultOf(tx), nil
}

// presume aborts a transaction that the log does not know. If the log knows it by then,
// nothing changes, and the caller is told its state, if the transaction is there for it.
func (t *term) presume(ctx context.Context, id txn.TxID) (*txn.Transaction, error) {
	tx, err := t.propose(ctx, txn.Presume{ID: id})
	if err == nil && !CallerOf(ctx).Sees(tx) {
		return nil, ErrNotTheirs
	}
	return tx, err
}

// abortedFor is ErrAborted with the transaction's reason.
func abortedFor(tx *txn.Transaction) error {
	why := tx.Reason.Code.String()
	if n := tx.Reason.Branch; n >= 1 && n <= len(tx.Branches) {
		why += fmt.Sprintf(" by %q", tx.Branches[n-1].Participant)
	}
	if tx.Reason.Detail != "" {
		why += ": " + tx.Reason.Detail
	}
	return fmt.Errorf("%w: %s", ErrAborted, why)
}

// awaitStaged waits until a drive's staging is applied, and returns the state by then.
func (d *drive) awaitStaged(ctx context.Context) (*txn.Transaction, error) {
	staged := d.waitStaged(ctx)
	d.t.mu.Lock()
	defer d.t.mu.Unlock()
	if !staged {
		return nil, d.whyUndecided(ctx)
	}
	return d.Transaction(), nil
}
