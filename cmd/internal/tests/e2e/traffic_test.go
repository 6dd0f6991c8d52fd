package e2e

// These fixtures run every kind of client while tests restart and upgrade nodes, and record the
// commits.

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials/insecure"
	_ "google.golang.org/grpc/health" // enables client-side health checks
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

// traffic is a set of running clients. Each transaction adds a new key to both banks, so it has no
// conflict and must commit.
type traffic struct {
	c    *testCluster
	stop context.CancelFunc
	work sync.WaitGroup

	mu        sync.Mutex
	committed map[string][]string // keys by kind of client; guarded by mu
	answered  map[string]int      // calls of the ordinary gRPC client, by node; guarded by mu
}

// streamers is the number of concurrent SDK clients, which share a stream.
const streamers = 24

// startTraffic starts the clients and waits until each has committed.
func (c *testCluster) startTraffic() *traffic {
	c.t.Helper()
	c.nothingPrepared() // This waits until the banks are reachable.
	ctx, stop := context.WithCancel(c.t.Context())
	w := &traffic{c: c, stop: stop, committed: map[string][]string{}, answered: map[string]int{}}
	for i := range streamers {
		wait := client.Wait(i % 2) // until the delivery, or the decision
		w.client(ctx, fmt.Sprintf("sdk-%d", i), func(ctx context.Context, key string) error {
			return c.submit(ctx, c.Client, key, wait)
		})
	}
	w.client(ctx, "interactive", c.interactive)
	for _, s := range c.Nodes {
		only := c.at(s) // This client waits for its node, which forwards to the leader.
		w.client(ctx, "sdk-at-"+s.Name(), func(ctx context.Context, key string) error {
			return c.submit(ctx, only, key, client.WaitDelivery)
		})
	}
	conn := c.ordinaryGRPC()
	w.client(ctx, "grpc", func(ctx context.Context, key string) error { return w.call(ctx, conn, key) })
	if c.Nodes[0].HTTP != "" {
		w.client(ctx, "http", c.balancedHTTP())
	}
	c.t.Cleanup(w.end) // The clients stop before their connections close.
	w.progress()
	return w
}

// call submits a transaction with the ordinary gRPC client.
func (w *traffic) call(ctx context.Context, conn *grpc.ClientConn, key string) error {
	var at peer.Peer
	answer, err := decreev1.NewTransactionsClient(conn).Submit(ctx, w.c.request(key), grpc.Peer(&at))
	switch {
	case err != nil:
		return err
	case answer.GetResult().GetOutcome() != decreev1.Outcome_OUTCOME_COMMITTED:
		return fmt.Errorf("the outcome is %s", answer.GetResult().GetOutcome())
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.answered[at.Addr.String()]++
	return nil
}

// found waits until a node has answered a new request from the ordinary gRPC client. Until then the
// client may consider the node down, so the next node must not be stopped.
func (w *traffic) found(s *localcluster.Node) {
	w.c.t.Helper()
	count := func() int {
		w.mu.Lock()
		defer w.mu.Unlock()
		return w.answered[s.Endpoint]
	}
	before := count()
	w.c.await("a client to find "+s.Name(), func(context.Context) bool { return count() > before+1 || w.c.t.Failed() })
}

// client submits transactions in sequence until ctx ends, and lets the last one finish.
func (w *traffic) client(ctx context.Context, name string, submit func(ctx context.Context, key string) error) {
	w.mu.Lock()
	w.committed[name] = nil
	w.mu.Unlock()
	w.work.Go(func() {
		for n := 0; ctx.Err() == nil; n++ {
			key := fmt.Sprintf("%s/%d", name, n)
			within, cancel := context.WithTimeout(context.WithoutCancel(ctx), hangTimeout)
			err := submit(within, key)
			cancel()
			if err != nil {
				w.c.t.Errorf("%s: %v", key, err)
				return
			}
			w.mu.Lock()
			w.committed[name] = append(w.committed[name], key)
			w.mu.Unlock()
		}
	})
}

// progress returns once every client has committed something that it began after
// the call.
func (w *traffic) progress() {
	w.c.t.Helper()
	before := w.counts()
	w.c.await("progress of every client", func(context.Context) bool {
		if w.c.t.Failed() {
			w.c.t.FailNow()
		}
		for name, n := range w.counts() {
			if n < before[name]+2 { // the first may have begun earlier
				return false
			}
		}
		return true
	})
}

func (w *traffic) counts() map[string]int {
	w.mu.Lock()
	defer w.mu.Unlock()
	counts := make(map[string]int, len(w.committed))
	for name, keys := range w.committed {
		counts[name] = len(keys)
	}
	return counts
}

// end stops the clients and waits for them.
func (w *traffic) end() {
	w.stop()
	w.work.Wait()
}

// audit stops the traffic, and checks that both banks applied each reported commit once and have
// nothing prepared.
func (w *traffic) audit() {
	w.c.t.Helper()
	w.end()
	w.c.nothingPrepared()
	total := 0
	for _, keys := range w.committed {
		total += len(keys)
		w.c.holdsOnce(keys)
	}
	w.c.t.Logf("%d transactions, each told as committed and found once in both banks: %v", total, w.counts())
}

// auditBatch is how many keys a transaction of the audit looks at.
const auditBatch = 500

// holdsOnce checks that every key has the value 1 in both banks.
func (c *testCluster) holdsOnce(keys []string) {
	c.t.Helper()
	for len(keys) > 0 {
		n := min(len(keys), auditBatch)
		var ops []any
		for _, key := range keys[:n] {
			ops = append(ops, map[string]any{"op": "check", "key": key, "min": 1, "max": 1})
		}
		checks := map[string]any{"ops": ops}
		c.mustCommit(client.JSON("bank-a", checks), client.JSON("bank-b", checks))
		keys = keys[n:]
	}
}

func (c *testCluster) submit(ctx context.Context, through *client.Client, key string, wait client.Wait) error {
	r, err := through.Submit(ctx, client.Transaction{
		Branches: []client.Branch{client.JSON("bank-a", add(key, 1)), client.JSON("bank-b", add(key, 1))}, Wait: wait,
	})
	return errors.Join(err, r.Err())
}

func (c *testCluster) interactive(ctx context.Context, key string) error {
	tx, err := c.Client.Begin(ctx, 0)
	if err != nil {
		return err
	}
	for _, bank := range []string{"bank-a", "bank-b"} {
		if _, err := tx.Enlist(ctx, client.JSON(bank, add(key, 1))); err != nil {
			return err
		}
	}
	r, err := tx.Commit(ctx)
	return errors.Join(err, r.Err())
}

func (c *testCluster) request(key string) *decreev1.SubmitRequest {
	content := &decreev1.NewBranch_Json{Json: structpb.NewStructValue(mustStruct(c.t, add(key, 1)))}
	return &decreev1.SubmitRequest{Txid: mustTxID(c.t), Branches: []*decreev1.NewBranch{
		{Participant: "bank-a", Content: content}, {Participant: "bank-b", Content: content},
	}}
}

// ordinaryGRPC returns a connection that uses only features of most gRPC libraries: round robin over
// the healthy nodes, without retries.
func (c *testCluster) ordinaryGRPC() *grpc.ClientConn {
	c.t.Helper()
	nodes := manual.NewBuilderWithScheme("nodes")
	var addresses []resolver.Address
	for _, s := range c.Nodes {
		addresses = append(addresses, resolver.Address{Addr: s.Endpoint})
	}
	nodes.InitialState(resolver.State{Addresses: addresses})
	conn, err := grpc.NewClient("nodes:///", grpc.WithResolvers(nodes), grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithConnectParams(grpc.ConnectParams{ // By default, an attempt times out after the backoff delay.
			MinConnectTimeout: hangTimeout,
			Backoff:           backoff.Config{BaseDelay: 50 * time.Millisecond, Multiplier: 1.5, MaxDelay: time.Second},
		}),
		grpc.WithDefaultServiceConfig(`{"loadBalancingConfig": [{"round_robin": {}}], "healthCheckConfig": {"serviceName": ""}}`))
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { conn.Close() })
	return conn
}

// balancedHTTP acts like a client behind a load balancer that checks readiness. If a connection fails,
// it retries the txid at the next node, because the connection may have been in a stopping node's
// accept queue.
func (c *testCluster) balancedHTTP() func(ctx context.Context, key string) error {
	// As with curl, each request has its own connection.
	web := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	turn := 0
	return func(ctx context.Context, key string) error {
		txid := mustTxID(c.t)
		for ctx.Err() == nil {
			s := c.Nodes[turn%len(c.Nodes)]
			turn++
			if !ready(ctx, web, s) {
				continue
			}
			err := c.post(ctx, web, s, txid, key)
			if _, cut := errors.AsType[*url.Error](err); !cut { // A url.Error means that the connection failed.
				return err
			}
		}
		return ctx.Err()
	}
}

func ready(ctx context.Context, web *http.Client, s *localcluster.Node) bool {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+s.HTTP+"/readyz", nil)
	if err != nil {
		return false
	}
	answer, err := web.Do(req)
	if err != nil {
		return false
	}
	answer.Body.Close()
	return answer.StatusCode == http.StatusOK
}

func (c *testCluster) post(ctx context.Context, web *http.Client, s *localcluster.Node, txid, key string) error {
	body, err := json.Marshal(map[string]any{"txid": txid, "branches": []any{
		map[string]any{"participant": "bank-a", "json": add(key, 1)}, map[string]any{"participant": "bank-b", "json": add(key, 1)},
	}})
	if err != nil {
		return err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+s.HTTP+"/v1/transactions", bytes.NewReader(body))
	if err != nil {
		return err
	}
	answer, err := web.Do(req)
	if err != nil {
		return err
	}
	defer answer.Body.Close()
	told, err := io.ReadAll(answer.Body)
	if err == nil && !strings.Contains(string(told), `OUTCOME_COMMITTED`) {
		err = fmt.Errorf("%s from %s: %s", answer.Status, s.Name(), told)
	}
	return err
}
