package e2e

// The examples of transport/examples, at work: programs in four languages that know nothing
// of decree but its HTTP API. All of them carry out one list of orders at once, while leaders
// are killed (kill -9) at steps of the protocol. Each order is repeated at random: side by
// side or after its answer, in another language, at another node. What is held:
//
//   - every repetition is told the same;
//   - an order that was told as committed moved its money once, and any other moved none.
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

	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

var (
	orderCount    = flag.Int("orders", 80, "how many `orders` TestTransfersInFourLanguages has")
	failoverCount = flag.Int("failovers", 2, "how many leaders it kills")
)

// language is one that an example is written in.
type language struct {
	name, needs string // needs is the program that shows that the example can run
	command     []string
	example     string
}

// languages are those of the examples. Where CI lacks one, scripts/test-databases.sh installs it,
// and one that is missing all the same fails the test. Elsewhere it is skipped: nobody needs a
// JDK to work on decree.
var languages = []language{
	{"Python", "python3", []string{"python3"}, "transfer.py"},
	{"Node", "node", []string{"node"}, "transfer.mjs"},
	// A JRE compiles nothing. The flags spare the short run the JVM's second compiler.
	{"Java", "javac", []string{"java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"}, "Transfer.java"},
	{"shell", "curl", []string{"sh"}, "transfer.sh"},
}

const (
	payers = 20
	// meanAmount is that of an order. The accounts have a little less than all orders ask
	// for, so that some are refused.
	meanAmount = 50
)

// clerk is a process of an example. It carries out one order at a time.
type clerk struct {
	language string
	orders   io.WriteCloser
	answers  *bufio.Reader
	errors   bytes.Buffer // complete once the process has ended
	process  *exec.Cmd
}

// startClerk starts an example that asks first, where there is one, and then the nodes in an
// order of its own. An example asks for ever: it works beside the nodes, so that it ends with
// them at the latest.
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

// carryOut has an order carried out, and returns what the example tells of it.
func (k *clerk) carryOut(o *order) (told string, err error) {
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
	if strings.HasPrefix(told, "{") { // not every language reads JSON
		return inWords(told, o.payer)
	}
	return told, nil
}

// inWords tells of an answer what the examples do that read it themselves.
func inWords(answer, payer string) (string, error) {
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

// end lets the process end by itself.
func (k *clerk) end() error {
	err := errors.Join(k.orders.Close(), k.process.Wait())
	if err != nil || k.errors.Len() > 0 {
		return fmt.Errorf("%s: %w: %s", k.language, err, k.errors.String())
	}
	return nil
}

// order is one that is asked for under a key, and as often as it is repeated.
type order struct {
	key, payer, payee string
	amount            int

	mu   sync.Mutex
	told string // with the first answer; guarded by mu
}

// answered holds that an answer is the same as all before it.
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

// balance is the payer's after the order, which was committed.
func (o *order) balance() (left int, committed bool) {
	text, committed := strings.CutPrefix(o.told, "committed ")
	left, err := strconv.Atoi(text)
	return left, committed && err == nil
}

// requests are the orders with their repetitions, some close to one another, and some late.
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
	t.Parallel()
	c := startCluster(t)
	// A frozen machine takes connections, and answers nothing.
	frozen, err := net.Listen("tcp", "127.0.0.1:0")
	c.must(err)
	defer frozen.Close()
	var clerks []*clerk
	for _, l := range languages {
		if _, err := exec.LookPath(l.needs); err == nil { // two: repetitions meet in one language as well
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

// tryOut is the story of one clerk, whose first node is frozen.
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
		told, err := k.carryOut(&order{key: k.language + "-" + o.key, payer: payer, payee: "shop", amount: o.amount})
		if err != nil || told != o.want {
			c.t.Fatalf("the %s order: told %q (%v), want %q", o.key, told, err, o.want)
		}
	}
	c.check("bank-a", payer, 50)
}

// trade has the clerks carry out all requests, while leaders are killed at even distances. It
// returns the first fault.
func (c *testCluster) trade(clerks []*clerk, requests []*order, failovers int) error {
	ctx, fail := context.WithCancelCause(c.t.Context())
	defer fail(nil)
	work, kill := make(chan *order), make(chan struct{})
	var working sync.WaitGroup
	for _, k := range clerks {
		defer context.AfterFunc(ctx, func() { k.process.Process.Kill() })() // it may be waiting for an answer
		working.Go(func() {
			for o := range work {
				told, err := k.carryOut(o)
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

// steps of the protocol that a committed transaction passes.
var steps = []string{"after-stage", "after-prepare", "after-votes", "after-decision", "between-deliveries", "after-receipts"}

// killLeader kills the leader while it has a transaction at a step, starts it again, and returns
// once the cluster is whole.
func (c *testCluster) killLeader(ctx context.Context, step string) error {
	ctx, cancel := context.WithTimeout(ctx, patience)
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

// holdLeader returns the leader once it has a transaction at a step, where it stays.
func (c *testCluster) holdLeader(ctx context.Context, step string) (leader *testcluster.Node, epoch uint64, err error) {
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
			return held || err == nil && status.GetEpoch() > epoch, nil // on a slow machine another may lead by itself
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

// audit holds the accounts against what was told.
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
	// A payer's balance only falls: the balances that were told are its whole history.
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
