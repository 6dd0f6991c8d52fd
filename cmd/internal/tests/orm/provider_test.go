package orm

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync"
	"testing"
)

// A payment is the payload of a branch of the payment provider.
type payment struct {
	Order int64  `json:"order"`
	Card  string `json:"card"`
}

const (
	validCard    = "valid"
	declinedCard = "declined" // the authorization is refused, which is a vote to abort
	expiredCard  = "expired"  // the capture is refused, which is damage
)

const declineMessage = "the card was declined"

// A provider is a payment service for the "service" driver. Unlike the example provider, it can
// stop a call, so that a test can kill the leader while decree collects votes or delivers.
type provider struct {
	url string // set once by newProvider

	mu             sync.Mutex
	authorizations map[string]*authorization // by ID, which is the idempotency key; guarded by mu
	gates          map[string]*gate          // by action and order; guarded by mu
}

type authorization struct {
	payment
	id, state string // the state is authorize, capture or void, after the last successful action
}

func newProvider(t testing.TB) *provider {
	p := &provider{authorizations: map[string]*authorization{}, gates: map[string]*gate{}}
	mux := http.NewServeMux()
	mux.HandleFunc("POST /authorizations", p.authorize)
	mux.HandleFunc("POST /authorizations/{id}/{action}", p.finish)
	server := httptest.NewServer(mux)
	t.Cleanup(server.Close)
	p.url = server.URL
	return p
}

// config returns the provider's registration.
func (p *provider) config() map[string]any {
	return map[string]any{
		"url": p.url, "keeps_keys": "24h",
		"prepare": map[string]any{"post": "/authorizations", "no": []any{402}, "returns": []any{"message?"},
			"body": map[string]any{"order": "{{payload.order}}", "card": "{{payload.card}}"}},
		"commit": map[string]any{"post": "/authorizations/{{result.id}}/capture", "lost": []any{410}},
		"abort":  map[string]any{"post": "/authorizations/{{result.id}}/void"},
	}
}

// hold delays the responses to an action on an order until the gate opens.
func (p *provider) hold(action string, order int64) *gate {
	p.mu.Lock()
	defer p.mu.Unlock()
	g := newGate()
	p.gates[fmt.Sprint(action, order)] = g
	return g
}

func (p *provider) pass(r *http.Request, action string, order int64) {
	p.mu.Lock()
	g := p.gates[fmt.Sprint(action, order)]
	p.mu.Unlock()
	if g != nil {
		g.wait(r.Context())
	}
}

func (p *provider) authorize(w http.ResponseWriter, r *http.Request) {
	a := &authorization{id: r.Header.Get("Idempotency-Key"), state: "authorize"}
	if err := json.NewDecoder(r.Body).Decode(&a.payment); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	if a.Card == declinedCard {
		w.WriteHeader(http.StatusPaymentRequired)
		fmt.Fprintf(w, `{"message":%q}`, declineMessage)
		return
	}
	p.mu.Lock()
	if p.authorizations[a.id] == nil {
		p.authorizations[a.id] = a
	}
	p.mu.Unlock()
	p.pass(r, "authorize", a.Order)
	fmt.Fprintf(w, `{"id":%q}`, a.id)
}

func (p *provider) finish(w http.ResponseWriter, r *http.Request) {
	action := r.PathValue("action")
	p.mu.Lock()
	a := p.authorizations[r.PathValue("id")]
	if a == nil {
		p.mu.Unlock()
		http.NotFound(w, r)
		return
	}
	if a.Card == expiredCard {
		action = "void"
		w.WriteHeader(http.StatusGone)
	}
	a.state = action
	p.mu.Unlock()
	p.pass(r, action, a.Order)
}

// inState returns the IDs of the authorizations that are in a state, by order.
func (p *provider) inState(state string) map[int64][]string {
	p.mu.Lock()
	defer p.mu.Unlock()
	ids := map[int64][]string{}
	for _, a := range p.authorizations {
		if a.state == state {
			ids[a.Order] = append(ids[a.Order], a.id)
		}
	}
	return ids
}

// wantCaptured checks the payments that were captured for an order.
func (p *provider) wantCaptured(t testing.TB, order int64, ids ...string) {
	t.Helper()
	if got := p.inState("capture")[order]; !slices.Equal(got, ids) {
		t.Errorf("the captured payments of order %d are %q, want %q", order, got, ids)
	}
}
