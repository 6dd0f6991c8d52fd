package providertest

import (
	"slices"
	"time"
)

// square follows the Payments API reference. The key is in the body, and
// cancelling by key succeeds even if no such payment exists yet. Square does not
// publish how long it keeps keys or how it answers a key that is in progress, so
// those two are assumptions.
func square() api {
	return api{
		keepsKeys: 24 * time.Hour, authorized: hasHeader("Authorization", "Bearer "+secret),
		key: func(r *request) string {
			if r.URL.Path != "/v2/payments" {
				return ""
			}
			return r.text("idempotency_key")
		},
		unauthorized: squareError(401, "AUTHENTICATION_ERROR", "UNAUTHORIZED"),
		throttled:    squareError(429, "RATE_LIMIT_ERROR", "RATE_LIMITED"),
		inProgress:   squareError(409, "INVALID_REQUEST_ERROR", "CONFLICT"),
		keyReused:    squareError(400, "INVALID_REQUEST_ERROR", "IDEMPOTENCY_KEY_REUSED"),
		serverError:  squareError(500, "API_ERROR", "INTERNAL_SERVER_ERROR"),
		means:        squareMeans,
		idAt:         map[operation][]any{prepare: {"payment", "id"}},
		routes: map[string]route{
			"POST /v2/payments":               {prepare, squareCreate},
			"POST /v2/payments/{id}/complete": {commit, squareComplete},
			"POST /v2/payments/cancel":        {abort, squareCancel},
		},
	}
}

func squareError(status int, category, code string) response {
	return reply(status, object{"errors": []object{{"category": category, "code": code, "detail": "Square explains " + code}}})
}

func squarePayment(pay *payment) response {
	status := map[state]string{held: "APPROVED", captured: "COMPLETED", released: "CANCELED"}[pay.state]
	return reply(200, object{"payment": object{"id": pay.id, "status": status, "amount_money": object{"amount": pay.cents, "currency": pay.currency}}})
}

func squareCreate(p *provider, r *request) response {
	const maxKey = 45
	amount, _ := r.field("amount_money", "amount").(float64)
	switch {
	case r.key == "" || len(r.key) > maxKey || amount <= 0 || r.text("amount_money", "currency") == "" || r.text("source_id") == "":
		return squareError(400, "INVALID_REQUEST_ERROR", "MISSING_REQUIRED_PARAMETER")
	case r.text("source_id") == declinedCard:
		return squareError(402, "PAYMENT_METHOD_ERROR", "GENERIC_DECLINE")
	}
	// The key stays with its payment, even if the first response was a 500.
	if pay := p.byKey[r.key]; pay != nil && time.Since(pay.created) <= p.keepsKeys {
		return squarePayment(pay)
	}
	pay := p.authorize(r).forCard(r.text("source_id"), int(amount), r.text("amount_money", "currency"))
	if r.field("autocomplete") != false {
		pay.capture()
	}
	return squarePayment(pay)
}

func squareComplete(p *provider, r *request) response {
	pay := p.find(r.PathValue("id"))
	switch {
	case pay == nil:
		return squareError(404, "INVALID_REQUEST_ERROR", "NOT_FOUND")
	case pay.state == released:
		return squareError(400, "INVALID_REQUEST_ERROR", "BAD_REQUEST")
	case pay.state == held:
		pay.capture()
	}
	return squarePayment(pay)
}

func squareCancel(p *provider, r *request) response {
	key := r.text("idempotency_key")
	switch pay := p.byKey[key]; {
	case key == "":
		return squareError(400, "INVALID_REQUEST_ERROR", "MISSING_REQUIRED_PARAMETER")
	case pay == nil:
	case pay.state == captured:
		return squareError(400, "INVALID_REQUEST_ERROR", "BAD_REQUEST")
	default:
		pay.state = released
	}
	return reply(200, object{})
}

func squareMeans(op operation, _ *request, w *wire) meaning {
	code := w.text("errors", 0, "code")
	switch op {
	case commit:
		return w.judgeDelivery(code == "DELAYED_TRANSACTION_CAPTURED", w.text("payment", "status") == "COMPLETED")
	case abort:
		return w.judgeDelivery(slices.Contains([]string{"DELAYED_TRANSACTION_EXPIRED", "DELAYED_TRANSACTION_CANCELED", "DELAYED_TRANSACTION_FAILED"}, code), true)
	}
	errs, _ := w.at("errors").([]any)
	some := func(name, value string) bool {
		return slices.ContainsFunc(errs, func(e any) bool { return at(e, name) == value })
	}
	if w.rulesApply() && some("code", "TEMPORARY_ERROR") {
		return meansNothing
	}
	money := w.at("payment", "amount_money")
	return w.judge(some("category", "PAYMENT_METHOD_ERROR"),
		w.text("payment", "status") == "APPROVED" && at(money, "amount") == float64(price) && at(money, "currency") == "USD")
}
