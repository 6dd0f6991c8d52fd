package transport_test

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// TestExamplesReportDamage runs each example client against a commit that a participant loses.
// The participant is unreachable at first, so the first response is a commit with "owed" and
// without "damage". The client must not report that as a success either.
func TestExamplesReportDamage(t *testing.T) {
	tier.From(t, tier.CI)
	const transfer, checkout = "order-1 alice bob 30\n", "order-1 tea 2 400\n"
	for _, tt := range []struct {
		example, needs string
		command        []string
		order, loser   string
	}{
		{"transfer.py", "python3", []string{"python3"}, transfer, "bank-b"},
		{"transfer.mjs", "node", []string{"node"}, transfer, "bank-b"},
		{"Transfer.java", "javac", []string{"java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"}, transfer, "bank-b"},
		{"transfer.sh", "curl", []string{"sh"}, transfer, "bank-b"},
		{"shop/checkout.py", "python3", []string{"python3"}, checkout, "payments"},
		{"shop/checkout.mjs", "node", []string{"node"}, checkout, "payments"},
	} {
		t.Run(tt.example, func(t *testing.T) {
			t.Parallel() // Each example mostly waits, on a cluster of its own.
			if _, err := exec.LookPath(tt.needs); err != nil && os.Getenv("CI") == "" {
				t.Skipf("NOT TESTED: %v", err)
			}
			x := newExampleCluster(t)
			loser := x.fakes[tt.loser]
			loser.Script(participanttest.Commit, participanttest.AnyTx,
				participanttest.Answer{Fate: participanttest.Dropped, Err: errors.New("connection refused"), Stay: true})
			lose := sync.OnceFunc(func() {
				loser.Unscript(participanttest.Commit, participanttest.AnyTx)
				loser.Script(participanttest.Commit, participanttest.AnyTx,
					participanttest.Answer{Fate: participanttest.Dropped, Err: &participants.Heuristic{Receipt: txn.HeuristicAbort}, Stay: true})
			})
			node := watchResponses(t, x.leader(nil).web, func(body []byte) {
				if bytes.Contains(body, []byte(`"owed"`)) {
					lose()
				}
			})

			example := exec.CommandContext(x.ctx(), tt.command[0], append(tt.command[1:], "examples/"+tt.example, node)...)
			example.Stdin = strings.NewReader(tt.order)
			out, err := example.CombinedOutput()
			runs := x.runs("order-1")
			if err != nil || len(runs) == 0 || string(out) != "order-1 damaged "+runs[0]+"\n" {
				t.Errorf("the order ran as %v, and the example printed %q, %v", runs, out, err)
			}
		})
	}
}

// newExampleCluster starts a cluster with the participants that the examples use.
func newExampleCluster(t *testing.T) *testCluster {
	x := newSteadyCluster(t, time.Second)
	for _, name := range []string{"bank-a", "bank-b", "orders", "stock", "payments", "warehouse"} {
		x.fakes[name] = participanttest.NewFake()
	}
	x.register()
	for name, result := range map[string]string{"bank-a": `{"alice":"70"}`, "orders": `{"order":[{"id":1}]}`} {
		x.fakes[name].Script(participanttest.Prepare, participanttest.AnyTx,
			participanttest.Answer{Vote: participants.Vote{Kind: txn.VoteCommit, Result: result}, Stay: true})
	}
	return x
}

// watchResponses returns the URL of a proxy to a node that passes each response body to see.
func watchResponses(t *testing.T, node string, see func(body []byte)) string {
	target, err := url.Parse(node)
	if err != nil {
		t.Fatal(err)
	}
	proxy := httputil.NewSingleHostReverseProxy(target)
	proxy.ModifyResponse = func(res *http.Response) error {
		defer res.Body.Close()
		body, err := io.ReadAll(res.Body)
		see(body)
		res.Body = io.NopCloser(bytes.NewReader(body))
		return err
	}
	server := httptest.NewServer(proxy)
	t.Cleanup(server.Close)
	return server.URL
}
