package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/coordinator/internal/readhold"
	"github.com/decree-tx/decree/fsm/txn"
)

// This file adds branches to an open interactive transaction.

// Enlist adds a branch to an Active transaction and returns once that is replicated. Transaction.Branch
// returns the branch's number. Enlisting the same content again changes nothing. If b is Appendable,
// other content for a broker is appended. b.Trace is the caller's span, if it has one. The error is ErrAborted if the
// transaction has aborted.
func (c *Coordinator) Enlist(ctx context.Context, id txn.TxID, b txn.Branch) (*txn.Transaction, error) {
	d, finished, err := c.findToEnlist(ctx, id, b)
	switch {
	case err != nil:
		return nil, err
	case finished != nil:
		return nil, sealedError(finished)
	}
	return d.enlist(ctx, b)
}

// EnlistPrepared is Enlist that also prepares the branch. It returns a state that has the branch's
// result, or ErrAborted if the branch voted no.
func (c *Coordinator) EnlistPrepared(ctx context.Context, id txn.TxID, b txn.Branch) (*txn.Transaction, error) {
	d, finished, err := c.findToEnlist(ctx, id, b)
	switch r, _ := c.view.Participant(b.Participant); {
	case err != nil:
		return nil, err
	case b.External || r.Mode == txn.Deferred:
		return nil, fmt.Errorf("%w: decree does not prepare this branch at %q, so it has no result before the commit; enlist it without prepare", ErrInvalid, b.Participant)
	case finished != nil:
		return nil, sealedError(finished)
	}
	tx, err := d.enlist(ctx, b)
	if err != nil {
		return nil, err
	}
	return d.prepareEarly(ctx, tx.Branch(b.Participant))
}

// findToEnlist returns the staged drive or the finished transaction that a new branch is for.
func (c *Coordinator) findToEnlist(ctx context.Context, id txn.TxID, b txn.Branch) (*txDrive, *txn.Transaction, error) {
	t := c.current()
	if t == nil {
		return nil, nil, ErrNotLeader
	}
	if err := c.settings.CheckBranch(b); err != nil {
		return nil, nil, err
	}
	if err := t.awaitJoinable(ctx, id); err != nil {
		return nil, nil, err
	}
	d, finished, err := t.findBegun(ctx, id)
	tx := finished
	if d != nil {
		tx, err = d.awaitStaged(ctx)
	}
	if err == nil && tx.Decision() == txn.Abort {
		err = abortedError(tx)
	}
	return d, finished, err
}

func sealedError(tx *txn.Transaction) error {
	return fmt.Errorf("%w: its state is %s", txn.ErrSealed, tx.State)
}

// prepareEarly prepares a branch, and waits until its vote or the decision is replicated.
func (d *txDrive) prepareEarly(ctx context.Context, branch int) (*txn.Transaction, error) {
	d.t.mu.Lock()
	defer d.t.mu.Unlock()
	if d.t.ended || d.Stopped() { // a stopped drive may not know the branch
		return nil, ErrOutcomeUnknown
	}
	if d.t.reconcile.KeyUnproven(d.Transaction(), nil) {
		d.abort(txn.KeyUnproven)
	} else {
		d.carryOut(d.PrepareEarly(branch), nil)
	}
	answered := func() bool { return d.Decided() || d.Branches()[branch-1].Vote != txn.VoteNone }
	switch {
	case !d.waitUntil(ctx, answered):
		return nil, d.undecidedError(ctx)
	case d.Transaction().Decision() == txn.Abort:
		return nil, abortedError(d.Transaction())
	}
	return d.Transaction(), nil
}

func (d *txDrive) enlist(ctx context.Context, b txn.Branch) (*txn.Transaction, error) {
	if b.External {
		if err := d.t.awaitPause(ctx, func(p *readhold.Pause) bool { return p.Delays(d.scheduled.ForPause(), b.Participant) }); err != nil {
			return nil, err
		}
	}
	if err := d.awaitUsable(ctx, b); err != nil {
		return nil, err
	}
	added := []txn.Branch{b}
	done, err := d.takeTurnToAppend(ctx, added)
	if err != nil {
		return nil, err
	}
	defer done()
	b = added[0]
	payloadErr := d.checkAdded(added)
	if b.Joined = b.External && CallerOf(ctx).Secret != ""; b.Joined {
		payloadErr = cmp.Or(payloadErr, d.t.checkJoinable(b.Participant))
	}
	d.t.mu.Lock()
	err = d.checkEnlist(&b, payloadErr)
	if err == nil {
		d.traceEnlisted(&b)
	}
	d.t.mu.Unlock()
	if err != nil {
		return nil, err
	}
	tx, err := d.t.propose(ctx, txn.Enlist{ID: d.id, Branch: b})
	if errors.Is(err, txn.ErrSealed) && tx.Decision() == txn.Abort { // The abort was being replicated.
		return nil, abortedError(tx)
	}
	return tx, err
}

// awaitUsable waits briefly until a block may add some branches. It takes mu.
func (d *txDrive) awaitUsable(ctx context.Context, added ...txn.Branch) error {
	for began := time.Now(); len(added) > 0; {
		d.t.mu.Lock()
		isNew := func(b txn.Branch) bool {
			return !slices.ContainsFunc(d.Branches(), func(own txn.Branch) bool { return own.Participant == b.Participant })
		}
		var err error
		if slices.ContainsFunc(added, isNew) && !d.t.ended {
			if err = d.t.CheckPaused(added...); err == nil {
				err = d.t.reconcile.CheckKeyAt(d.Transaction(), added)
			}
		}
		left := d.scheduled.Deadline.Sub(began)
		d.t.mu.Unlock()
		if !leader.AwaitChange(ctx, err, began, left) {
			return err
		}
	}
	return nil
}

// takeTurnToAppend keeps Appendable only on the branches whose drivers allow it. If any is left, it waits until no other
// call is appending, so that the driver validates the whole branch that will result. The caller calls done once its
// command has been applied. Both take mu.
func (d *txDrive) takeTurnToAppend(ctx context.Context, added []txn.Branch) (done func(), err error) {
	appends := false
	for i := range added {
		b := &added[i]
		r, _ := d.t.View.Participant(b.Participant)
		b.Appendable = b.Appendable && !b.External && d.t.Drivers.Traits(r.Driver).Appends
		if b.Appendable {
			b.Mode, appends = r.Mode, true
		}
	}
	if !appends {
		return func() {}, nil
	}
	d.t.mu.Lock()
	defer d.t.mu.Unlock()
	if !d.waitUntil(ctx, func() bool { return !d.appending }) {
		return nil, d.undecidedError(ctx)
	}
	d.appending = true
	return func() {
		d.t.mu.Lock()
		defer d.t.mu.Unlock()
		d.appending = false
		d.signalChange()
	}, nil
}

// checkAdded asks the drivers to validate the payloads that a caller wants to add, both alone and appended to the earlier
// ones of their participants. It takes mu.
func (d *txDrive) checkAdded(added []txn.Branch) error {
	if err := d.t.checkPayloads(added); err != nil || len(added) == 0 {
		return err
	}
	d.t.mu.Lock()
	all := slices.Clone(d.Branches())
	d.t.mu.Unlock()
	for _, b := range added {
		if more, err := txn.AddBranch(all, b); err == nil { // The state machine reports an error.
			all = more
		}
	}
	return d.t.checkPayloads(slices.DeleteFunc(all, func(b txn.Branch) bool { return b.Appended == "" }))
}

// checkEnlist applies the limits of a one-shot transaction's admission to a new branch, and sets the branch's
// mode. It returns payloadErr if nothing else is wrong with a new branch. mu is held.
func (d *txDrive) checkEnlist(b *txn.Branch, payloadErr error) error {
	if d.t.ended {
		return ErrNotLeader
	}
	if n := d.Transaction().Branch(b.Participant); n != 0 && (!b.Appendable || d.Branches()[n-1].Contains(b.Digest)) {
		b.Mode = d.Transaction().Branches[n-1].Mode
		return nil // a retry, or a duplicate that the state machine rejects
	}
	if err := cmp.Or(d.t.checkNewBranch(d.Branches(), b), payloadErr); err != nil {
		return err
	}
	return d.t.prepares.checkRoom(d, b)
}

// checkNewBranch checks a branch that is to follow others in a transaction, and sets its mode. mu is held.
func (t *term) checkNewBranch(others []txn.Branch, b *txn.Branch) error {
	if err := t.checkAdmission(); err != nil {
		return err
	}
	if n := leader.PayloadBytes(others) + len(b.Payload); n > t.cfg.MaxTransactionBytes {
		return fmt.Errorf("%w: the payloads total %d bytes; the limit is %d", ErrTooLarge, n, t.cfg.MaxTransactionBytes)
	}
	return t.checkParticipant(b)
}
