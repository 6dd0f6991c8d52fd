package providertest

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest/testseed"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

var (
	seedFlag   = flag.Uint64("providers.seed", testseed.Get(), "seed of the first round of TestRandomProviders")
	ordersFlag = flag.Int("providers.orders", tier.Size(1000, 1000, 10_000, 100_000), "number of orders in TestRandomProviders")
)

// roundOrders limits the orders on one cluster, whose disks and ledgers are in memory.
const roundOrders = 2500

// The providers' times are scaled down, so that keys expire during a run.
const (
	orderInterval = 10 * time.Millisecond
	scaledKeys    = 40 * time.Second
	slowRequest   = 3 * time.Second
	settlesWithin = 6 * time.Second
	maxLatency    = 200 * time.Millisecond
	scaledTimes   = `{"keeps_keys": "40s", "timeout": "2s", "settles_within": "6s", "give_up_after": "20s"}`
)

const (
	// withLookup finds a PaymentIntent whose ID is unknown.
	withLookup = `{"lookup": {"get": "/v1/payment_intents/search?query=metadata%5B%27decree_key%27%5D%3A%27{{prepare_key}}%27",
		"no_if": "status == 200 && body.data == []", "ok_if": "type(body.data) == list", "values": {"id": "body.data[0].id"}}}`
	// chargeAndRefund takes the money in the prepare, and refunds it on abort.
	chargeAndRefund = `{"prepare": {"form": {"capture_method": null}, "expect": {"status": "succeeded"}, "ok_if": null}, "commit": null,
		"abort": {"post": "/v1/refunds", "form": {"payment_intent": "{{result.id}}"}, "expect": {"status": "succeeded"},
		"gone_if": "body.error.code == 'charge_already_refunded'"}}`
	last    = `{"prepare_last": true}`
	notLast = `{"prepare_last": null}`
)

// shape is a registration from the manual or a generic one, and its variations as merge patches.
type shape struct {
	name, example string
	patches       []string
}

var shapes = []shape{
	{"stripe", "stripe", nil},
	{"stripe-lookup", "stripe", []string{withLookup, notLast}},
	{"stripe-refund", "stripe", []string{chargeAndRefund, notLast}},
	{"stripe-refund-lookup", "stripe", []string{chargeAndRefund, withLookup}},
	{"stripe-browser", browser, nil},
	{"stripe-browser-last", browser, []string{last}},
	{"paypal", "paypal", nil},
	{"adyen", "adyen", nil},
	{"square", "square", nil},
	{"by-key", "by-key", nil},
	{"by-key-last", "by-key", []string{last}},
	{"graphql", "graphql", nil},
	{"graphql-last", "graphql", []string{last}},
	{"processing", "processing", nil},
	{"processing-last", "processing", []string{last}},
	{"credit", "credit", nil},
	{"credit-last", "credit", []string{last}},
}

func (s shape) read(t *testing.T) (e example) {
	if config, ok := generic[s.example]; ok {
		e.config = merge(parse(t, config), object{"url": urlOf(s.name), "insecure": true, "headers": object{txidHeader: "{{txid}}"}})
		e.payload = object{"card": goodCard}
	} else {
		e = readExample(t, s.example, urlOf(s.name))
	}
	for _, patch := range append([]string{scaledTimes}, s.patches...) {
		e.config = merge(e.config, parse(t, patch))
	}
	return e
}

// faultRates are per thousand requests, including retries, lookups and undos.
var faultRates = []struct {
	fault fault
	rate  int
}{{lostRequest, 15}, {lostAnswer, 30}, {errorBefore, 8}, {errorAfter, 8}, {throttled, 30}, {slow, 20}, {keyExpires, 4}, {holdExpires, 40}, {arbitrary, 200}}

// TestRandomProviders sends orders to providers that fail at random and give arbitrary
// responses, while leaders fail and registrations change. Each order must be captured
// exactly once, or leave nothing behind, or be flagged for an operator. The seed fixes
// the orders and the sequence of faults, but not how goroutines interleave.
func TestRandomProviders(t *testing.T) {
	tier.From(t, tier.CI)
	seed, orders := *seedFlag, *ordersFlag
	fmt.Printf("TestRandomProviders: -providers.seed=%d -providers.orders=%d\n", seed, orders) // A panic would lose t.Log.
	var mu sync.Mutex
	total := map[string]int{}
	t.Cleanup(func() {
		if !t.Failed() { // A failed round has no tally, and the missing cases would hide its error.
			checkCoverage(t, total)
		}
	})
	for left := orders; left > 0; left, seed = left-roundOrders, seed+1 {
		seed := seed
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			t.Parallel()
			tally := runRound(t, seed, min(left, roundOrders))
			mu.Lock()
			defer mu.Unlock()
			for name, n := range tally {
				total[name] += n
			}
		})
	}
}

// runRound sends orders through a new cluster, audits them, and returns how often each case occurred.
func runRound(t *testing.T, seed uint64, orders int) map[string]int {
	s := &shop{examples: map[string]example{}, answers: map[string][]coordinator.Result{}, tally: map[string]int{}}
	for _, shape := range shapes {
		s.examples[shape.name] = shape.read(t)
	}
	synctest.Test(t, func(t *testing.T) {
		providers := map[string]*provider{}
		for i, shape := range shapes {
			providers[shape.name] = randomProvider(shape.example, rand.New(rand.NewPCG(seed, uint64(i))))
		}
		s.world = newWorld(t, seed, 3, providers)
		for _, shape := range shapes {
			s.register(shape.name, "service", s.examples[shape.name].config)
		}
		var clients sync.WaitGroup
		rng := rand.New(rand.NewPCG(seed, 100))
		for i := range orders {
			o := drawOrder(rng, i)
			s.orders = append(s.orders, o)
			clients.Go(func() { s.place(o) })
		}
		duration := time.Duration(orders) * orderInterval
		for i, shape := range shapes {
			clients.Go(func() { s.revise(shape.name, rand.New(rand.NewPCG(seed, uint64(200+i))), duration) })
		}
		s.disturb(rng, duration)
		clients.Wait()
		if open := s.settle(time.Hour); len(open) > 0 {
			t.Errorf("%d transactions never finished, such as %+v", len(open), open[0])
		}
		time.Sleep(settlesWithin)
		s.audit()
	})
	return s.tally
}

func randomProvider(name string, rng *rand.Rand) *provider {
	p := newProvider(apis[name]())
	p.keepsKeys, p.slowBy = scaledKeys, slowRequest
	// A delayed request takes effect almost as late as settles_within allows.
	p.chaos = &chaos{rng: rng, maxDelay: settlesWithin - p.lag - 2*maxLatency, tally: map[string]int{}}
	for _, r := range []response{p.unauthorized, p.throttled, p.inProgress, p.keyReused, p.serverError} {
		p.chaos.remember(r.onWire(), anyTx)
	}
	p.latency = func() time.Duration { return between(rng, 5*time.Millisecond, maxLatency) }
	p.draw = func(op operation) fault {
		n := rng.IntN(1000)
		for _, r := range faultRates {
			if n -= r.rate; n >= 0 {
				continue
			}
			// Adyen does not identify an expired authorization in its response.
			if r.fault == holdExpires && (op != commit || name == "adyen") {
				break
			}
			return r.fault
		}
		return noFault
	}
	return p
}

func between(rng *rand.Rand, least, most time.Duration) time.Duration {
	return least + time.Duration(rng.Int64N(int64(most-least)))
}

type order struct {
	key, participant, card string
	inBrowser              bool // the payment exists before the transaction
	at                     time.Duration
	stock                  stockAnswer
}

func drawOrder(rng *rand.Rand, i int) order {
	shape := pick(rng, shapes...)
	o := order{
		key: fmt.Sprint("order-", i), participant: shape.name, inBrowser: shape.example == browser, card: goodCard,
		at:    time.Duration(i) * orderInterval,
		stock: stockAnswer{pick(rng, inStock, inStock, inStock, soldOut, contended), between(rng, 0, 300*time.Millisecond)},
	}
	if rng.IntN(8) == 0 {
		o.card = pick(rng, declinedCard, declinedCard, shortCard, foreignCard, strangersCard)
	}
	if _, anyAmount := generic[shape.example]; o.card != declinedCard && (anyAmount || slices.Contains(shape.patches, chargeAndRefund)) ||
		o.card == strangersCard && !o.inBrowser {
		o.card = goodCard
	}
	return o
}

// shop is a world with clients.
type shop struct {
	*world
	examples  map[string]example // by participant
	orders    []order
	answers   map[string][]coordinator.Result // guarded by mu; by order
	tally     map[string]int                  // owned by the test's goroutine
	revisions atomic.Int32
}

// place submits an order, and repeats it with the same key while decree says to.
func (s *shop) place(o order) {
	time.Sleep(o.at)
	payload := s.examples[o.participant].payloadFor(o.key, o.card)
	if o.inBrowser {
		s.providers[o.participant].confirmInBrowser(o.key, o.card)
	}
	repeats := s.preparesLast(o) // A client may repeat even a final outcome, which must not reach the card again.
	for range 8 {
		r, err := s.submit(o.key, o.participant, payload, o.stock, coordinator.WaitDelivery)
		switch {
		case err == nil:
			s.mu.Lock()
			s.answers[o.key] = append(s.answers[o.key], r)
			s.mu.Unlock()
			tx := r.Transaction
			if r.Delivered && tx.Damage() == txn.ReceiptNone {
				s.checkClean("was reported to the client as", o, tx)
			}
			if tx.Decision() == txn.Commit || !tx.Reason.MayRetry() || tx.Damage() != txn.ReceiptNone {
				if tx.Decision() == txn.Commit || !repeats {
					return
				}
				repeats = false
			}
		case errors.Is(err, coordinator.ErrInvalid):
			s.t.Errorf("%s: %v", o.key, err)
			return
		}
		time.Sleep(time.Second)
	}
}

func (s *shop) preparesLast(o order) bool {
	return s.examples[o.participant].config["prepare_last"] == true
}

// disturb replaces the leader again and again. In between, it takes providers down.
func (s *shop) disturb(rng *rand.Rand, d time.Duration) {
	for round, end := 0, time.Now().Add(d); time.Now().Before(end); round++ {
		time.Sleep(between(rng, 500*time.Millisecond, 2*time.Second))
		s.providers[shapes[rng.IntN(len(shapes))].name].goDown(between(rng, 500*time.Millisecond, 2*time.Second))
		m, before := s.leader()
		epoch := before.Machine.Cluster().Epoch
		switch round % 3 {
		case 0:
			s.crash(m)
			time.Sleep(between(rng, 0, time.Second))
			s.start(m)
		case 1: // The old leader can still reach the providers.
			for _, other := range s.members {
				s.network.CutBoth(m.id, other.id)
			}
			time.Sleep(between(rng, time.Second, 2*time.Second))
			s.network.Heal()
		case 2:
			ctx, cancel := context.WithTimeout(context.Background(), 500*time.Millisecond)
			s.stop(ctx, m)
			cancel()
			s.crash(m)
			s.start(m)
		}
		if _, after := s.leader(); after.Machine.Cluster().Epoch > epoch {
			s.tally["failovers"]++
		}
	}
}

// revise changes the prepare request in a registration every few seconds.
func (s *shop) revise(name string, rng *rand.Rand, d time.Duration) {
	config, content := s.examples[name].config, "body"
	if prepare := config["prepare"].(object); prepare["form"] != nil {
		content = "form"
	} else if prepare["get"] != nil {
		content = "headers"
	}
	for revision, end := 1, time.Now().Add(d); time.Now().Before(end); revision++ {
		time.Sleep(between(rng, 2*time.Second, 10*time.Second))
		s.register(name, "service", merge(config, object{"prepare": object{content: object{"description": fmt.Sprint("revision ", revision)}}}))
		s.revisions.Add(1)
	}
}
