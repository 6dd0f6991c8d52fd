package providertest

import (
	"strconv"
	"strings"
	"time"
)

// searchLag is how long a new PaymentIntent is missing from search results.
const searchLag = time.Second

// stripe follows the PaymentIntents, Refunds and Search references and the guide
// to advanced error handling. Stripe stores every response under its key, a 500
// included.
func stripe() api {
	return api{
		keepsKeys: 24 * time.Hour, lag: searchLag, storesErrors: true, replayHeader: "Idempotent-Replayed",
		key: keyInHeader("Idempotency-Key"), authorized: hasHeader("Authorization", "Bearer "+secret),
		unauthorized: stripeError(401, "invalid_request_error", "", nil),
		throttled:    stripeError(429, "invalid_request_error", "rate_limit", nil),
		inProgress:   stripeError(409, "invalid_request_error", "idempotency_key_in_use", nil),
		keyReused:    stripeError(400, "idempotency_error", "", nil),
		serverError:  stripeError(500, "api_error", "", nil),
		means:        stripeMeans,
		idAt:         map[operation][]any{prepare: {"id"}, lookup: {"data", 0, "id"}},
		routes: map[string]route{
			"POST /v1/payment_intents":              {prepare, stripeCreate},
			"POST /v1/payment_intents/{id}/capture": {commit, stripeFinish((*payment).capture)},
			"POST /v1/payment_intents/{id}/cancel":  {abort, stripeFinish(func(pay *payment) { pay.state = released })},
			"GET /v1/payment_intents/{id}":          {prepare, stripeRetrieve},
			"POST /v1/refunds":                      {abort, stripeRefund},
			"GET /v1/payment_intents/search":        {lookup, stripeSearch},
		},
	}
}

func stripeError(status int, kind, code string, intent object) response {
	e := object{"type": kind, "message": "Stripe explains " + code}
	if code != "" {
		e["code"] = code
	}
	if intent != nil {
		e["payment_intent"] = intent
	}
	return reply(status, object{"error": e})
}

func stripeIntent(pay *payment) object {
	status := map[state]string{held: "requires_capture", captured: "succeeded", released: "canceled"}[pay.state]
	if pay.captures > 0 {
		status = "succeeded" // A refund does not change the status.
	}
	capturable := 0
	if pay.state == held && pay.unconfirmed {
		status = "requires_action"
	} else if pay.state == held {
		capturable = pay.cents
	}
	return object{
		"id": pay.id, "object": "payment_intent", "status": status, "metadata": object{"order": pay.order},
		"amount": pay.cents, "amount_capturable": capturable, "currency": pay.currency,
	}
}

// confirmInBrowser makes the PaymentIntent that a buyer has confirmed before the transaction begins. The ledger
// has it under the order.
func (p *provider) confirmInBrowser(order, card string) *payment {
	p.mu.Lock()
	defer p.mu.Unlock()
	pay := p.authorize(&request{txid: order}).forCard(card, price, "eur")
	pay.order, pay.unconfirmed = order, card == declinedCard
	if card == strangersCard {
		pay.order = "another order"
	}
	return pay
}

func stripeRetrieve(p *provider, r *request) response {
	if pay := p.payments[r.PathValue("id")]; pay != nil {
		return reply(200, stripeIntent(pay))
	}
	return stripeError(404, "invalid_request_error", "resource_missing", nil)
}

func stripeCreate(p *provider, r *request) response {
	amount, _ := strconv.Atoi(r.FormValue("amount"))
	switch {
	case amount <= 0 || r.FormValue("currency") == "" || r.FormValue("payment_method") == "" || r.FormValue("confirm") != "true":
		return stripeError(400, "invalid_request_error", "parameter_missing", nil)
	case r.FormValue("payment_method") == declinedCard:
		return stripeError(402, "card_error", "card_declined", object{"id": "declined", "status": "requires_payment_method"})
	}
	pay := p.authorize(r).forCard(r.FormValue("payment_method"), amount, r.FormValue("currency"))
	if r.FormValue("capture_method") != "manual" {
		pay.capture()
	}
	p.byKey["metadata['decree_key']:'"+r.FormValue("metadata[decree_key]")+"'"] = pay
	return reply(200, stripeIntent(pay))
}

func stripeFinish(finish func(*payment)) func(*provider, *request) response {
	return func(p *provider, r *request) response {
		switch pay := p.find(r.PathValue("id")); {
		case pay == nil:
			return stripeError(404, "invalid_request_error", "resource_missing", nil)
		case pay.state != held:
			return stripeError(400, "invalid_request_error", "payment_intent_unexpected_state", stripeIntent(pay))
		default:
			finish(pay)
			return reply(200, stripeIntent(pay))
		}
	}
}

func stripeRefund(p *provider, r *request) response {
	switch pay := p.find(r.FormValue("payment_intent")); {
	case pay == nil:
		return stripeError(400, "invalid_request_error", "resource_missing", nil)
	case pay.state == released:
		return stripeError(400, "invalid_request_error", "charge_already_refunded", nil)
	default:
		pay.state = released
		return reply(200, object{"object": "refund", "status": "succeeded"})
	}
}

func stripeSearch(p *provider, r *request) response {
	query := r.FormValue("query")
	if !strings.HasPrefix(query, "metadata[") {
		return stripeError(400, "invalid_request_error", "", nil)
	}
	found := []object{}
	if pay := p.byKey[query]; pay != nil && time.Since(pay.created) >= searchLag {
		found = append(found, stripeIntent(pay))
	}
	return reply(200, object{"object": "search_result", "data": found})
}

func stripeMeans(op operation, r *request, w *wire) meaning {
	status, code, intent := w.text("status"), w.text("error", "code"), w.text("error", "payment_intent", "status")
	amountOK := func(currency string) bool {
		return w.at("amount_capturable") == float64(price) && w.text("currency") == currency
	}
	switch {
	case op == prepare && r.Method == "GET":
		foreign := w.has("id") && (w.text("metadata", "order") != r.txid || status == "succeeded" || status == "canceled")
		// A read that HTTP defines as refused also says that the payment is not this order's.
		return w.judge(foreign || w.notCarriedOut(), status == "requires_capture" && amountOK("eur"))
	case op == prepare:
		no := w.status == 402 || w.status == 400 && w.header.Get("Idempotent-Replayed") == "true"
		if r.FormValue("capture_method") != "manual" {
			return w.judge(no, status == "succeeded")
		}
		return w.judge(no, status == "requires_capture" && (!w.has("amount") || amountOK("usd")))
	case op == lookup:
		found, ok := w.at("data").([]any)
		return w.judge(w.status == 200 && ok && len(found) == 0, len(found) > 0)
	case op == commit:
		return w.judgeDelivery(intent == "succeeded" || code == "charge_already_captured", status == "succeeded")
	case r.URL.Path == "/v1/refunds":
		return w.judgeDelivery(code == "charge_already_refunded", status == "succeeded")
	}
	return w.judgeDelivery(intent == "canceled", status == "canceled")
}
