package coordinator

import (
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
func (d *drive) acknowledged(number int, r txn.Receipt) {
	if !d.OnReceipt(number, r) {
		return
	}
	d.recording.Branch(number).Acknowledged(r, d.t.clock.Now())
	if d.receiptsSince.IsZero() {
		d.receiptsSince = time.Now()
	}
	d.t.receipts[d] = struct{}{}
	if d.HasAllReceipts() {
		d.t.delivered = append(d.t.delivered, d)
	}
	d.updateDeferred()
	d.notifyDelivered()
	d.t.scheduleFlush()
	failpoint("between-deliveries")
}

func (t *term) scheduleFlush() {
	if t.flushTimer != nil || t.ended {
		return
	}
	t.flushTimer = time.AfterFunc(t.cfg.ReceiptDelay, func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.flushTimer = nil
		t.flushReceipts()
	})
}

// flushReceipts logs the receipts of transactions that have all of them or have waited for partialAfter.
func (t *term) flushReceipts() {
	if t.ended {
		return
	}
	t.delivered = nil
	now := time.Now()
	for d := range t.receipts {
		if d.HasAllReceipts() || now.Sub(d.receiptsSince) >= partialAfter {
			d.writeReceipts()
		}
	}
	if len(t.receipts) > 0 {
		t.scheduleFlush()
	}
}

// piggybackReceipts logs the receipts of fully delivered transactions right after a decision, so that they
// share its log entry.
func (t *term) piggybackReceipts() {
	delivered := t.delivered
	t.delivered = nil
	for _, d := range delivered {
		if _, waits := t.receipts[d]; waits {
			d.writeReceipts()
		}
	}
	// The old timer would give the next receipts an entry of their own, before they have waited for a decision.
	if len(t.receipts) == 0 && t.flushTimer != nil && t.flushTimer.Stop() {
		t.flushTimer = nil
	}
}

func (d *drive) writeReceipts() {
	delete(d.t.receipts, d)
	d.receiptsSince = time.Time{}
	d.write(d.Receipts())
}
