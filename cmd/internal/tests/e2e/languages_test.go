package e2e

// The programs in transport/examples use only the HTTP API, from four languages. They share one list
// of orders while leaders are killed at protocol steps. Orders are repeated at random, concurrently or
// later, in another language and at another node. Every repetition must get the same response. An order
// must move its money once if it was reported as committed, and not at all otherwise.
//
// The large run:
//
//	go test -run TestTransfersInFourLanguages -timeout 60m -v ./cmd/internal/tests/e2e -orders 10000 -failovers 50

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

var (
	orderCount    = flag.Int("orders", tier.Size(80, 80, 200), "how many `orders` TestTransfersInFourLanguages has")
	failoverCount = flag.Int("failovers", tier.Size(2, 2, 5), "how many leaders it kills")
)

// language describes how to run one example.
type language struct {
	name, needs string // The example can run if the program in needs is installed.
	command     []string
	example     string
}

// languages lists the examples. Under CI, scripts/test-databases.sh installs them, and a missing one
// fails the test. Elsewhere it is skipped, so that working on decree does not require a JDK.
var languages = []language{
	{"Python", "python3", []string{"python3"}, "transfer.py"},
	{"Node", "node", []string{"node"}, "transfer.mjs"},
	// A JRE cannot compile the example. The flags turn off the optimizing compiler for this short run.
	{"Java", "javac", []string{"java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"}, "Transfer.java"},
	{"shell", "curl", []string{"sh"}, "transfer.sh"},
}

const (
	payers = 20
	// meanAmount is the mean amount of an order. The accounts hold slightly less than all orders need, so
	// that some are refused.
	meanAmount = 50
)

// A clerk is a running example, which places one order at a time.
type clerk struct {
	language string
	orders   io.WriteCloser
	answers  *bufio.Reader
	errors   bytes.Buffer // complete once the process has ended
	process  *exec.Cmd
}

// startClerk starts an example whose endpoints are first, followed by the nodes in random order. An
// example retries forever, so it runs beside the nodes and is killed with them at the latest.
func (c *testCluster) startClerk(l language, first ...string) *clerk {
	c.t.Helper()
	path, err := filepath.Abs(filepath.Join("..", "..", "..", "..", "transport", "examples", l.example))
	c.must(err)
	k := &clerk{language: l.name, process: exec.Command(l.command[0], slices.Concat(l.command[1:], []string{path}, first)...)}
	for _, i := range rand.Perm(len(c.Nodes)) {
		k.process.Args = append(k.process.Args, "http://"+c.Nodes[i].HTTP)
	}
	k.process.Dir, err = os.MkdirTemp(filepath.Dir(c.Nodes[0].Dir()), l.name)
	c.must(err)
	k.process.Stderr = &k.errors
	k.orders, err = k.process.StdinPipe()
	c.must(err)
	out, err := k.process.StdoutPipe()
	c.must(err)
	k.answers = bufio.NewReader(out)
	c.must(k.process.Start())
	return k
}

// placeOrder places an order and returns the example's output.
func (k *clerk) placeOrder(o *order) (told string, err error) {
	if _, err := fmt.Fprintln(k.orders, o.key, o.payer, o.payee, o.amount); err != nil {
		return "", err
	}
	line, err := k.answers.ReadString('\n')
	if err != nil {
		return "", errors.Join(err, k.end())
	}
	told, ours := strings.CutPrefix(strings.TrimSpace(line), o.key+" ")
	if !ours {
		return "", fmt.Errorf("it speaks of another order: %s", line)
	}
	if strings.HasPrefix(told, "{") { // Some examples print the JSON response without parsing it.
		return formatResponse(told, o.payer)
	}
	return told, nil
}

// formatResponse formats a JSON response like the examples that parse it.
func formatResponse(answer, payer string) (string, error) {
	var a struct {
		Outcome string
		Results map[string]map[string]string
		Reason  struct{ Detail string }
	}
	if err := json.Unmarshal([]byte(answer), &a); err != nil {
		return "", err
	}
	return a.Outcome + " " + cmp.Or(a.Results["bank-a"][payer], a.Reason.Detail), nil
}

// end waits for the process to exit normally.
func (k *clerk) end() error {
	err := errors.Join(k.orders.Close(), k.process.Wait())
	if err != nil || k.errors.Len() > 0 {
		return fmt.Errorf("%s: %w: %s", k.language, err, k.errors.String())
	}
	return nil
}

// An order has an idempotency key, and may be requested several times.
type order struct {
	key, payer, payee string
	amount            int

	mu   sync.Mutex
	told string // the first response; guarded by mu
}

// answered checks that a response equals all earlier ones.
func (o *order) answered(told string) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.told == "" {
		o.told = told
	}
	if o.told != told {
		return fmt.Errorf("told %q, and before %q", told, o.told)
	}
	return nil
}

// balance returns the payer's balance after the order, if it committed.
func (o *order) balance() (left int, committed bool) {
	text, committed := strings.CutPrefix(o.told, "committed ")
	left, err := strconv.Atoi(text)
	return left, committed && err == nil
}

// requests returns the orders with their repetitions, some soon after the original and some much later.
func requests(orders []*order) []*order {
	type request struct {
		*order
		at int
	}
	var all []request
	for i, o := range orders {
		all = append(all, request{o, i})
		for range rand.N(3) {
			within := 3
			if rand.N(2) == 0 {
				within = len(orders) - i
			}
			all = append(all, request{o, i + rand.N(within)})
		}
	}
	slices.SortStableFunc(all, func(a, b request) int { return cmp.Compare(a.at, b.at) })
	var sorted []*order
	for _, r := range all {
		sorted = append(sorted, r.order)
	}
	return sorted
}

func TestTransfersInFourLanguages(t *testing.T) {
	tier.From(t, tier.Verify)
	t.Parallel()
	c := startCluster(t)
	// A frozen machine accepts connections but never responds.
	frozen, err := net.Listen("tcp", "127.0.0.1:0")
	c.must(err)
	defer frozen.Close()
	var clerks []*clerk
	for _, l := range languages {
		if _, err := exec.LookPath(l.needs); err == nil { // With two clerks, repetitions also race within a language.
			clerks = append(clerks, c.startClerk(l, "http://"+frozen.Addr().String()), c.startClerk(l))
		} else if os.Getenv("CI") != "" {
			t.Fatal(err)
		} else {
			t.Run(l.name, func(t *testing.T) { t.Skipf("NOT TESTED: the example in %s: %v", l.name, err) })
		}
	}
	t.Run("alone", func(t *testing.T) {
		for two := range slices.Chunk(clerks, 2) {
			t.Run(two[0].language, func(t *testing.T) {
				t.Parallel()
				one := *c
				one.t = t
				one.tryOut(two[0])
			})
		}
	})
	if t.Failed() {
		t.FailNow()
	}

	orders := make([]*order, *orderCount)
	deposit := len(orders) * meanAmount * 9 / 10 / payers
	for i := range orders {
		orders[i] = &order{
			key:   fmt.Sprintf("order-%d", i),
			payer: fmt.Sprintf("payer-%d", rand.N(payers)), payee: fmt.Sprintf("payee-%d", rand.N(payers)),
			amount: 1 + rand.N(2*meanAmount),
		}
	}
	for i := range payers {
		c.deposit("bank-a", fmt.Sprintf("payer-%d", i), deposit)
	}

	all := requests(orders)
	start := time.Now()
	c.must(c.trade(clerks, all, *failoverCount))
	t.Logf("%d orders, asked for %d times in %s, while %d leaders were killed", len(orders), len(all), time.Since(start).Round(time.Second), *failoverCount)
	c.audit(orders, deposit)
}

// tryOut runs a fixed series of orders through one clerk, whose first endpoint is frozen.
func (c *testCluster) tryOut(k *clerk) {
	c.t.Helper()
	payer := "customer-of-" + k.language
	c.deposit("bank-a", payer, 100)
	for _, o := range []struct {
		key    string
		amount int
		want   string
	}{
		{"first", 30, "committed 70"},
		{"second", 20, "committed 50"},
		{"first", 30, "committed 70"},
		{"third", 51, fmt.Sprintf("aborted %q: -1 is below the minimum of 0", payer)},
	} {
		told, err := k.placeOrder(&order{key: k.language + "-" + o.key, payer: payer, payee: "shop", amount: o.amount})
		if err != nil || told != o.want {
			c.t.Fatalf("the %s order: told %q (%v), want %q", o.key, told, err, o.want)
		}
	}
	c.check("bank-a", payer, 50)
}

// trade sends all requests through the clerks, kills leaders at even intervals, and returns the first
// error.
func (c *testCluster) trade(clerks []*clerk, requests []*order, failovers int) error {
	ctx, fail := context.WithCancelCause(c.t.Context())
	defer fail(nil)
	work, kill := make(chan *order), make(chan struct{})
	var working sync.WaitGroup
	for _, k := range clerks {
		defer context.AfterFunc(ctx, func() { k.process.Process.Kill() })() // it may be waiting for an answer
		working.Go(func() {
			for o := range work {
				told, err := k.placeOrder(o)
				if err == nil {
					err = o.answered(told)
				}
				if err != nil {
					fail(fmt.Errorf("%s: order %s: %w", k.language, o.key, err))
					return
				}
			}
			if err := k.end(); err != nil {
				fail(err)
			}
		})
	}
	killed := make(chan struct{})
	working.Go(func() {
		defer close(killed)
		for range kill {
			if err := c.killLeader(ctx, steps[rand.N(len(steps))]); err != nil {
				fail(err)
				return
			}
		}
	})
	for i, o := range requests {
		if each := len(requests) / (failovers + 1); i > 0 && i%each == 0 && i/each <= failovers {
			select {
			case kill <- struct{}{}:
			case <-ctx.Done():
			}
		}
		select {
		case work <- o:
		case <-ctx.Done():
		}
	}
	close(work)
	close(kill)
	// The last kill waits for a transaction at its step, and the orders may have run out by then.
	filler := client.Transaction{Branches: []client.Branch{client.JSON("bank-a", add("filler", 1)), client.JSON("bank-b", add("filler", 1))}}
	for waiting := true; waiting; {
		select {
		case <-killed:
			waiting = false
		default:
			_, _ = c.Client.Submit(ctx, filler) // Its outcome does not matter.
		}
	}
	working.Wait()
	return context.Cause(ctx)
}

// steps lists the protocol steps of a committed transaction.
var steps = []string{"after-stage", "after-prepare", "after-votes", "after-decision", "between-deliveries", "after-receipts"}

// killLeader kills the leader while a transaction is at a step, restarts it, and waits for the cluster
// to recover.
func (c *testCluster) killLeader(ctx context.Context, step string) error {
	ctx, cancel := context.WithTimeout(ctx, hangTimeout)
	defer cancel()
	leader, epoch, err := c.holdLeader(ctx, step)
	if err != nil {
		return err
	}
	if err := leader.Kill(); err != nil {
		return err
	}
	c.release(leader, step)
	if err := leader.Start(); err != nil {
		return err
	}
	if _, _, err := c.AwaitLeader(ctx, epoch, nil); err != nil {
		return err
	}
	return poll.Wait(ctx, leader.Name()+" to be ready", func() (bool, error) {
		return ready(ctx, http.DefaultClient, leader), nil
	})
}

// holdLeader holds the leader when a transaction reaches a step, and returns it.
func (c *testCluster) holdLeader(ctx context.Context, step string) (leader *localcluster.Node, epoch uint64, err error) {
	for held := false; !held; {
		if leader, epoch, err = c.AwaitLeader(ctx, epoch, nil); err != nil {
			return nil, 0, err
		}
		if err := os.WriteFile(c.failpoint(leader, step), nil, 0o644); err != nil {
			return nil, 0, err
		}
		err := poll.Wait(ctx, "a transaction to be held "+step, func() (bool, error) {
			_, err := os.Stat(c.failpoint(leader, step+".hit"))
			held = err == nil
			status, err := c.Status(ctx, leader)
			return held || err == nil && status.GetEpoch() > epoch, nil // A slow machine can cause an election.
		})
		if err != nil {
			return nil, 0, err
		}
		if !held {
			c.release(leader, step)
		}
	}
	return leader, epoch, nil
}

// audit compares the balances with the responses.
func (c *testCluster) audit(orders []*order, deposit int) {
	t := c.t
	t.Helper()
	c.nothingPrepared()
	// The list may come from a follower, which learns of the last commits a little later.
	var commits map[string]int
	c.await("every acknowledged commit to be listed", func(ctx context.Context) bool {
		commits = map[string]int{}
		for tx, err := range c.Client.List(ctx, client.Filter{States: []decreev1.State{decreev1.State_STATE_COMMITTED}}) {
			c.must(err)
			commits[tx.GetKey()]++
		}
		return !slices.ContainsFunc(orders, func(o *order) bool {
			_, committed := o.balance()
			return committed && commits[o.key] == 0
		})
	})
	left := map[string]int{}
	paid, received := map[string][]*order{}, map[string]int{}
	var refused []*order
	for _, o := range orders {
		_, committed := o.balance()
		if want := map[bool]int{true: 1}[committed]; commits[o.key] != want {
			t.Errorf("%s was told %q, and has committed %d times", o.key, o.told, commits[o.key])
		}
		if committed {
			paid[o.payer] = append(paid[o.payer], o)
			received[o.payee] += o.amount
		} else {
			refused = append(refused, o)
		}
	}
	// A payer's balance only decreases, so the reported balances are its whole history.
	for payer, its := range paid {
		slices.SortFunc(its, func(a, b *order) int {
			x, _ := a.balance()
			y, _ := b.balance()
			return y - x
		})
		balance := deposit
		for _, o := range its {
			balance -= o.amount
			if told, _ := o.balance(); told != balance {
				t.Fatalf("%s has %d after %s, which was told %q", payer, balance, o.key, o.told)
			}
		}
		c.check("bank-a", payer, balance)
		left[payer] = balance
	}
	for _, o := range refused {
		if balance, ok := left[o.payer]; !strings.HasSuffix(o.told, "is below the minimum of 0") || ok && balance >= o.amount {
			t.Errorf("%s, for %d, was told %q, and %s has %d", o.key, o.amount, o.told, o.payer, balance)
		}
	}
	for payee, sum := range received {
		c.check("bank-b", payee, sum)
	}
	t.Logf("%d orders committed once each, %d refused", len(orders)-len(refused), len(refused))
}
