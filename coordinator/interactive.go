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
	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/txn"
)

// Begin is Open for a transaction without a key, a secret or branches.
func (c *Coordinator) Begin(ctx context.Context, id txn.TxID, timeout time.Duration) (*txn.Transaction, error) {
	r, err := c.Open(ctx, Opening{ID: id, Timeout: timeout})
	return r.Transaction, err
}

// Open opens an interactive transaction and returns once it is replicated. A repeated call
// returns the transaction that it opened, or ErrAborted or ErrCommitted if that is decided.
//
// With a key, it instead returns the outcome of an earlier attempt that committed or has damage,
// and ErrKeyInProgress while an attempt with another secret has not ended. It returns ErrAborted
// if the key was aborted.
//
// With StartedFrom, the opening may be logged together with the decision, so a decision is not an error.
func (c *Coordinator) Open(ctx context.Context, o Opening) (Result, error) {
	t := c.current()
	if t == nil {
		return Result{}, ErrNotLeader
	}
	if o.StartedFrom == "" {
		if err := t.awaitPause(ctx, func(p *readhold.Pause) bool { return slices.ContainsFunc(o.External, p.Covers) }); err != nil {
			return Result{}, err
		}
	}
	a, err := t.awaitAdmission(ctx, o)
	if a.paused != nil {
		return Result{}, a.paused
	}
	tx := a.finished
	if a.drive != nil {
		if o.StartedFrom != "" {
			a.drive.waitStaged(ctx) // unlike awaitStaged, this leaves the staging held
		}
		tx, err = a.drive.awaitStaged(ctx)
	}
	repeatsKey := o.Key != "" && !a.started
	switch {
	case err != nil:
		return Result{}, err
	case repeatsKey && (tx.Decision() == txn.Commit || tx.Damage() != txn.ReceiptNone):
		if a.drive == nil {
			return a.replay(), nil
		}
		return a.drive.await(ctx, WaitDelivery, true)
	case tx.AbortsKey():
		return Result{}, fmt.Errorf("its key was aborted and cannot be used again: %w", abortedError(tx))
	case repeatsKey && (tx.State != txn.Active || !tx.HasSecret(o.Secret)):
		return Result{}, ErrKeyInProgress
	case o.StartedFrom != "" && !tx.Tombstone():
	case tx.Decision() == txn.Abort:
		return Result{}, abortedError(tx)
	case tx.Decision() == txn.Commit:
		return Result{}, ErrCommitted
	}
	if err := o.checkBranches(tx.Branches); err != nil {
		return Result{}, err
	}
	return Result{Transaction: tx}, nil
}

// Start is Open without the wait, for an opening with StartedFrom. If it returns nil, this leader knows the
// transaction, so Enlist, Seal or Abort can follow.
func (c *Coordinator) Start(ctx context.Context, o Opening) error {
	t := c.current()
	if t == nil {
		return ErrNotLeader
	}
	a, err := t.awaitAdmission(ctx, o)
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case a.drive != nil && !a.drive.Tombstone():
		return o.checkBranches(a.drive.Branches())
	case a.finished != nil && !a.finished.Tombstone():
		return o.checkBranches(a.finished.Branches)
	}
	return err
}

// checkBranches returns an error unless a transaction's first branches are those of the opening.
func (o Opening) checkBranches(branches []txn.Branch) error {
	for i, name := range o.External {
		if i >= len(branches) || branches[i].Participant != name || !branches[i].External {
			return txn.ErrContentMismatch
		}
	}
	return nil
}

// awaitOpening waits for up to leader.OpeningDelay until a txid is known, and returns its drive if it has one.
func (t *term) awaitOpening(ctx context.Context, id txn.TxID) *txDrive {
	ctx, cancel := context.WithTimeout(ctx, leader.OpeningDelay)
	defer cancel()
	for {
		t.mu.Lock()
		d, _, err := t.lookup(id)
		t.mu.Unlock()
		if !errors.Is(err, txn.ErrUnknown) || errors.Is(err, txn.ErrExpired) || !async.Sleep(ctx, leader.PollInterval) {
			return d
		}
	}
}

// awaitJoinable lets a service that joins wait until the transaction and its secret are in the log. A block
// can pass on its header before that.
func (t *term) awaitJoinable(ctx context.Context, id txn.TxID) (err error) {
	if CallerOf(ctx).Secret == "" {
		return nil
	}
	if d := t.awaitOpening(ctx, id); d != nil {
		_, err = d.awaitStaged(ctx)
	}
	return err
}

// awaitAdmission repeats admitOpening briefly while a participant is paused or unread.
func (t *term) awaitAdmission(ctx context.Context, o Opening) (accepted, error) {
	for began := time.Now(); ; {
		if a, err := t.admitOpening(o, CallerOf(ctx).Owner); !leader.AwaitChange(ctx, err, began, o.Timeout) {
			return a, err
		}
	}
}

func (t *term) admitOpening(o Opening, by txn.Owner) (accepted, error) {
	if err := t.CheckTimeout(&o.Timeout, t.cfg.MaxInteractiveTimeout); err != nil {
		return accepted{}, err
	}
	s := txn.Stage{ID: o.ID, Interactive: true, Timeout: o.Timeout, Owner: by, Key: o.Key, Secret: o.Secret, Labels: o.Labels}
	for _, name := range o.External {
		b := txn.NewBranch(name, nil)
		b.External = true
		s.Branches = append(s.Branches, b)
	}
	if o.Key == "" && o.StartedFrom != "" {
		return t.admit(s, o.Trace, &o, payloadCheck{})
	}
	return t.admit(s, o.Trace, nil, payloadCheck{})
}

// findBegun is findFor for a transaction that the caller has begun. It reports one as unknown only
// after a barrier: a deposed leader does not know what began, or even committed, at its successor.
func (t *term) findBegun(ctx context.Context, id txn.TxID) (*txDrive, *txn.Transaction, error) {
	d, finished, err := t.findFor(ctx, id)
	if !errors.Is(err, txn.ErrUnknown) {
		return d, finished, err
	}
	if err := cmp.Or(t.log.Barrier(ctx), t.reconcile.AwaitVerdict(ctx, id)); err != nil {
		return nil, nil, err
	}
	return t.findFor(ctx, id)
}

// Abort aborts a transaction, or returns ErrCommitted if it has committed. An unknown txid gets a tombstone,
// so that a late submission cannot commit (R6). A service that has joined the transaction can abort it only
// until it is sealed. Aborting a run of a keyed request also stops the reruns of that request.
func (c *Coordinator) Abort(ctx context.Context, id txn.TxID, reason string, until Wait) (r Result, err error) {
	t := c.current()
	if t == nil {
		return Result{}, ErrNotLeader
	}
	if err := t.awaitJoinable(ctx, id); err != nil {
		return Result{}, err
	}
	t.templates.Aborted()
	why := txn.Reason{Code: txn.ReasonClient, Detail: leader.TruncateDetail(reason)}
	t.mu.Lock()
	d, finished, err := t.lookupFor(CallerOf(ctx), id)
	if CallerOf(ctx).Secret != "" {
		if err := mayAbortJoined(d, finished, err); err != nil {
			t.mu.Unlock()
			return Result{}, err
		}
	}
	if d != nil {
		d.abort(why)
	}
	t.mu.Unlock()
	switch {
	case d != nil:
		r, err = d.await(ctx, WaitDecision, false)
	case errors.Is(err, txn.ErrUnknown):
		finished, err = t.tombstone(ctx, id, why)
	}
	if finished != nil && err == nil {
		r = ResultOf(finished)
	}
	switch r, err := hideUnproven(r, err); { // A library aborts after a rejected commit, and reports that outcome.
	case err != nil:
		return Result{}, err
	case r.Decision() == txn.Commit:
		return Result{}, ErrCommitted
	}
	if err := t.stopReruns(ctx, r.Transaction, reason); err != nil {
		return Result{}, err
	}
	if d != nil {
		return d.await(ctx, until, false)
	}
	return r, nil
}

// abort requests an abort, which can be proposed only after the staging is applied. mu is held.
func (d *txDrive) abort(why txn.Reason) {
	d.writeHeldStaging()
	d.carryOut(d.RequestAbort(why), nil)
}

// mayAbortJoined takes the result of a lookup, and returns an error if a service that has joined may not
// abort. Such a service never writes a tombstone, and does not learn of a commit. mu is held.
func mayAbortJoined(d *txDrive, tx *txn.Transaction, err error) error {
	if d != nil {
		tx = d.Transaction()
	}
	if err == nil && tx.State != txn.Active && tx.Decision() != txn.Abort {
		return txn.ErrSealed
	}
	return err
}

// tombstone aborts a txid that is not in the log. Another client may be staging it concurrently. A caller
// that sees only its own transactions therefore gets a presumed abort, which has no effect on a transaction
// that is staged first.
func (t *term) tombstone(ctx context.Context, id txn.TxID, why txn.Reason) (*txn.Transaction, error) {
	if c := CallerOf(ctx); c != (Caller{}) && !c.All {
		return t.presume(ctx, id)
	}
	if err := t.reconcile.AwaitVerdict(ctx, id); err != nil {
		return nil, err
	}
	return t.propose(ctx, txn.Decide{ID: id, Decision: txn.Abort, Reason: why})
}

// Inquire returns a transaction's final decision, or Undecided. If the txid is still unknown after a barrier,
// it logs an abort before it reports one (R6).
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

// presume logs a presumed abort for an unknown txid. If the transaction is staged first, nothing changes, and
// presume returns its state, provided that the caller may see it.
func (t *term) presume(ctx context.Context, id txn.TxID) (*txn.Transaction, error) {
	if err := t.reconcile.AwaitVerdict(ctx, id); err != nil {
		return nil, err
	}
	tx, err := t.propose(ctx, txn.Presume{ID: id})
	if err == nil && !CallerOf(ctx).Sees(tx) {
		return nil, ErrNotTheirs
	}
	return tx, err
}

// abortedError wraps ErrAborted with the transaction's reason.
func abortedError(tx *txn.Transaction) error {
	if tx.Reason == txn.KeyUnproven { // see hideUnproven
		return txn.ErrKeysLost
	}
	why := tx.Reason.Code.String()
	if n := tx.Reason.Branch; n >= 1 && n <= len(tx.Branches) {
		why += fmt.Sprintf(" by %q", tx.Branches[n-1].Participant)
	}
	if tx.Reason.Detail != "" {
		why += ": " + tx.Reason.Detail
	}
	err := fmt.Errorf("%w: %s", ErrAborted, why)
	if tx.Reason.MayRetry() {
		return TransientError{Err: err}
	}
	return err
}

// awaitStaged writes a held staging, waits until it is applied, and returns the transaction's current state.
func (d *txDrive) awaitStaged(ctx context.Context) (*txn.Transaction, error) {
	d.t.mu.Lock()
	defer d.t.mu.Unlock()
	if !d.t.ended {
		if d.t.stagings.heldLong(d) {
			d.t.stagings.shortenHolds()
		}
		d.writeHeldStaging()
	}
	if !d.waitUntil(ctx, func() bool { return d.staged }) {
		return nil, d.undecidedError(ctx)
	}
	return d.Transaction(), nil
}
