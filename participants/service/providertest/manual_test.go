package providertest

import (
	"cmp"
	"reflect"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

var apis = map[string]func() api{
	"stripe": stripe, browser: stripe, "paypal": paypal, "adyen": adyen, "square": square, "webhook": webhook,
	"by-key": byKey, "graphql": graphQL, "processing": processing, "credit": credit,
}

// outcome is how an order ends: in decree, and in the provider's ledger.
type outcome struct {
	decision txn.Decision
	status   string // clean, damaged or unfinished
	ledger   state  // of the only payment; empty if there is none
}

var (
	paid      = outcome{txn.Commit, "clean", captured}
	voided    = outcome{txn.Abort, "clean", released}
	untouched = outcome{txn.Abort, "clean", ""}
	flagged   = outcome{txn.Abort, "damaged", held}
)

type scenario struct {
	name     string
	card     string // goodCard by default
	stock    stockAnswer
	notLast  bool                  // prepare_last is removed, so that an abort can meet a prepare in flight
	before   func(*payment)        // changes the payment that the browser has confirmed
	faults   map[operation][]fault // for the first requests of each operation
	down     bool                  // the provider refuses connections until the decision
	outage   bool                  // after the decision, decree is down until the keys have expired
	requests map[operation]int     // exact counts, where they matter
	values   map[string]string     // by provider; the values of the rejection
	want     outcome
	except   map[string]outcome
}

var (
	soldOutLater     = stockAnswer{soldOut, time.Second}
	soldOutMidway    = stockAnswer{soldOut, 10 * time.Millisecond}
	paymentScenarios = []scenario{
		{name: "commit", want: paid, requests: map[operation]int{prepare: 1, commit: 1, abort: 0}},
		{name: "sold out", stock: soldOutLater, want: untouched, requests: map[operation]int{prepare: 0, abort: 0}},
		{name: "lock conflicts", stock: stockAnswer{locked, time.Second}, want: untouched, requests: map[operation]int{prepare: 0, abort: 0}},
		{name: "wrong amount", card: shortCard, want: voided, requests: map[operation]int{prepare: 1, commit: 0, abort: 1}},
		{name: "wrong currency", card: foreignCard, want: voided, requests: map[operation]int{prepare: 1, commit: 0, abort: 1}},
		{name: "abort", notLast: true, stock: soldOutLater, want: voided, requests: map[operation]int{prepare: 1, commit: 0, abort: 1}},
		{name: "abort while the authorization is in flight", notLast: true, stock: soldOutMidway, want: voided, requests: map[operation]int{prepare: 1}},
		{
			name: "declined card", card: declinedCard, want: untouched, requests: map[operation]int{prepare: 1, abort: 0},
			values: map[string]string{
				"stripe": `{"error": {"code": "card_declined", "message": "Stripe explains card_declined", "payment_intent": {"id": "declined"}}}`,
				"paypal": `{"code": "INSTRUMENT_DECLINED", "message": "PayPal explains INSTRUMENT_DECLINED"}`,
				"adyen":  `{"resultCode": "Refused", "refusalReason": "Not enough balance"}`,
				"square": `{"code": "GENERIC_DECLINE", "message": "Square explains GENERIC_DECLINE"}`,
			},
		},
		{name: "declined card and lost answer", card: declinedCard, faults: map[operation][]fault{prepare: {lostAnswer}}, want: untouched},
		{name: "connection refused", down: true, want: untouched, requests: map[operation]int{prepare: 0, abort: 0}},
		{name: "lost answers", faults: map[operation][]fault{prepare: {lostAnswer}, commit: {lostAnswer}}, want: paid},
		{name: "throttling", faults: map[operation][]fault{prepare: {throttled}, commit: {throttled, throttled}}, want: paid},
		{
			name: "lost answers and throttling during an abort", notLast: true, stock: soldOutMidway, want: voided,
			faults: map[operation][]fault{prepare: {lostAnswer, throttled, throttled}, abort: {throttled, lostAnswer}},
		},
		{name: "authorization slower than the transaction", faults: map[operation][]fault{prepare: {slow}}, want: voided},
		{name: "capture in progress", faults: map[operation][]fault{commit: {slow}}, want: paid},
		{
			name: "500 after the authorization", notLast: true, stock: soldOutMidway, faults: map[operation][]fault{prepare: {errorAfter}},
			want: flagged, except: map[string]outcome{"square": voided},
		},
		{
			name: "expired keys", notLast: true, stock: soldOutMidway, faults: map[operation][]fault{prepare: {keyExpires}}, outage: true,
			want: flagged, except: map[string]outcome{"square": {txn.Abort, "damaged", released}}, // The mock still knows the key.
		},
		{
			name: "expired authorization", faults: map[operation][]fault{commit: {holdExpires}},
			want:   outcome{txn.Commit, "damaged", released},
			except: map[string]outcome{"adyen": {txn.Commit, "clean", released}}, // The manual warns that decree cannot see this.
		},
	}
)

func TestPaymentRegistrations(t *testing.T) {
	tier.From(t, tier.CI)
	for _, name := range []string{"stripe", "paypal", "adyen", "square"} {
		for _, s := range paymentScenarios {
			t.Run(name+"/"+s.name, func(t *testing.T) { s.run(t, name) })
		}
	}
}

func TestPaymentConfirmedInBrowser(t *testing.T) {
	tier.From(t, tier.CI)
	leftAlone, noUndo := outcome{txn.Abort, "clean", held}, map[operation]int{commit: 0, abort: 0}
	for _, s := range []scenario{
		{name: "commit", want: paid, requests: map[operation]int{prepare: 1, commit: 1, abort: 0}},
		{name: "lost answers", faults: map[operation][]fault{prepare: {lostAnswer, errorBefore}, commit: {lostAnswer}}, want: paid},
		{name: "wrong amount", card: shortCard, want: voided},
		{name: "wrong currency", card: foreignCard, want: voided},
		{name: "3-D Secure not finished", card: declinedCard, want: voided, values: map[string]string{browser: `{"status": "requires_action"}`}},
		{name: "another order's payment", card: strangersCard, want: leftAlone, requests: noUndo},
		{name: "another order's payment and sold out", card: strangersCard, stock: stockAnswer{soldOut, 0}, want: leftAlone, requests: noUndo},
		{name: "sold out", stock: soldOutLater, want: voided},
		{name: "sold out before the check", stock: stockAnswer{soldOut, 0}, faults: map[operation][]fault{prepare: {lostRequest}}, want: voided},
		{name: "lock conflicts", stock: stockAnswer{locked, time.Second}, want: leftAlone, requests: noUndo},
		{name: "connection refused", down: true, want: leftAlone, requests: noUndo},
		{name: "already captured", before: (*payment).capture, want: outcome{txn.Abort, "clean", captured}, requests: noUndo},
		{name: "already canceled", before: func(pay *payment) { pay.state = released }, want: voided, requests: noUndo},
		{name: "expired before the capture", faults: map[operation][]fault{commit: {holdExpires}}, want: outcome{txn.Commit, "damaged", released}},
	} {
		t.Run(s.name, func(t *testing.T) { s.run(t, browser) })
	}
}

func TestWebhookRegistration(t *testing.T) {
	for _, s := range []scenario{
		{name: "commit", want: paid, requests: map[operation]int{commit: 1}},
		{name: "abort", stock: soldOutLater, want: untouched, requests: map[operation]int{commit: 0}},
		{name: "failures", faults: map[operation][]fault{commit: {errorBefore, throttled, lostRequest, lostAnswer}}, want: paid},
		{name: "slow receiver", faults: map[operation][]fault{commit: {slow}}, want: paid},
	} {
		t.Run(s.name, func(t *testing.T) { s.run(t, "webhook") })
	}
}

func (s scenario) run(t *testing.T, name string) {
	e := readExample(t, name, urlOf(name))
	if s.notLast {
		e.config = merge(e.config, parse(t, notLast))
	}
	card := cmp.Or(s.card, goodCard)
	synctest.Test(t, func(t *testing.T) {
		p := newProvider(apis[name]())
		timeout, err := time.ParseDuration(e.config["timeout"].(string))
		if err != nil {
			t.Fatal(err)
		}
		p.slowBy = timeout + 15*time.Second
		p.draw = func(op operation) fault {
			if n := p.requests[op]; n <= len(s.faults[op]) {
				return s.faults[op][n-1]
			}
			return noFault
		}
		w := newWorld(t, 1, 1, map[string]*provider{name: p})
		w.register(name, "service", e.config)
		if s.down {
			p.goDown(time.Minute)
		}
		if name == browser {
			if pay := p.confirmInBrowser("order-1", card); s.before != nil {
				s.before(pay)
			}
		}
		r, err := w.submit("order-1", name, e.payloadFor("order-1", card), s.stock, coordinator.WaitDecision)
		if err != nil {
			t.Fatal(err)
		}
		if s.outage {
			time.Sleep(time.Second)
			w.crash(w.members[0])
			time.Sleep(2 * p.keepsKeys)
			w.start(w.members[0])
		}
		w.settle(30 * time.Minute)
		time.Sleep(p.slowBy) // A request that is still in progress takes effect.

		_, n := w.leader()
		tx, _ := n.Machine.Transaction(r.Transaction.ID)
		ledger := append(p.ledger(tx.ID.String()), p.ledger("order-1")...)
		got := outcome{tx.Decision(), statusOf(tx), cmp.Or(ledger...)}
		if want := cmp.Or(s.except[name], s.want); got != want || len(ledger) > 1 {
			t.Errorf("got %v with the payments %v, want %v; the reason is %+v", got, ledger, want, tx.Reason)
		}
		if card != goodCard && tx.Reason.MayRetry() {
			t.Errorf("the response advises a retry with the same card: %+v", tx.Reason)
		}
		if want, ok := s.values[name]; ok && !reflect.DeepEqual(parse(t, cmp.Or(tx.Reason.Values, "{}")), parse(t, want)) {
			t.Errorf("the rejection has the values %s, want %s", tx.Reason.Values, want)
		}
		for op, want := range s.requests {
			if got := p.count(op); got != want {
				t.Errorf("the provider received %d %s requests, want %d", got, op, want)
			}
		}
		p.reportMisuse(t)
	})
}

func statusOf(tx *txn.Transaction) string {
	switch {
	case tx.Troubled():
		return "damaged"
	case !tx.State.Finished():
		return "unfinished"
	default:
		return "clean"
	}
}

func (p *provider) reportMisuse(t *testing.T) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.misuse) > 0 {
		t.Errorf("%d requests were not identical to the first with their key: %s", len(p.misuse), slices.Min(p.misuse))
	}
}
