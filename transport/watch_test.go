package transport

import (
	"bufio"
	"context"
	"net/http"
	"strings"
	"testing"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

const eventStream = "text/event-stream"

// openWatch returns as soon as the response headers have arrived.
func openWatch(t *testing.T, url, accept string) *http.Response {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), poll.Timeout)
	t.Cleanup(cancel)
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Accept", accept)
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { res.Body.Close() })
	return res
}

func stageAtBank(id txn.TxID) txn.Stage {
	return txn.Stage{ID: id, Branches: []txn.Branch{txn.NewBranch("bank-a", nil)}, Timeout: 1e9}
}

func TestQuietWatchSendsHeadersAndThenMissesNothing(t *testing.T) {
	network := &testNetwork{}
	leader, follower := network.leader(t, "n1"), network.serve(t, "n2", nil)
	follower.follow("n1")
	for _, n := range []*testNode{leader, follower} {
		n.log.register("bank-a")
		for _, accept := range []string{"application/json", eventStream} {
			id := txid(t)
			all := openWatch(t, n.web+"/v1/transactions:watch", accept)
			one := openWatch(t, n.web+"/v1/transactions:watch?txid="+id.String(), accept)
			n.log.apply(stageAtBank(id))
			for _, res := range []*http.Response{all, one} {
				if kind := res.Header.Get("Content-Type"); res.StatusCode != http.StatusOK || kind != accept {
					t.Errorf("%s: HTTP %d with %q, want 200 with %q", res.Request.URL, res.StatusCode, kind, accept)
				}
				if first, err := bufio.NewReader(res.Body).ReadString('\n'); !strings.Contains(first, id.String()) {
					t.Errorf("%s: the first line is %q (%v)", res.Request.URL, first, err)
				}
			}
		}
	}
}

func TestQuietWatchSendsHeadersOverGRPCWithTLS(t *testing.T) {
	c := newSecuredCluster(t)
	n := c.leaderNode("n1")
	n.log.register("bank-a")
	ctx, cancel := context.WithTimeout(t.Context(), poll.Timeout)
	defer cancel()
	stream, err := decreev1.NewTransactionsClient(c.dial(n, "reader/eve")).Watch(ctx, &decreev1.WatchRequest{})
	if err != nil {
		t.Fatal(err)
	}
	if header, err := stream.Header(); len(header.Get(metadataSubscribed)) == 0 {
		t.Fatalf("the headers are %v (%v)", header, err)
	}
	id := txid(t)
	n.log.apply(stageAtBank(id))
	if event, err := stream.Recv(); event.GetTransaction().GetTxid() != id.String() {
		t.Errorf("the first event is %v (%v)", event, err)
	}
}

func TestRejectedWatchHasAnErrorStatus(t *testing.T) {
	wantRejected := func(url string) {
		t.Helper()
		res := openWatch(t, url, eventStream)
		if kind := res.Header.Get("Content-Type"); res.StatusCode != http.StatusTooManyRequests || kind != "application/json" {
			t.Errorf("%s: HTTP %d with %q, want 429 with JSON", url, res.StatusCode, kind)
		}
	}
	n := (&testNetwork{}).serve(t, "n1", func(c *Config) { c.MaxWatches = 1 })
	openWatch(t, n.web+"/v1/transactions:watch", eventStream)
	wantRejected(n.web + "/v1/transactions:watch")
	wantRejected(n.web + "/v1/live:watch")

	// The state machine has a limit of its own.
	n = (&testNetwork{}).leader(t, "n2")
	for n.machine.Watch(nil).Err() == nil {
	}
	wantRejected(n.web + "/v1/transactions:watch")
}

func TestQuietWatchEndsWithAnErrorEvent(t *testing.T) {
	n := (&testNetwork{}).leader(t, "n1")
	res := openWatch(t, n.web+"/v1/transactions:watch", eventStream)
	go n.Stop(t.Context())
	if line, err := bufio.NewReader(res.Body).ReadString('\n'); !strings.HasPrefix(line, `data: {"error":{"code":"UNAVAILABLE","reason":"SHUTTING_DOWN"`) {
		t.Errorf("the first line is %q (%v)", line, err)
	}
}
