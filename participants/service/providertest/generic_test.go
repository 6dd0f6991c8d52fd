package providertest

import (
	"net/http"
	"time"
)

// generic has the registrations of the APIs in this file. Each API is a common design in which a response is easily
// mistaken for proof that nothing happened.
var generic = map[string]string{
	"by-key": `{
		"prepare": {"post": "/holds", "body": {"card": "{{payload.card}}"}, "no": [402], "ok_if": "status in [200, 201, 202]"},
		"commit": {"post": "/holds/{{prepare_key}}/confirm", "lost": [410]},
		"abort": {"delete": "/holds/{{prepare_key}}"}}`,
	"graphql": `{
		"prepare": {"post": "/graphql/reserve", "body": {"card": "{{payload.card}}"},
			"expect": {"data.hold.state": "held"}, "no_if": "body.data.userError == 'DECLINED'"},
		"commit": {"post": "/graphql/confirm", "body": {"id": "{{result.data.hold.id}}"},
			"expect": {"data.hold.state": "captured"}, "pending_if": "body.errors[0].code == 'THROTTLED'"},
		"abort": {"post": "/graphql/release", "body": {"id": "{{result.data.hold.id}}"},
			"expect": {"data.hold.state": "released"}, "pending_if": "body.errors[0].code == 'THROTTLED'"}}`,
	"processing": `{
		"prepare": {"post": "/charges", "body": {"card": "{{payload.card}}"}, "expect": {"status": "succeeded"}, "no": [402]},
		"abort": {"post": "/refunds", "body": {"charge": "{{result.id}}"}}}`,
	"credit": `{
		"prepare": {"post": "/debits", "body": {"card": "{{payload.card}}"}, "expect": {"status": "succeeded"}, "no": [402]},
		"abort": {"post": "/credits", "body": {"card": "{{payload.card}}"}}}`,
}

// processingTime is how long after a 202 the request takes effect.
const processingTime = 2 * time.Second

func genericAPI(routes map[string]route, means func(operation, *request, *wire) meaning) api {
	return api{
		keepsKeys: 24 * time.Hour, lag: processingTime, key: keyInHeader("Idempotency-Key"), authorized: func(*provider, *request) bool { return true },
		throttled: reply(429, nil), inProgress: reply(409, nil), keyReused: reply(400, nil), serverError: reply(500, nil),
		routes: routes, means: means,
	}
}

// paymentOnce returns the payment of a prepare, and makes it if necessary. A repeat after a 500 that was not stored
// therefore finds the same payment.
func (p *provider) paymentOnce(r *request, captures bool) *payment {
	if pay := p.byKey[r.key]; pay != nil && time.Since(pay.created) <= p.keepsKeys {
		return pay
	}
	pay := p.authorize(r)
	if captures {
		pay.capture()
	}
	return pay
}

// sometimesLater carries out a prepare, or answers with 202 and does so later. A repeat of the request gets the
// 202 until then, and the final response afterwards.
func (p *provider) sometimesLater(r *request, accepted object, work func() response) response {
	switch {
	case r.text("card") == declinedCard:
		return reply(402, nil)
	case p.promised[r.txid]:
	case p.chaos.rng.IntN(5) > 0:
		return work()
	default:
		p.promised[r.txid] = true
		time.AfterFunc(between(p.chaos.rng, 0, processingTime), func() {
			p.mu.Lock()
			defer p.mu.Unlock()
			delete(p.promised, r.txid)
			if out, s := work(), p.keys[r.key]; s != nil && s.response != nil {
				s.response = &out
			}
		})
	}
	return reply(http.StatusAccepted, accepted)
}

// byKey names a hold by the key of its prepare, and answers every undo with 204.
func byKey() api {
	return genericAPI(map[string]route{
		"POST /holds": {prepare, func(p *provider, r *request) response {
			return p.sometimesLater(r, object{}, func() response { return reply(201, object{"id": p.paymentOnce(r, false).id}) })
		}},
		"POST /holds/{key}/confirm": {commit, func(p *provider, r *request) response {
			switch pay := p.byKey[r.PathValue("key")]; {
			case pay == nil:
				return reply(404, nil)
			case pay.state == released:
				return reply(410, nil)
			case pay.state == held:
				pay.capture()
			}
			return reply(204, nil)
		}},
		"DELETE /holds/{key}": {abort, func(p *provider, r *request) response {
			if pay := p.byKey[r.PathValue("key")]; pay != nil && pay.state == held {
				pay.state = released
			}
			return reply(204, nil)
		}},
	}, func(op operation, _ *request, w *wire) meaning {
		if op == prepare {
			return w.judge(w.status == 402, w.status <= 202)
		}
		return w.judgeDelivery(false, true)
	})
}

// graphQL answers with 200 even when it throttles a request.
func graphQL() api {
	hold := func(pay *payment) response {
		return reply(200, object{"data": object{"hold": object{"id": pay.id, "state": pay.state}}})
	}
	finish := func(change func(*payment)) func(*provider, *request) response {
		return func(p *provider, r *request) response {
			pay := p.find(r.text("id"))
			if pay == nil {
				return reply(200, object{"errors": []object{{"code": "NOT_FOUND"}}})
			}
			if pay.state == held {
				change(pay)
			}
			return hold(pay)
		}
	}
	a := genericAPI(map[string]route{
		"POST /graphql/reserve": {prepare, func(p *provider, r *request) response {
			if r.text("card") == declinedCard {
				return reply(200, object{"data": object{"userError": "DECLINED"}})
			}
			return hold(p.paymentOnce(r, false))
		}},
		"POST /graphql/confirm": {commit, finish((*payment).capture)},
		"POST /graphql/release": {abort, finish(func(pay *payment) { pay.state = released })},
	}, func(op operation, _ *request, w *wire) meaning {
		got := state(w.text("data", "hold", "state"))
		switch {
		case op == prepare:
			return w.judge(w.text("data", "userError") == "DECLINED", got == held)
		case w.rulesApply() && w.text("errors", 0, "code") == "THROTTLED":
			return meansNothing
		}
		return w.judgeDelivery(false, got == map[operation]state{commit: captured, abort: released}[op])
	})
	a.throttled = reply(200, object{"errors": []object{{"code": "THROTTLED"}}})
	a.inProgress, a.idAt = a.throttled, map[operation][]any{prepare: {"data", "hold", "id"}}
	return a
}

func chargeMeans(op operation, _ *request, w *wire) meaning {
	if op == prepare {
		return w.judge(w.status == 402, w.text("status") == "succeeded")
	}
	return w.judgeDelivery(false, true)
}

func charge(p *provider, r *request) response {
	accepted := object{"status": "processing"}
	if p.chaos.rng.IntN(2) == 0 {
		accepted["id"] = paymentID(r.txid)
	}
	return p.sometimesLater(r, accepted, func() response {
		return reply(201, object{"id": p.paymentOnce(r, true).id, "status": "succeeded"})
	})
}

// processing takes the money in the prepare, sometimes after a 202. A refund of a charge that has not happened yet
// succeeds and does nothing.
func processing() api {
	a := genericAPI(map[string]route{
		"POST /charges": {prepare, charge},
		"POST /refunds": {abort, func(p *provider, r *request) response {
			if pay := p.payments[r.text("charge")]; pay != nil {
				pay.state = released
			}
			return reply(200, object{})
		}},
	}, chargeMeans)
	a.idAt = map[operation][]any{prepare: {"id"}}
	return a
}

// credit has an undo that does not name the debit, so it pays out money whether or not there was one.
func credit() api {
	a := genericAPI(map[string]route{
		"POST /debits": {prepare, charge},
		"POST /credits": {abort, func(p *provider, r *request) response {
			if debits := p.byTx[r.txid]; len(debits) > 0 && debits[0].state == captured {
				debits[0].state = released
			} else {
				p.authorize(r).state = gifted
			}
			return reply(201, object{})
		}},
	}, chargeMeans)
	a.storesErrors = true
	return a
}
