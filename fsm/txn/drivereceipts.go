package txn

// OnReceipt records a branch's response in phase two, and reports whether it was the first. The caller chooses
// when to propose [Drive.Receipts].
func (d *Drive) OnReceipt(branch int, r Receipt) bool {
	if d.stopped || d.receipts[branch-1] != ReceiptNone {
		return false
	}
	d.receipts[branch-1] = r
	return true
}

// Receipts returns the command that logs the receipts not yet replicated. The transaction must be decided.
func (d *Drive) Receipts() Acknowledge {
	c := Acknowledge{ID: d.id}
	for i, b := range d.tx.Branches {
		if b.Owed() && d.receipts[i] != ReceiptNone {
			c.Receipts = append(c.Receipts, BranchReceipt{Branch: i + 1, Receipt: d.receipts[i]})
		}
	}
	return c
}

// HasAllReceipts reports whether every branch has responded in phase two.
func (d *Drive) HasAllReceipts() bool {
	for _, r := range d.receipts {
		if r == ReceiptNone {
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
	return r == ReceiptNone || r.Heuristic() && d.tx.Branches[branch-1].Owed()
}

// forgetReopenedReceipts lets the drive deliver to the branches that are owed again in next: damaged ones after a Resend,
// and missing ones that have been found.
func (d *Drive) forgetReopenedReceipts(next *Transaction) {
	if d.tx == nil || d.tx.Resends() == next.Resends() && !next.Recovered {
		return
	}
	for i, b := range d.tx.Branches {
		if !b.Owed() && next.Branches[i].Owed() {
			d.receipts[i], d.requested[i] = ReceiptNone, 0
		}
	}
}

// AwaitedBy returns the branches that the commit of a deferred branch must wait for: those of mode Prepared that
// are not known to have committed. A message could otherwise arrive before its row can be read. A branch
// that has lost its commit is awaited until an operator resolves it as committed, or resends the deferred branch.
func (d *Drive) AwaitedBy(branch int) []int {
	if b := &d.branches[branch-1]; b.Mode != Deferred || b.Resends > 0 || !d.Decided() || !b.Owed() {
		return nil
	}
	return d.Uncommitted()
}

// Uncommitted returns the branches of mode Prepared that are not known to have committed. The decision must be commit.
func (d *Drive) Uncommitted() (awaited []int) {
	for i := range d.branches {
		b := &d.branches[i]
		committed := b.damage(Commit) == ReceiptNone && (!b.Owed() || normalizeReceipt(Commit, d.receipts[i]) == Done)
		if b.Mode == Prepared && !committed {
			awaited = append(awaited, i+1)
		}
	}
	return awaited
}

func countResolved(t *Transaction) int {
	n := 0
	for i := range t.Branches {
		if t.Branches[i].Resolved != Undecided {
			n++
		}
	}
	return n
}

func countOwed(t *Transaction) int {
	n := 0
	for _, b := range t.Branches {
		if b.Owed() {
			n++
		}
	}
	return n
}

// precedes reports whether a is an earlier state of the same transaction than b. Branches, votes and receipts
// only accumulate, and State only moves forward. The exception is a tombstone that gets more branches and is
// unfinished again, which is why the number of branches is compared first. A Resend also goes back.
func precedes(a, b *Transaction) bool {
	switch {
	case countPresent(a) != countPresent(b):
		return countPresent(a) < countPresent(b)
	case a.Resends() != b.Resends():
		return a.Resends() < b.Resends()
	case a.State != b.State:
		return a.State < b.State
	case a.State == Active:
		return countVotes(a) < countVotes(b)
	case countHeuristic(a) != countHeuristic(b):
		return countHeuristic(a) < countHeuristic(b)
	default:
		return countOwed(a) > countOwed(b) || countResolved(a) < countResolved(b)
	}
}
