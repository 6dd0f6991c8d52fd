package orm

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/proxy"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/participants/participanttest/transcript"
	"github.com/decree-tx/decree/transport/client"
)

// TestSpringExample kills the example when one database has committed and the other has not, and
// never starts it again. Narayana's log goes with the process, as it does in a pod without a volume.
func TestSpringExample(t *testing.T) {
	tier.From(t, tier.Verify)
	t.Parallel()
	skipIfEmpty(t, stacks("spring-data-jpa"))
	for _, manager := range []string{"decree", "narayana"} {
		t.Run(manager, func(t *testing.T) {
			jar := installed.buildSpringShop(t, manager)
			links, dropper := proxy.New(t), &commitDropper{}
			links.SetFilter(dropper.filter)
			w := startWorld(t, databases.Postgres, localcluster.Config{Nodes: 1, Proxy: links.Proxy})
			shop := startSpringShop(t, w, jar, nil)
			if manager == "decree" {
				testSpringCheckout(t, w, shop)
			}
			oldOrders, oldInvoices := w.orders.count(t, "orders"), w.billing.count(t, "invoice")
			wantRows := func(want ...int64) error {
				got := []int64{w.orders.count(t, "orders") - oldOrders, w.billing.count(t, "invoice") - oldInvoices}
				if slices.Sort(got); !slices.Equal(got, want) {
					return fmt.Errorf("the databases have %d rows, want %d", got, want)
				}
				return nil
			}
			check(t, shop.post("/orders", 250))
			if err := shop.post("/orders", -1); err == nil {
				t.Error("an order with an invalid invoice succeeded")
			}
			check(t, wantRows(1, 1))

			dropper.armed.Store(true)
			response := make(chan error, 1)
			go func() { response <- shop.post("/orders", 250) }()
			eventually(t, "the first of the two commits", func() error { return wantRows(1, 2) })
			shop.kill()
			<-response
			dropper.armed.Store(false)

			if manager == "decree" {
				eventually(t, "decree to finish the transaction", func() error { return wantRows(2, 2) })
				w.settle(t)
			} else {
				check(t, wantRows(1, 2))
				equal(t, "the branches that stay prepared", len(w.orders.prepared(t))+len(w.billing.prepared(t)), 1)
			}
		})
	}
}

// testSpringCheckout runs the manual's recipe for a key and labels.
func testSpringCheckout(t *testing.T, w *world, shop *springShop) {
	check(t, shop.post("/carts/7/order", 250))
	check(t, shop.post("/carts/7/order", 250))
	equal(t, "the orders after a repeated request", w.orders.count(t, "orders"), 1)
	if err := shop.post("/carts/8/order", -1); err == nil {
		t.Error("a cart with an invalid invoice was ordered")
	}
	check(t, shop.post("/samples", 0)) // It is a local transaction, so decree does not record it.
	check(t, shop.post("/orders", 250))
	var got []string
	for tx, err := range w.cluster.Client.List(t.Context(), client.Filter{}) {
		check(t, err)
		got = append(got, fmt.Sprint(tx.GetLabels()))
	}
	slices.Sort(got)
	equal(t, "the labels of the transactions", got, []string{
		"map[app:shop cart:7 order:1 route:POST /carts/{id}/order]",
		"map[app:shop cart:8 route:POST /carts/{id}/order]",
		"map[app:shop route:POST /orders]",
	})
}

// A commitDropper, while it is armed, lets one COMMIT PREPARED through and discards the others.
type commitDropper struct{ armed, passed atomic.Bool }

func (d *commitDropper) filter(ctx context.Context, c proxy.Chunk) proxy.Action {
	if c.Request && d.armed.Load() && bytes.Contains(c.Data, []byte("COMMIT PREPARED")) && d.passed.Swap(true) {
		_ = poll.Wait(ctx, "the application's death", func() (bool, error) { return !d.armed.Load(), nil })
		return proxy.Close
	}
	return proxy.Forward
}

func (d *database) count(t testing.TB, table string) (n int64) {
	t.Helper()
	check(t, d.admin.QueryRowContext(t.Context(), "SELECT count(*) FROM "+table).Scan(&n))
	return n
}

// buildSpringShop builds the example outside the checkout with one of its Maven profiles, and returns the jar.
func (in *installation) buildSpringShop(t testing.TB, manager string) string {
	java, dir := must(t, in.java), t.TempDir()
	check(t, in.copy(javaLibrary+"/example", dir))
	check(t, maven(dir, java.env, "package", "-P", manager))
	return filepath.Join(dir, "target", manager, "shop.jar")
}

// A springShop is the example's process.
type springShop struct {
	url    string
	client http.Client
	kill   func()
}

func (w *world) jdbcURL(t testing.TB, d *database) string {
	if d.server.Engine() == databases.MariaDB {
		return fmt.Sprintf("jdbc:mariadb://%s/%s?user=app&password=secret", w.reach(t, d.address), d.name)
	}
	return fmt.Sprintf("jdbc:postgresql://%s/%s?user=app&password=secret&sslmode=disable", w.reach(t, d.address), d.name)
}

// startSpringShop waits until the example reports that it is healthy. env overrides the usual variables.
func startSpringShop(t testing.TB, w *world, jar string, env []string, args ...string) *springShop {
	address := ports.ForTest(t)
	cmd := exec.Command("env", append([]string{"java", "-jar", jar, "--server.address=127.0.0.1", fmt.Sprint("--server.port=", port(t, address))}, args...)...)
	output := &transcript.Buffer{}
	cmd.Dir, cmd.Stdout, cmd.Stderr = t.TempDir(), output, output
	cmd.Env = slices.Concat(localcluster.Environment(), must(t, installed.java).env, w.newProgram(t, stack{}, false).env,
		[]string{"ORDERS_URL=" + w.jdbcURL(t, w.orders), "BILLING_URL=" + w.jdbcURL(t, w.billing)}, env)
	check(t, cmd.Start())
	exited := make(chan struct{})
	go func() {
		defer close(exited)
		_ = cmd.Wait() // An early exit is reported below.
	}()
	s := &springShop{url: "http://" + address, client: http.Client{Timeout: poll.Timeout, Transport: &http.Transport{MaxIdleConnsPerHost: 64}}}
	s.kill = func() {
		_ = cmd.Process.Kill() // it may have exited
		<-exited
	}
	t.Cleanup(func() {
		s.kill()
		if t.Failed() {
			t.Log(output)
		}
	})
	ctx, cancel := context.WithTimeout(t.Context(), startTimeout)
	defer cancel()
	var unhealthy error
	err := poll.Wait(ctx, "the example to be healthy", func() (bool, error) {
		select {
		case <-exited:
			return false, errors.New("the example exited")
		default:
		}
		unhealthy = wantOK(s.client.Get(s.url + "/actuator/health"))
		return unhealthy == nil, nil
	})
	check(t, errors.Join(err, unhealthy))
	return s
}

func (s *springShop) post(path string, cents int) error {
	return wantOK(s.client.Post(s.url+path, "application/json", strings.NewReader(fmt.Sprintf(`{"item": "tea", "cents": %d}`, cents))))
}

func wantOK(response *http.Response, err error) error {
	if err != nil {
		return err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", response.Status, body)
	}
	return err
}
