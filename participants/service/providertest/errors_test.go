package providertest

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"maps"
	"net"
	"net/http"
	"reflect"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/cluster/clustertest"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/participants/service"
)

// class is what the driver does about a response.
type class string

const (
	// These are the classes of a response to a prepare.
	rejection      class = "a rejection, even after a lost response"
	firstRejection class = "a rejection, but only of the first attempt"
	undone         class = "a no vote that is undone"
	turnedAway     class = "a failure that leaves nothing to undo"
	inProgress     class = "repeated while the transaction lasts"
	// These are the classes of a response to a commit or abort.
	lost    class = "damage, because the payment is lost"
	retried class = "retried"
	// These apply to both.
	success class = "a success"
	unknown class = "unknown"
)

// documented is a group of responses from a provider's documentation, and the class that they must have.
type documented struct {
	op        operation
	want      class
	responses []response
}

// each makes a response for every word in a list.
func each(words string, respond func(string) response) (all []response) {
	for word := range strings.FieldsSeq(words) {
		all = append(all, respond(word))
	}
	return all
}

func these(all ...response) []response { return all }

// TestDocumentedErrors checks the manual's registrations against the providers' documented errors.
func TestDocumentedErrors(t *testing.T) {
	tier.From(t, tier.CI)
	for name, groups := range map[string][]documented{
		"stripe": append(stripeCreateErrors(), stripeDeliveryErrors()...), browser: append(stripeRetrieveErrors(), stripeDeliveryErrors()...),
		"paypal": paypalErrors(), "adyen": adyenErrors(), "square": squareErrors(),
	} {
		t.Run(name, func(t *testing.T) {
			e := readExample(t, name, urlOf(name))
			synctest.Test(t, func(t *testing.T) {
				s := newScripted(t, name, e)
				for _, g := range groups {
					for _, r := range g.responses {
						if got := s.classify(g.op, r); got != g.want {
							t.Errorf("%d %s in response to the %s is %q, want %q", r.status, r.onWire().raw, g.op, got, g.want)
						}
					}
				}
			})
		})
	}
}

func TestRejectionReturnsWhatAuthenticationNeeds(t *testing.T) {
	for name, c := range map[string]struct {
		response response
		want     string
	}{
		"stripe": {
			stripeError(402, "card_error", "authentication_required", object{"id": "pi_1", "client_secret": "pi_1_secret"}),
			`{"error": {"code": "authentication_required", "message": "Stripe explains authentication_required", "payment_intent": {"id": "pi_1"}}}`,
		},
		"paypal": {
			reply(422, object{
				"details": []object{{"issue": "PAYER_ACTION_REQUIRED"}},
				"links":   []object{{"rel": "information_link", "href": "/help"}, {"rel": "payer-action", "href": "/approve"}},
			}),
			`{"code": "PAYER_ACTION_REQUIRED", "payer_action": "/approve"}`,
		},
		"adyen": {
			reply(200, object{"resultCode": "IdentifyShopper", "action": object{"type": "threeDS2"}}),
			`{"resultCode": "IdentifyShopper", "action": {"type": "threeDS2"}}`,
		},
	} {
		e := readExample(t, name, urlOf(name))
		synctest.Test(t, func(t *testing.T) {
			_, vote, err := newScripted(t, name, e).prepare(prepare, c.response)
			if err != nil || !reflect.DeepEqual(parse(t, cmp.Or(vote.Values, "{}")), parse(t, c.want)) {
				t.Errorf("%s returned %+v, %v; want the values %s", name, vote, err, c.want)
			}
		})
	}
}

// scripted is a driver whose provider works normally, except that it gives one operation a fixed response.
type scripted struct {
	t        *testing.T
	example  example
	provider *provider
	driver   participants.Participant

	mu sync.Mutex
	// Guarded by mu.
	op       operation
	script   []response // the last one is repeated
	requests map[operation]int
}

func newScripted(t *testing.T, name string, e example) *scripted {
	s := &scripted{t: t, example: e, provider: newProvider(apis[name]())}
	normal, mux := s.provider.handler(), http.NewServeMux()
	for pattern, route := range s.provider.routes {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			if out := s.next(route.op); out == nil {
				normal.ServeHTTP(w, r)
			} else {
				maps.Copy(w.Header(), out.header)
				w.WriteHeader(out.status)
				w.Write(out.raw)
			}
		})
	}
	network := clustertest.NewNetwork()
	listener, err := network.Host(hostOf(name)).Listen(hostOf(name) + ":80")
	if err != nil {
		t.Fatal(err)
	}
	server, client := &http.Server{Handler: mux}, network.Host("client")
	go server.Serve(listener)
	t.Cleanup(func() { server.Close() })
	dial := dialFunc(func(ctx context.Context, _, address string) (net.Conn, error) { return client.Dial(ctx, address) })
	s.driver, err = service.Driver{Dialer: dial}.Open(t.Context(), participants.Registration{Name: name, Config: encode(e.config)}, hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.driver.Close() })
	return s
}

func (s *scripted) next(op operation) *wire {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.requests[op]++
	if op != s.op {
		return nil
	}
	return s.script[min(s.requests[op], len(s.script))-1].onWire()
}

func (s *scripted) count(op operation) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.requests[op]
}

// prepare begins a branch whose requests for op get the responses in script.
func (s *scripted) prepare(op operation, script ...response) (participants.Branch, participants.Vote, error) {
	s.mu.Lock()
	s.op, s.script, s.requests = op, script, map[operation]int{}
	s.mu.Unlock()
	order := scriptedOrder
	if op != prepare {
		order = rand.Text()
	}
	s.provider.confirmInBrowser(order, goodCard)
	b := participants.Branch{
		Cluster: "test", TxID: txn.KeyedID(txn.Owner{}, rand.Text(), txn.Time(time.Now().UnixNano())), Number: 1,
		Payload: s.example.payloadFor(order, goodCard), Journal: &journal{},
	}
	ctx, cancel := context.WithTimeout(s.t.Context(), 15*time.Second)
	defer cancel()
	vote, err := s.driver.Prepare(ctx, b)
	b.Result = vote.Result
	return b, vote, err
}

// scriptedOrder is the order of every branch whose prepare is scripted.
const scriptedOrder = "4716"

func (s *scripted) classify(op operation, r response) class {
	if op == prepare {
		first := s.classifyPrepare(r)
		if first == rejection && s.classifyPrepare(reply(http.StatusGatewayTimeout, nil), r) != rejection {
			return firstRejection
		}
		return first
	}
	b, vote, err := s.prepare(op, r)
	if err != nil || vote.Kind != txn.VoteCommit {
		s.t.Fatalf("the prepare got %+v, %v", vote, err)
	}
	if op == commit {
		err = s.driver.Commit(s.t.Context(), b)
	} else {
		err = s.driver.Abort(s.t.Context(), b)
	}
	damage, damaged := errors.AsType[*participants.Heuristic](err)
	switch {
	case err == nil:
		return success
	case !damaged:
		return retried
	case damage.Receipt == txn.HeuristicAbort:
		return lost
	}
	return unknown
}

func (s *scripted) classifyPrepare(script ...response) class {
	began := time.Now()
	b, vote, failure := s.prepare(prepare, script...)
	switch {
	case failure == nil && vote.Kind == txn.VoteCommit:
		return success
	case failure != nil && time.Since(began) > time.Second:
		return inProgress
	}
	time.Sleep(5 * time.Minute) // The prepare settles.
	err := s.driver.Abort(s.t.Context(), b)
	switch sent := s.count(abort) > 0; {
	case failure == nil && sent:
		return undone
	case err != nil || sent:
		return unknown
	case failure != nil:
		return turnedAway
	}
	return rejection
}
