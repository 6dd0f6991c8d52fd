package coordinator

import (
	"context"

	"github.com/decree-tx/decree/coordinator/internal/xarecovery"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// This file has the methods of port with which an application's calls replace the deliveries to an XA participant.

func (p port) Progress(participant string, id txn.TxID) (progress xarecovery.Progress, err error) {
	p.t.mu.Lock()
	defer p.t.mu.Unlock()
	d, tx, err := p.t.lookup(id)
	if d == nil || !d.Decided() {
		return xarecovery.Progress{Transaction: tx}, err
	}
	tx = d.Transaction()
	n := tx.Branch(participant)
	progress = xarecovery.Progress{Transaction: tx, Owed: n > 0 && d.Owes(n)}
	if tx.Decision() == txn.Commit {
		for _, n := range d.Uncommitted() {
			progress.Uncommitted = append(progress.Uncommitted, tx.Branches[n-1].Participant)
		}
	}
	return progress, nil
}

func (p port) AwaitDecision(ctx context.Context, id txn.TxID) (*txn.Transaction, error) {
	p.t.mu.Lock()
	defer p.t.mu.Unlock()
	_, tx, err := p.t.awaitDecided(ctx, id)
	return tx, err
}

// awaitDecided is lookup that waits for a drive's decision, and also returns the drive's state. mu is held.
func (t *term) awaitDecided(ctx context.Context, id txn.TxID) (*txDrive, *txn.Transaction, error) {
	d, tx, err := t.lookup(id)
	if d == nil {
		return nil, tx, err
	}
	if !d.waitUntil(ctx, d.Decided) {
		return nil, nil, d.undecidedError(ctx)
	}
	return d, d.Transaction(), nil
}

func (p port) Attempted(participant string, id txn.TxID) {
	p.t.mu.Lock()
	defer p.t.mu.Unlock()
	if d := p.t.decidedDrive(id); d != nil {
		d.recording.Branch(d.Transaction().Branch(participant)).DeliverySent(p.t.clock.Now())
	}
}

func (p port) Stall(participant string, id txn.TxID, why string, failed bool) {
	p.t.mu.Lock()
	defer p.t.mu.Unlock()
	if d := p.t.decidedDrive(id); d != nil && failed {
		d.recording.Branch(d.Transaction().Branch(participant)).DeliveryFailed(why, p.t.clock.Now())
	}
	q := p.t.queue(participant)
	q.deliveries.Stall(id, why)
	q.dispatchDeliveries()
}

func (p port) Acknowledge(ctx context.Context, participant string, id txn.TxID, receipt txn.Receipt, damage *participants.Heuristic) (_ *txn.Transaction, taken bool, _ error) {
	t := p.t
	t.mu.Lock()
	defer t.mu.Unlock()
	d, tx, err := t.awaitDecided(ctx, id)
	if d == nil {
		return tx, false, err
	}
	q, n := t.queue(participant), tx.Branch(participant)
	// Without a reason to wait, the delivery has an earlier receipt that is being logged.
	if taken = tx.Branches[n-1].Owed() && !d.Stopped() && q.deliveryStatus(id).Reason != ""; taken {
		if recording := d.recording.Branch(n); recording.Attempts() == 0 {
			recording.DeliverySent(t.clock.Now())
		}
		q.deliveries.Remove(id)
		q.deliveryAcknowledged(&call{d: d, work: deliveryOf(tx, n)}, receipt, damage, max(t.log.Now().Sub(tx.Decided.At), 0))
		if !d.HasAllReceipts() { // The caller must not wait for the other branches.
			t.receipts.write(d)
		}
	}
	if !d.waitUntil(ctx, func() bool { return !d.Branches()[n-1].Owed() }) {
		return nil, taken, d.undecidedError(ctx)
	}
	return d.Transaction(), taken, nil
}
