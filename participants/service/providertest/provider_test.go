// Package providertest tests the service driver against mocks of payment
// providers, with the registrations in docs/build/payment-providers.md. The
// coordinator, the state machine, Raft and the HTTP client are the real ones.
// The network and the disks are in memory, and time is virtual.
package providertest

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"strings"
	"sync"
	"time"
)

// api is what distinguishes one provider from another. The files that are named
// after the providers fill it in from their documentation.
type api struct {
	keepsKeys    time.Duration
	lag          time.Duration // how long after its response a prepare can take effect or appear in a lookup
	storesErrors bool          // whether a repeated key returns an earlier 4xx or 5xx
	key          func(*request) string
	authorized   func(*provider, *request) bool
	routes       map[string]route // by http.ServeMux pattern
	replayHeader string           // marks a stored response; empty for none

	// means restates the registration's rules by hand, so that the random test does not depend on the driver's
	// reading of them. idAt is where a response names the payment that a commit or abort then uses.
	means func(operation, *request, *wire) meaning
	idAt  map[operation][]any

	unauthorized, throttled, inProgress, keyReused, serverError response
}

type route struct {
	op     operation
	handle func(*provider, *request) response // called with provider.mu held
}

type operation string

const (
	login   operation = "login" // needs no credentials or key, and has no faults
	prepare operation = "prepare"
	commit  operation = "commit"
	abort   operation = "abort"
	lookup  operation = "lookup"
)

// fault is something that goes wrong with one request.
type fault string

const (
	noFault     fault = ""
	lostRequest fault = "lost request"
	lostAnswer  fault = "lost answer"
	errorBefore fault = "500 without effect"
	errorAfter  fault = "500 after the effect"
	throttled   fault = "throttled"
	slow        fault = "slower than the timeout"
	keyExpires  fault = "no answer until the key has expired"
	holdExpires fault = "authorization expired"
	arbitrary   fault = "arbitrary response"
	// These are counted, but not injected into a request.
	conflict  fault = "key in progress"
	storedErr fault = "stored 500 returned again"
	refused   fault = "connection refused"
)

// txidHeader is added to every registration, so that an audit can identify the transaction that
// made a payment. The mocks do not act on it.
const txidHeader = "X-Test-Txid"

type state string

const (
	held     state = "held"
	captured state = "captured"
	released state = "released" // voided, refunded or expired
	gifted   state = "gifted"   // money that was credited without a debit
)

type payment struct {
	id, txid, key string
	created       time.Time
	state         state
	captures      int
	cents         int
	currency      string
	order         string // in Stripe's metadata
	unconfirmed   bool   // the buyer has not finished 3-D Secure
}

type request struct {
	*http.Request
	raw  []byte
	body any
	key  string
	txid string
}

// field returns the value at a path in the JSON body, or nil.
func (r *request) field(path ...any) any { return at(r.body, path...) }

func (r *request) text(path ...any) string {
	s, _ := r.field(path...).(string)
	return s
}

// at follows a path of field names and list indexes, and returns nil if it leads nowhere.
func at(v any, path ...any) any {
	for _, step := range path {
		switch step := step.(type) {
		case string:
			o, _ := v.(object)
			v = o[step]
		case int:
			list, _ := v.([]any)
			if step >= len(list) {
				return nil
			}
			v = list[step]
		}
	}
	return v
}

type object = map[string]any

type response struct {
	status int
	body   any
	header http.Header
	wire   *wire // if set, it is sent instead
}

func reply(status int, body any) response { return response{status: status, body: body} }

func (r response) with(name, value string) response {
	r.header = http.Header{name: {value}}
	return r
}

func (r response) onWire() *wire {
	if r.wire != nil {
		return r.wire
	}
	w := &wire{status: r.status, header: http.Header{"Content-Type": {"application/json"}}}
	maps.Copy(w.header, r.header)
	if r.body != nil {
		w.raw = encode(r.body)
	}
	return w
}

type storedResponse struct {
	request  string
	at       time.Time
	response *response // nil while the request is in progress
}

// provider is a running mock: an API behind an idempotency layer, with a ledger.
type provider struct {
	api
	// Set before the first request. The functions are called with mu held.
	draw    func(operation) fault
	latency func() time.Duration
	slowBy  time.Duration
	chaos   *chaos // needed only for the arbitrary fault

	mu sync.Mutex
	// Guarded by mu.
	keys          map[string]*storedResponse
	payments      map[string]*payment   // by ID
	byKey         map[string]*payment   // by the key of the request that made it
	byTx          map[string][]*payment // by transaction
	seen          map[string]time.Time  // tokens and single-use IDs, with the time of first use
	silentUntil   map[string]time.Time  // by transaction
	promised      map[string]bool       // transactions that got a 202, and whose payment is still to come
	refusals      map[string]response   // by transaction; the answer to every later prepare
	named         map[string]bool       // IDs that a response has used before the payment existed
	downUntil     time.Time
	requests      map[operation]int
	faults        map[fault]int
	gatewayStatus int // see setGateway
	gatewayDelay  time.Duration
	gatewayKeys   map[string]bool // of the requests that the gateway has answered
	misuse        []string        // requests that a correct client never sends
}

func newProvider(a api) *provider {
	return &provider{
		api: a, draw: func(operation) fault { return noFault }, latency: func() time.Duration { return 50 * time.Millisecond },
		keys: map[string]*storedResponse{}, payments: map[string]*payment{}, byKey: map[string]*payment{},
		byTx: map[string][]*payment{}, seen: map[string]time.Time{}, silentUntil: map[string]time.Time{},
		promised: map[string]bool{}, refusals: map[string]response{}, named: map[string]bool{},
		requests: map[operation]int{}, faults: map[fault]int{}, gatewayKeys: map[string]bool{},
	}
}

func (p *provider) handler() http.Handler {
	mux := http.NewServeMux()
	for pattern, route := range p.routes {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			raw, err := io.ReadAll(r.Body)
			if err != nil {
				return
			}
			r.Body = io.NopCloser(bytes.NewReader(raw))
			in := &request{Request: r, raw: raw, txid: r.Header.Get(txidHeader)}
			if r.Header.Get("Content-Type") == "application/json" && json.Unmarshal(raw, &in.body) != nil {
				w.WriteHeader(http.StatusBadRequest)
				return
			}
			in.key = p.key(in)
			out, ok := p.serve(route, in)
			if !ok {
				panic(http.ErrAbortHandler) // This closes the connection.
			}
			sent := out.onWire()
			maps.Copy(w.Header(), sent.header)
			w.WriteHeader(sent.status)
			w.Write(sent.raw)
		})
	}
	return mux
}

// serve returns false if the client gets no answer. Authentication and rate
// limits come before the idempotency layer, so their answers say nothing about
// an earlier request with the same key.
func (p *provider) serve(route route, r *request) (response, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.requests[route.op]++
	txid := r.txid
	switch {
	case route.op == login:
		return route.handle(p, r), true
	case time.Now().Before(p.silentUntil[txid]), time.Now().Before(p.downUntil):
		return response{}, false
	case p.gatewayStatus != 0:
		p.gatewayKeys[r.key] = true
		out, delay := reply(p.gatewayStatus, nil), p.gatewayDelay
		p.mu.Unlock()
		time.Sleep(delay)
		p.mu.Lock()
		return out, true
	case !p.authorized(p, r):
		return p.unauthorized, true
	}
	f := p.draw(route.op)
	p.faults[f]++
	switch f {
	case lostRequest:
		return response{}, false
	case throttled:
		return p.throttled, true
	case arbitrary:
		return p.answerArbitrarily(route, r), true
	case keyExpires:
		p.silentUntil[txid] = time.Now().Add(p.keepsKeys + p.keepsKeys/4)
	case holdExpires:
		for _, pay := range p.byTx[txid] {
			if pay.state == held {
				pay.state = released
			}
		}
	}
	return p.once(route, r, f), f != lostAnswer && f != keyExpires
}

// once is the idempotency layer.
func (p *provider) once(route route, r *request, f fault) response {
	if r.key == "" {
		return p.execute(route, r, f)
	}
	content := r.URL.Path + " " + string(r.raw)
	switch s := p.keys[r.key]; {
	case s == nil || time.Since(s.at) > p.keepsKeys:
	case s.request != content:
		p.misuse = append(p.misuse, fmt.Sprintf("the key %s was used for %q and then for %q", r.key, s.request, content))
		return p.keyReused
	case s.response == nil:
		p.faults[conflict]++
		return p.inProgress
	default:
		if s.response.status == http.StatusInternalServerError {
			p.faults[storedErr]++
		}
		if p.replayHeader != "" {
			return s.response.with(p.replayHeader, "true")
		}
		return *s.response
	}
	s := &storedResponse{request: content, at: time.Now()}
	p.keys[r.key] = s
	out := p.execute(route, r, f)
	s.response = &out
	if out.status >= 400 && !p.storesErrors {
		delete(p.keys, r.key)
	}
	return out
}

// execute releases mu while the request is in progress. The request takes
// effect at the end of that time, even if the client has gone.
func (p *provider) execute(route route, r *request, f fault) response {
	d := p.latency()
	if f == slow {
		d = p.slowBy
	}
	p.mu.Unlock()
	time.Sleep(d)
	p.mu.Lock()
	if f == errorBefore {
		return p.serverError
	}
	if out, ok := p.refusals[r.txid]; ok && route.op == prepare {
		return out
	}
	out := route.handle(p, r)
	if f == errorAfter {
		return p.serverError
	}
	return out
}

// authorize adds a payment to the ledger. The caller holds mu.
func (p *provider) authorize(r *request) *payment {
	pay := &payment{id: paymentID(r.txid) + strings.Repeat("x", len(p.byTx[r.txid])), txid: r.txid, key: r.key, created: time.Now(), state: held}
	p.payments[pay.id], p.byKey[pay.key] = pay, pay
	p.byTx[pay.txid] = append(p.byTx[pay.txid], pay)
	return pay
}

// paymentID is the ID of a transaction's first payment, which a response can name before it exists.
func paymentID(txid string) string { return "P" + txid }

// find returns a payment, or nil. One that was named but never made counts as failed. The caller holds mu.
func (p *provider) find(id string) *payment {
	if pay := p.payments[id]; pay != nil || !p.named[id] {
		return pay
	}
	return &payment{id: id, state: released}
}

// forCard sets the amount that the card's bank has authorized.
func (pay *payment) forCard(card string, cents int, currency string) *payment {
	pay.cents, pay.currency = cents, currency
	switch card {
	case shortCard:
		pay.cents--
	case foreignCard:
		pay.currency = "JPY"
	}
	return pay
}

func (pay *payment) capture() {
	pay.state = captured
	pay.captures++
}

// ledger returns the state of each payment that a transaction has made.
func (p *provider) ledger(txid string) (states []state) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, pay := range p.byTx[txid] {
		states = append(states, pay.state)
		for range pay.captures - 1 {
			states = append(states, captured)
		}
	}
	return states
}

// refuses reports whether the provider refuses a new connection.
func (p *provider) refuses() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if time.Now().Before(p.downUntil) {
		p.faults[refused]++
		return true
	}
	return false
}

func (p *provider) goDown(d time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.downUntil = time.Now().Add(d)
}

func (p *provider) count(op operation) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.requests[op]
}

func keyInHeader(name string) func(*request) string {
	return func(r *request) string { return r.Header.Get(name) }
}

func hasHeader(name, value string) func(*provider, *request) bool {
	return func(_ *provider, r *request) bool { return r.Header.Get(name) == value }
}
