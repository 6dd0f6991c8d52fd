package providertest

import (
	"slices"
	"strings"
	"time"
)

// adyen follows the Checkout API reference and the guide to API idempotency. It
// declines with a 200, uses 422 both for an invalid request and for a key that is
// in progress, and accepts a capture or cancellation whether or not it can succeed.
func adyen() api {
	return api{
		keepsKeys: 7 * 24 * time.Hour, storesErrors: true,
		key: keyInHeader("Idempotency-Key"), authorized: hasHeader("X-API-Key", secret),
		unauthorized: adyenError(401, "000"),
		throttled:    adyenError(503, "703").with("Transient-Error", "true"),
		inProgress:   adyenError(422, "704").with("Transient-Error", "true"),
		keyReused:    adyenError(422, "704"),
		serverError:  adyenError(500, "903"),
		means:        adyenMeans,
		idAt:         map[operation][]any{prepare: {"pspReference"}},
		routes: map[string]route{
			"POST /v71/payments":               {prepare, adyenPay},
			"POST /v71/payments/{id}/captures": {commit, adyenModify(captured)},
			"POST /v71/payments/{id}/cancels":  {abort, adyenModify(released)},
		},
	}
}

func adyenError(status int, code string) response {
	kind := map[int]string{400: "validation", 401: "security", 403: "security", 422: "validation", 500: "internal", 503: "internal"}[status]
	if strings.HasPrefix(code, "905") {
		kind = "configuration"
	}
	return reply(status, object{"status": status, "errorCode": code, "errorType": kind})
}

func adyenHasAmount(r *request) bool {
	value, _ := r.field("amount", "value").(float64)
	return value > 0 && r.text("amount", "currency") != ""
}

func adyenPay(p *provider, r *request) response {
	card := r.text("paymentMethod", "storedPaymentMethodId")
	switch {
	case r.text("merchantAccount") == "":
		return adyenError(403, "901")
	case !adyenHasAmount(r) || card == "" || r.text("reference") == "" || r.text("shopperReference") == "" || r.text("returnUrl") == "":
		return adyenError(422, "100")
	case card == declinedCard:
		return reply(200, object{"pspReference": "declined", "resultCode": "Refused", "refusalReason": "Not enough balance"})
	}
	pay := p.authorize(r).forCard(card, int(r.field("amount", "value").(float64)), r.text("amount", "currency"))
	if r.text("additionalData", "manualCapture") != "true" {
		pay.capture()
	}
	return reply(200, object{"pspReference": pay.id, "resultCode": "Authorised", "amount": object{"value": pay.cents, "currency": pay.currency}})
}

func adyenModify(to state) func(*provider, *request) response {
	return func(p *provider, r *request) response {
		pay := p.find(r.PathValue("id"))
		switch {
		case r.text("merchantAccount") == "":
			return adyenError(403, "901")
		case pay == nil:
			return adyenError(422, "167")
		case to == captured && !adyenHasAmount(r):
			return adyenError(422, "100")
		case pay.state != held: // Only a webhook reports this failure.
		case to == captured:
			pay.capture()
		default:
			pay.state = released
		}
		return reply(201, object{"paymentPspReference": pay.id, "status": "received"})
	}
}

func adyenMeans(op operation, _ *request, w *wire) meaning {
	switch {
	case w.rulesApply() && (w.header.Get("Transient-Error") == "true" || w.text("errorCode") == "704"):
		return meansNothing
	case op != prepare:
		return w.judgeDelivery(false, w.text("status") == "received")
	}
	no := slices.Contains([]string{"Refused", "Cancelled", "Error", "RedirectShopper", "IdentifyShopper", "ChallengeShopper"}, w.text("resultCode")) ||
		w.text("errorType") == "validation" || w.text("errorType") == "configuration"
	amountOK := !w.has("amount") || w.at("amount", "value") == float64(price) && w.text("amount", "currency") == "EUR"
	return w.judge(no, w.text("resultCode") == "Authorised" && amountOK)
}
