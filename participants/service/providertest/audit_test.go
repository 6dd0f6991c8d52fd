package providertest

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
)

// ledgerName returns the name under which the provider's ledger has a transaction's payments.
func (o order) ledgerName(tx *txn.Transaction) string {
	if o.inBrowser {
		return o.key
	}
	return tx.ID.String()
}

// checkClean compares an outcome without damage with the provider's ledger.
func (s *shop) checkClean(how string, o order, tx *txn.Transaction) {
	ledger := s.providers[o.participant].ledger(o.ledgerName(tx))
	var ok bool
	switch {
	case tx.Decision() == txn.Commit:
		ok = slices.Equal(ledger, []state{captured}) && o.card == goodCard
	case o.card == strangersCard:
		ok = slices.Equal(ledger, []state{held})
	case o.inBrowser && tx.Reason.MayRetry():
		ok = true // The payment is kept for the next run, which the audit of the order checks.
	default:
		ok = !slices.ContainsFunc(ledger, func(s state) bool { return s != released })
	}
	if !ok {
		s.t.Errorf("%s (%s, %s card) %s a clean %s, but %s has the payments %v; the reason is %+v",
			o.key, tx.ID, o.card, how, tx.Decision(), o.participant, ledger, tx.Reason)
	}
}

func (s *shop) audit() {
	_, n := s.leader()
	audited := map[string]bool{}
	for _, o := range s.orders {
		runs, _, _ := n.Machine.List(fsm.Query{Key: o.key})
		audited[o.key] = true
		for _, tx := range runs {
			audited[tx.ID.String()] = true
		}
		s.auditOrder(o, runs)
		for _, r := range s.answers[o.key] {
			tx, ok := n.Machine.Transaction(r.Transaction.ID)
			if !ok || tx.Decision() != r.Transaction.Decision() {
				s.t.Errorf("%s was reported as %s, but the log has %+v", o.key, r.Transaction.Decision(), tx)
			} else if r.Delivered && r.Transaction.Damage() == txn.ReceiptNone {
				s.checkClean("was earlier reported as", o, tx) // A request may have taken effect since.
			}
		}
	}
	for name, p := range s.providers {
		p.reportMisuse(s.t)
		s.tally["lookups"] += p.count(lookup)
		p.mu.Lock()
		for _, pay := range p.payments {
			if !audited[pay.txid] {
				s.t.Errorf("%s has the payment %+v, which belongs to no order", name, pay)
			}
		}
		for f, n := range p.faults {
			s.tally[string(f)] += n
		}
		for name, n := range p.chaos.tally {
			s.tally[name] += n
		}
		p.mu.Unlock()
	}
	s.tally["changed registrations"] = int(s.revisions.Load())
	delete(s.tally, string(noFault))
}

func (s *shop) auditOrder(o order, runs []*txn.Transaction) {
	p := s.providers[o.participant]
	commits, payments, damaged, final := 0, 0, false, false
	for _, tx := range runs {
		ledger := p.ledger(o.ledgerName(tx))
		if payments += len(ledger); len(ledger) > 1 || slices.Contains(ledger, gifted) {
			s.t.Errorf("%s (%s) paid or refunded too often at %s: %v", o.key, tx.ID, o.participant, ledger)
		}
		if tx.Decision() == txn.Commit {
			commits++
		}
		final = final || tx.Decision() == txn.Commit || !tx.Reason.MayRetry()
		if tx.Troubled() {
			damaged = true
		} else {
			s.checkClean("ended as", o, tx)
		}
	}
	if s.preparesLast(o) && !o.inBrowser && (payments > 1 || payments > 0 && o.stock.vote == soldOut) {
		s.t.Errorf("%s (stock %+v) authorized the card %d times at %s, which is prepared last", o.key, o.stock, payments, o.participant)
	}
	kept := o.inBrowser && (!final || o.card == strangersCard)
	if ledger := p.ledger(o.key); kept && !slices.Equal(ledger, []state{held}) {
		s.t.Errorf("%s (%s card) had to leave its payment at %s alone, but it is %v", o.key, o.card, o.participant, ledger)
	}
	s.tally["orders"]++
	if len(runs) > 1 {
		s.tally["retried"]++
	}
	switch {
	case commits > 1:
		s.t.Errorf("%s was committed %d times", o.key, commits)
	case damaged:
		s.tally["orders flagged"]++
	case commits == 1:
		s.tally["orders captured"]++
		s.tally["captured at "+o.participant]++
	case kept && o.card != strangersCard:
		s.tally["orders that can still be retried with the browser's payment"]++
	default:
		s.tally["orders that left nothing"]++
	}
}

// checkCoverage fails a run that proves too little: one in which a fault never
// occurred, or in which decree avoided mistakes by flagging or aborting orders.
func checkCoverage(t *testing.T, tally map[string]int) {
	want := []string{"failovers", "changed registrations", "retried", "orders flagged", "orders that left nothing", "lookups", string(conflict), string(storedErr), string(refused)}
	for _, r := range faultRates {
		want = append(want, string(r.fault))
	}
	for _, shape := range shapes {
		want = append(want, "captured at "+shape.name)
	}
	for _, kind := range bodyKinds {
		want = append(want, "arbitrary body: "+kind)
	}
	for _, when := range []timing{never, atOnce, delayed} {
		for _, class := range []int{2, 3, 4, 5} {
			want = append(want, fmt.Sprintf("arbitrary %dxx, effect %s", class, when))
		}
	}
	for _, name := range slices.Sorted(maps.Keys(tally)) {
		t.Logf("%6d %s", tally[name], name)
	}
	for _, name := range want {
		if tally[name] == 0 {
			t.Errorf("the run had no case of %q", name)
		}
	}
	if n, flagged, captured := tally["orders"], tally["orders flagged"], tally["orders captured"]; flagged > n/6 || captured < n/3 {
		t.Errorf("of %d orders, %d were flagged and %d captured; want at most a sixth and at least a third", n, flagged, captured)
	}
}
