package coordinator

import (
	"slices"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

// This file writes the participants' receipts to the log. The receipts of a transaction form one command,
// and the commands of many transactions share an entry. No client waits for them: if a receipt is lost
// with its leader, the next leader delivers the decision again. All functions require term.mu.

// partialAfter is how long a transaction's receipts wait for those of its other branches before they are
// logged anyway. Otherwise one stuck branch would make every new leader repeat the other deliveries.
const partialAfter = time.Second

// acknowledged handles a branch's receipt.
func (d *txDrive) acknowledged(number int, r txn.Receipt) {
	if !d.OnReceipt(number, r) {
		return
	}
	if r == txn.Unconfirmed {
		r = txn.Done // A timeline has the receipt as the branch stores it.
	}
	d.recording.Branch(number).Acknowledged(r, d.t.clock.Now())
	d.t.receipts.add(d)
	d.updateDeferred()
	d.notifyDelivered()
	d.t.prepares.Ended(&d.scheduled, number, time.Now())
	if d.HasAllReceipts() {
		d.endBatch()
	}
	failpoint("between-deliveries")
}

// receiptBatcher decides when receipts are logged. All fields are guarded by term.mu.
type receiptBatcher struct {
	t        *term
	since    map[*txDrive]time.Time // for each drive with unlogged receipts, when the oldest arrived
	complete []*txDrive             // those among them that have all their receipts
	timer    *time.Timer            // calls flush; nil if no flush is scheduled
}

// add records that a drive has a new receipt.
func (b *receiptBatcher) add(d *txDrive) {
	if _, waits := b.since[d]; !waits {
		b.since[d] = time.Now()
	}
	if d.HasAllReceipts() {
		b.complete = append(b.complete, d)
	}
	b.scheduleFlush()
}

// remove forgets a drive that must not propose anything more.
func (b *receiptBatcher) remove(d *txDrive) { delete(b.since, d) }

func (b *receiptBatcher) scheduleFlush() {
	if b.timer != nil || b.t.ended {
		return
	}
	b.timer = time.AfterFunc(b.t.cfg.ReceiptDelay, func() {
		b.t.mu.Lock()
		defer b.t.mu.Unlock()
		b.timer = nil
		b.flush()
	})
}

// flush logs the receipts of transactions that have all of them or have waited for partialAfter. While a block is
// open, ordinary receipts wait for its entry.
func (b *receiptBatcher) flush() {
	if b.t.ended {
		return
	}
	b.complete = nil
	now := time.Now()
	for d, since := range b.since {
		switch waited := now.Sub(since); {
		case len(b.t.stagings.blocks) > 0 && waited < blockStagingHold && d.hasOrdinaryReceipts():
			b.complete = append(b.complete, d)
		case d.HasAllReceipts() || waited >= partialAfter:
			b.write(d)
		}
	}
	if len(b.since) > 0 {
		b.scheduleFlush()
	}
}

// hasOrdinaryReceipts reports whether every branch has committed, and would only confirm that again to the next
// leader. A message might be sent twice instead, and an application waits until its XA acknowledgement is logged (R9).
func (d *txDrive) hasOrdinaryReceipts() bool {
	if !d.HasAllReceipts() || d.Transaction().Decision() != txn.Commit {
		return false
	}
	return !slices.ContainsFunc(d.Branches(), func(b txn.Branch) bool { return b.Mode != txn.Prepared || d.t.queue(b.Participant).xa })
}

// piggyback logs the receipts of fully delivered transactions right after a decision, so that they share
// its log entry.
func (b *receiptBatcher) piggyback() {
	complete := b.complete
	b.complete = nil
	for _, d := range complete {
		if _, waits := b.since[d]; waits {
			b.write(d)
		}
	}
	// The old timer would give the next receipts an entry of their own, before they have waited for a decision.
	if len(b.since) == 0 && b.timer != nil && b.timer.Stop() {
		b.timer = nil
	}
}

func (b *receiptBatcher) write(d *txDrive) {
	delete(b.since, d)
	d.write(d.Receipts())
}
