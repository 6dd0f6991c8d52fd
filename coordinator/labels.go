package coordinator

import (
	"context"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

// lateLabelWait is how long a call waits for labels that have no other command to share an entry with.
const lateLabelWait = time.Second

// Label adds labels to an interactive transaction of the caller. It must precede the call of Enlist, Seal or Abort that
// has brought them, because they are logged in the entry of the transaction's next command. If the transaction has
// already aborted, as after a timeout, they take an entry of their own.
//
// Labels never fail a transaction, so Label reports nothing. It does nothing for another owner's transaction.
func (c *Coordinator) Label(ctx context.Context, id txn.TxID, labels txn.Labels) {
	t := c.current()
	if t == nil || labels == "" {
		return
	}
	if !t.holdLabels(CallerOf(ctx).Owner, id, labels) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, lateLabelWait)
	defer cancel()
	_, _ = t.propose(ctx, txn.Label{ID: id, Labels: labels})
}

// holdLabels keeps labels for the transaction's next command. It returns true if there will be none, so that the caller
// has to propose them. It takes mu.
func (t *term) holdLabels(by txn.Owner, id txn.TxID, labels txn.Labels) (late bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	d, tx, err := t.lookup(id)
	if d != nil {
		tx = d.Run()
	}
	switch {
	case err != nil || tx.Owner.Foreign(by):
	case tx.State.Decided():
		return tx.Interactive && tx.Decision() == txn.Abort && tx.Labels().With(labels) != tx.Labels()
	case d.Unsealed() == nil:
	case d.heldStaging != nil:
		s := d.heldStaging.(txn.Stage)
		s.Labels = s.Labels.With(labels)
		d.heldStaging = s
	case d.heldLabels != "" || !tx.Labels().Has(labels):
		d.heldLabels = d.heldLabels.With(labels)
	}
	return false
}

// writeHeldLabels proposes the labels that Label has held. mu is held.
func (d *txDrive) writeHeldLabels() {
	if d.heldLabels != "" {
		d.t.proposeBesideDrive(txn.Label{ID: d.id, Labels: d.heldLabels}, func(*txn.Transaction, error) {})
		d.heldLabels = ""
	}
}
