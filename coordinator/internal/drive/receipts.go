package drive

import "github.com/decree-tx/decree/fsm/txn"

// OnReceipt records a branch's response in phase two, and reports whether it was the first. The caller chooses
// when to propose [Drive.Receipts].
func (d *Drive) OnReceipt(branch int, r txn.Receipt) bool {
	if d.stopped || d.receipts[branch-1] != txn.ReceiptNone {
		return false
	}
	d.receipts[branch-1] = r
	return true
}

// Receipts returns the command that logs the receipts not yet replicated. The transaction must be decided.
func (d *Drive) Receipts() txn.Acknowledge {
	c := txn.Acknowledge{ID: d.id}
	for i, b := range d.tx.Branches {
		if b.Owed() && d.receipts[i] != txn.ReceiptNone {
			c.Receipts = append(c.Receipts, txn.BranchReceipt{Branch: i + 1, Receipt: d.receipts[i]})
		}
	}
	return c
}

// HasAllReceipts reports whether every branch has responded in phase two.
func (d *Drive) HasAllReceipts() bool {
	for _, r := range d.receipts {
		if r == txn.ReceiptNone {
			return false
		}
	}
	return true
}

// Delivered reports whether the transaction is decided and no branch owes a receipt (see [Drive.Owes]).
func (d *Drive) Delivered() bool {
	if !d.Decided() || !d.HasAllReceipts() {
		return false
	}
	for i := range d.receipts {
		if d.Owes(i + 1) {
			return false
		}
	}
	return true
}

// Owes reports whether a branch of a decided transaction must still be reported to clients as pending. A
// receipt that reports damage counts only once it is replicated. Clients read damage from the applied state, so
// they would otherwise see the delivery as complete and undamaged.
func (d *Drive) Owes(branch int) bool {
	r := d.receipts[branch-1]
	return r == txn.ReceiptNone || r.Heuristic() && d.tx.Branches[branch-1].Owed()
}

// forgetReopenedReceipts lets the drive deliver to the branches that are owed again in next: damaged ones after a Resend,
// and missing ones that have been found.
func (d *Drive) forgetReopenedReceipts(next *txn.Transaction) {
	if d.tx == nil || d.tx.Resends() == next.Resends() && !next.Recovered {
		return
	}
	for i, b := range d.tx.Branches {
		if !b.Owed() && next.Branches[i].Owed() {
			d.receipts[i], d.requested[i] = txn.ReceiptNone, 0
		}
	}
}

// AwaitedBy returns the branches that the commit of a deferred branch must wait for: those of mode Prepared that
// are not known to have committed. A message could otherwise arrive before its row can be read. A branch
// that has lost its commit is awaited until an operator resolves it as committed, or resends the deferred branch.
func (d *Drive) AwaitedBy(branch int) []int {
	if b := &d.branches[branch-1]; b.Mode != txn.Deferred || b.Resends > 0 || !d.Decided() || !b.Owed() {
		return nil
	}
	return d.Uncommitted()
}

// Uncommitted returns the branches of mode Prepared that are not known to have committed. The decision must be commit.
func (d *Drive) Uncommitted() (awaited []int) {
	for i := range d.branches {
		b := &d.branches[i]
		committed := b.HasCommitted(d.receipts[i])
		if b.Mode == txn.Prepared && !committed {
			awaited = append(awaited, i+1)
		}
	}
	return awaited
}
