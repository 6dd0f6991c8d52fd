package service_test

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
)

// provider is a typical payment provider that knows nothing about decree. It authorizes, captures
// and voids payments, and honours idempotency keys.
type provider struct {
	mu             sync.Mutex
	losing         int        // 1 in this many responses is lost after the work is done; 0 for none
	random         *rand.Rand // has a fixed seed, so that every run loses the same answers
	answers        map[string]stored
	authorizations map[string]*authorization // by id
	requests       []string
}

type stored struct {
	status int
	body   string
}

type authorization struct {
	order    string
	cents    json.Number
	captured int
	voided   int
}

func startProvider(t *testing.T, losing int) (*provider, string) {
	t.Helper()
	p := &provider{losing: losing, random: rand.New(rand.NewPCG(1, 2)), answers: map[string]stored{}, authorizations: map[string]*authorization{}}
	server := httptest.NewServer(p)
	t.Cleanup(server.Close)
	return p, server.URL
}

func (p *provider) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	text, _ := io.ReadAll(r.Body)
	p.mu.Lock()
	defer p.mu.Unlock()
	key := r.Header.Get("Idempotency-Key")
	p.requests = append(p.requests, fmt.Sprint(r.Method, " ", r.URL.EscapedPath(), " ", string(text)))
	a, again := p.answers[key]
	if !again {
		a = p.do(r.URL.Path, text)
		p.answers[key] = a
	}
	if p.losing > 0 && p.random.IntN(p.losing) == 0 {
		panic(http.ErrAbortHandler)
	}
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(a.status)
	fmt.Fprint(w, a.body) // the client may be gone
}

func (p *provider) do(path string, text []byte) stored {
	if path == "/authorizations" {
		var request struct {
			Order string
			Cents json.Number
		}
		if err := json.Unmarshal(text, &request); err != nil {
			return stored{http.StatusBadRequest, err.Error()}
		}
		if strings.HasPrefix(request.Order, "broke") {
			return stored{http.StatusPaymentRequired, `{"error": "card declined"}`}
		}
		id := fmt.Sprintf("auth/%d", len(p.authorizations)+1)
		p.authorizations[id] = &authorization{order: request.Order, cents: request.Cents}
		return stored{http.StatusCreated, fmt.Sprintf(`{"id": %q, "status": "authorized", "debug": %q}`, id, strings.Repeat("x", 8000))}
	}
	id, action := path[len("/authorizations/"):strings.LastIndex(path, "/")], path[strings.LastIndex(path, "/")+1:]
	a := p.authorizations[id]
	switch {
	case a == nil:
		return stored{http.StatusNotFound, ""}
	case action == "capture" && a.voided == 0:
		a.captured++
	case action == "void" && a.captured == 0:
		a.voided++
	default:
		return stored{http.StatusGone, `{"error": "it has ended"}`}
	}
	return stored{http.StatusOK, ""}
}

// expire voids what is authorized, as providers do after some days.
func (p *provider) expire() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for a := range maps.Values(p.authorizations) {
		a.voided++
	}
}
