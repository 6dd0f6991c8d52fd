package providertest

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

const paypalTokenLife = 9 * time.Hour

// paypal follows the OpenAPI specifications of Orders v2 and Payments v2. They do
// not promise that an error is stored, so a request that failed runs again.
func paypal() api {
	return api{
		keepsKeys: 6 * time.Hour, key: keyInHeader("PayPal-Request-Id"),
		authorized: func(p *provider, r *request) bool {
			issued, ok := p.seen[r.Header.Get("Authorization")]
			return ok && time.Since(issued) < paypalTokenLife
		},
		unauthorized: reply(401, object{"error": "invalid_token"}),
		throttled:    reply(429, object{"name": "RATE_LIMIT_REACHED"}),
		inProgress:   paypalError(409, "RESOURCE_CONFLICT", "PREVIOUS_REQUEST_IN_PROGRESS"),
		keyReused:    paypalIssue("DUPLICATE_REQUEST_ID"),
		serverError:  reply(500, object{"name": "INTERNAL_SERVER_ERROR"}),
		means:        paypalMeans,
		idAt:         map[operation][]any{prepare: {"purchase_units", 0, "payments", "authorizations", 0, "id"}},
		routes: map[string]route{
			"POST /v1/oauth2/token":                         {login, paypalToken},
			"POST /v2/checkout/orders/{id}/authorize":       {prepare, paypalAuthorize},
			"POST /v2/payments/authorizations/{id}/capture": {commit, paypalCapture},
			"POST /v2/payments/authorizations/{id}/void":    {abort, paypalVoid},
		},
	}
}

func paypalError(status int, name, issue string) response {
	return reply(status, object{"name": name, "details": []object{{"issue": issue, "description": "PayPal explains " + issue}}})
}

func paypalIssue(issue string) response { return paypalError(422, "UNPROCESSABLE_ENTITY", issue) }

func paypalToken(p *provider, r *request) response {
	if id, password, _ := r.BasicAuth(); id != "YOUR_CLIENT_ID" || password != secret || r.FormValue("grant_type") != "client_credentials" {
		return reply(401, object{"error": "invalid_client"})
	}
	token := fmt.Sprint("token", len(p.seen))
	p.seen["Bearer "+token] = time.Now()
	return reply(200, object{"access_token": token, "token_type": "Bearer", "expires_in": int(paypalTokenLife.Seconds())})
}

func paypalAuthorize(p *provider, r *request) response {
	order := r.PathValue("id")
	card, _, _ := strings.Cut(order, "_")
	_, authorized := p.seen[order]
	switch {
	case r.Header.Get("Content-Type") != "application/json":
		return reply(415, object{"name": "UNSUPPORTED_MEDIA_TYPE"})
	case card == declinedCard:
		return paypalIssue("INSTRUMENT_DECLINED")
	case authorized:
		return paypalIssue("ORDER_ALREADY_AUTHORIZED")
	}
	p.seen[order] = time.Now()
	body := object{"id": order, "status": "COMPLETED"}
	pay := p.authorize(r).forCard(card, 1990, "USD")
	amount := object{"value": fmt.Sprintf("%d.%02d", pay.cents/100, pay.cents%100), "currency_code": pay.currency}
	authorization := object{"id": pay.id, "status": "CREATED", "amount": amount}
	if r.Header.Get("Prefer") == "return=representation" {
		body["purchase_units"] = []object{{"payments": object{"authorizations": []object{authorization}}}}
	}
	return reply(201, body)
}

func paypalCapture(p *provider, r *request) response {
	switch pay := p.find(r.PathValue("id")); {
	case pay == nil:
		return paypalError(404, "RESOURCE_NOT_FOUND", "INVALID_RESOURCE_ID")
	case pay.state == captured:
		return paypalIssue("AUTHORIZATION_ALREADY_CAPTURED")
	case pay.state == released:
		return paypalIssue("AUTHORIZATION_EXPIRED")
	default:
		pay.capture()
		return reply(201, object{"id": "C" + pay.id, "status": "COMPLETED"})
	}
}

func paypalVoid(p *provider, r *request) response {
	switch pay := p.find(r.PathValue("id")); {
	case pay == nil:
		return paypalError(404, "RESOURCE_NOT_FOUND", "INVALID_RESOURCE_ID")
	case pay.state == captured:
		return paypalIssue("PREVIOUSLY_CAPTURED")
	case pay.state == released:
		return paypalIssue("PREVIOUSLY_VOIDED")
	default:
		pay.state = released
		return reply(204, nil)
	}
}

func paypalMeans(op operation, _ *request, w *wire) meaning {
	issue, hasIssue := w.at("details", 0, "issue").(string)
	switch {
	case w.rulesApply() && op != abort && issue == "PREVIOUS_REQUEST_IN_PROGRESS":
		return meansNothing
	case op == commit:
		return w.judgeDelivery(issue == "AUTHORIZATION_ALREADY_CAPTURED",
			slices.Contains([]string{"COMPLETED", "PENDING", "PARTIALLY_REFUNDED", "REFUNDED"}, w.text("status")))
	case op == abort:
		return w.judgeDelivery(issue == "PREVIOUSLY_VOIDED" || issue == "AUTHORIZATION_EXPIRED", w.status == 204 || w.text("status") == "VOIDED")
	}
	a := w.at("purchase_units", 0, "payments", "authorizations", 0)
	ambiguous := slices.ContainsFunc([]string{"ORDER_ALREADY_", "ORDER_COMPLETED_", "DUPLICATE_", "MAX_", "AUTHORIZATION_AMOUNT_"},
		func(prefix string) bool { return strings.HasPrefix(issue, prefix) })
	return w.judge(at(a, "status") == "DENIED" || w.status == 422 && hasIssue && !ambiguous,
		at(a, "status") == "CREATED" && at(a, "amount", "value") == "19.90" && at(a, "amount", "currency_code") == "USD")
}
