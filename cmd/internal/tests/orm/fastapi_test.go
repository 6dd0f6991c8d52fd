package orm

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/participants/participanttest/transcript"
)

// TestFastAPIExample keeps 200 checkouts in progress in one process while the leader is killed. They
// compete for twenty rows of stock, and one product sells out.
//
// It does not run in parallel. With a small share of the processor, the checkouts would spend their
// timeouts in the queue for the example's ten connections.
func TestFastAPIExample(t *testing.T) {
	tier.From(t, tier.Verify)
	skipIfEmpty(t, stacks("sqlalchemy-async"))
	const shoppers, products, plenty, scarce = 200, 20, 1_000_000, 5
	failovers := tier.Size(1, 1, 2, 10)
	w := newWorld(t, databases.Postgres)
	shop := startShop(t, w)
	_, err := w.orders.admin.ExecContext(t.Context(), fmt.Sprintf(
		"INSERT INTO product SELECT 'tea-' || n, 100 + n, CASE n WHEN 0 THEN %d ELSE %d END FROM generate_series(0, %d) n", scarce, plenty, products-1))
	check(t, err)

	queue := make(chan int)
	var mu sync.Mutex
	sold := map[int64]int64{} // the price of each order that a response named; guarded by mu
	var workers sync.WaitGroup
	for range shoppers {
		workers.Go(func() {
			for n := range queue {
				key, product := fmt.Sprint(n), fmt.Sprint("tea-", n%products)
				order := shop.buy(t, key, product)
				if order == 0 {
					if n%products != 0 {
						t.Errorf("checkout %d of %s failed", n, product)
					}
					continue
				}
				if n%7 == 0 {
					equal(t, "the order of a repeated key", shop.buy(t, key, product), order)
				}
				mu.Lock()
				if sold[order] != 0 {
					t.Errorf("two keys got order %d", order)
				}
				sold[order] = int64(100 + n%products)
				mu.Unlock()
			}
		})
	}
	finish := sync.OnceFunc(func() { close(queue); workers.Wait() })
	defer finish()
	next := 0
	place := func(count int) {
		for ; count > 0; count-- {
			queue <- next
			next++
		}
	}
	// The queue has no buffer, so a shopper takes a checkout only after finishing the previous one.
	place(shoppers)
	for range failovers {
		place(shoppers / 2)
		w.killLeader(t, func() { place(shoppers / 2) })
	}
	finish()
	w.settle(t)

	for query, d := range map[string]*database{
		"SELECT id, cents FROM orders JOIN product ON product = name": w.orders,
		"SELECT order_id, cents FROM invoice":                         w.billing,
	} {
		if got := d.pairs(t, query); !maps.Equal(got, sold) {
			t.Errorf("%s has %v, but the responses named %v", d.name, got, sold)
		}
	}
	equal(t, "the units in stock or ordered, by what is left of the scarce product", w.orders.pairs(t,
		"SELECT min(available), sum(available) + (SELECT count(*) FROM orders) FROM product"), map[int64]int64{0: scarce + (products-1)*plenty})
	t.Logf("%d checkouts through %d failovers: %d orders, %d responses with 503", next, failovers, len(sold), shop.unavailable.Load())
}

// A shop is the example's process.
type shop struct {
	url         string
	client      http.Client
	unavailable atomic.Int64
}

func startShop(t *testing.T, w *world) *shop {
	python, address := must(t, installed.python), ports.ForTest(t)
	cmd := exec.Command(python.args[0], "-m", "uvicorn", "checkout:app", "--no-access-log", "--port", fmt.Sprint(port(t, address)))
	output := &transcript.Buffer{}
	cmd.Dir, cmd.Stdout, cmd.Stderr = installed.source(pythonLibrary+"/examples"), output, output
	cmd.Env = slices.Concat(localcluster.Environment(), python.env, w.newProgram(t, stack{}, false).env)
	check(t, cmd.Start())
	t.Cleanup(func() {
		_ = cmd.Process.Kill() // it may have exited
		_ = cmd.Wait()
		if t.Failed() {
			t.Log(output)
		}
	})
	// uvicorn closes idle connections, and a POST on one that it is closing would fail.
	s := &shop{url: "http://" + address, client: http.Client{Timeout: poll.Timeout, Transport: &http.Transport{DisableKeepAlives: true}}}
	poll.NoError(t, "the example to listen", func() error {
		response, err := s.client.Get(s.url)
		if err != nil {
			return err
		}
		return response.Body.Close()
	})
	return s
}

// buy repeats a checkout until it has an outcome, and returns the order's ID, or 0 if there is no order.
func (s *shop) buy(t *testing.T, key, product string) int64 {
	for !t.Failed() {
		status, body, err := s.post(key, product)
		var created struct{ Order int64 }
		switch {
		case status == http.StatusServiceUnavailable:
			s.unavailable.Add(1)
		case status == http.StatusConflict:
			return 0
		case status == http.StatusCreated && json.Unmarshal(body, &created) == nil:
			return created.Order
		default:
			t.Errorf("checkout %s: status %d, body %q, error %v", key, status, body, err)
		}
	}
	return 0
}

func (s *shop) post(key, product string) (status int, body []byte, err error) {
	r, err := http.NewRequest(http.MethodPost, s.url+"/checkouts", strings.NewReader(fmt.Sprintf(`{"product":%q}`, product)))
	if err != nil {
		return 0, nil, err
	}
	r.Header = http.Header{"Content-Type": {"application/json"}, "Idempotency-Key": {key}}
	response, err := s.client.Do(r)
	if err != nil {
		return 0, nil, err
	}
	body, err = io.ReadAll(response.Body)
	return response.StatusCode, body, errors.Join(err, response.Body.Close())
}

// pairs returns the rows of a query that has two integer columns.
func (d *database) pairs(t testing.TB, query string) map[int64]int64 {
	t.Helper()
	rows, err := d.admin.QueryContext(t.Context(), query)
	check(t, err)
	pairs := map[int64]int64{}
	for rows.Next() {
		var key, value int64
		check(t, rows.Scan(&key, &value))
		pairs[key] = value
	}
	check(t, errors.Join(rows.Err(), rows.Close()))
	return pairs
}
