// Package webui tests the web UI in Chromium against real nodes. The tests need a browser,
// so run them with .ci/run web-ui.
package webui

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/transport/access"
	"github.com/decree-tx/decree/transport/certs"
)

// root is the top of the repository.
const root = "../../../.."

// decreeBinary returns DECREE_BIN, or else a release build of this checkout.
func decreeBinary(t testing.TB) string {
	path := os.Getenv("DECREE_BIN")
	if path == "" {
		return testcluster.Binary(t, testcluster.Decree, testcluster.Release)
	}
	path, err := filepath.Abs(path)
	must(t, err)
	return path
}

// testCluster is a cluster of real nodes and an HTTP participant that tests can script.
type testCluster struct {
	*localcluster.Cluster
	t       testing.TB
	bin     string
	service *service
	web     *http.Client // trusts the cluster's CA
	token   string       // for commands; the operator's if empty
}

// The clusters use TLS and tokens, as in production. Tabs and commands act as this operator.
var operatorToken, operatorAccess = access.NewToken(certs.Identity{Role: certs.Operator, Name: "ada"})

func newTestCluster(t testing.TB) *testCluster {
	x := startNodes(t, localcluster.Config{Nodes: 3})
	x.register()
	return x
}

// startNodes starts a secured cluster without participants and waits for a leader.
func startNodes(t testing.TB, cfg localcluster.Config) *testCluster {
	t.Helper()
	cfg.Access, cfg.PlainParticipants = append(cfg.Access, operatorAccess), true
	x := startPlainNodes(t, cfg)
	ca, err := certs.Open(certs.Files{CA: x.Operator().CA}, nil)
	must(t, err)
	x.web = &http.Client{Transport: &http.Transport{TLSClientConfig: ca.Client("")}}
	t.Cleanup(x.web.CloseIdleConnections)
	return x
}

// startPlainNodes is startNodes without TLS, unless cfg asks for it.
func startPlainNodes(t testing.TB, cfg localcluster.Config) *testCluster {
	t.Helper()
	if cfg.Nodes > 1 {
		// Browsers can starve the nodes, and a transaction's timeline is lost with its leader.
		cfg.Args = append(cfg.Args, "--heartbeat-timeout=2s", "--election-timeout=2s", "--leader-lease=2s")
	}
	x := &testCluster{t: t, bin: decreeBinary(t), service: newService(t), web: http.DefaultClient}
	x.Cluster = testcluster.Start(t, x.bin, cfg)
	x.leader()
	return x
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func (x *testCluster) register() {
	x.t.Helper()
	for _, name := range []string{"orders", "payments", "shipping"} {
		x.decree("participant", "put", name, "--url", x.service.url+"/"+name)
	}
	simulated := x.serve("sim").Address()
	for _, name := range []string{"ledger", "archive"} {
		x.decree("participant", "put", name, "--target", simulated)
	}
}

// serve runs one of decree's own participants until the test ends.
func (x *testCluster) serve(kind string, args ...string) *localcluster.Participant {
	x.t.Helper()
	p, err := x.StartParticipant(kind, append([]string{"participant", kind}, args...)...)
	must(x.t, err)
	return p
}

// decree runs the command line and returns what it prints.
func (x *testCluster) decree(args ...string) string {
	x.t.Helper()
	out, err := x.try(args...)
	if err != nil {
		x.t.Fatalf("decree %s: %v\n%s", strings.Join(args, " "), err, out)
	}
	return out
}

func (x *testCluster) try(args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), poll.Timeout)
	defer cancel()
	cmd := testcluster.Command(ctx, x.Cluster, x.bin, args...)
	if x.secured() {
		cmd.Env = append(cmd.Env, "DECREE_CA="+x.Operator().CA, "DECREE_TOKEN="+cmp.Or(x.token, operatorToken))
	}
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func (x *testCluster) secured() bool { return x.Operator().CA != "" }

// url returns the address of a node's web UI and HTTP API, without a final slash.
func (x *testCluster) url(n *localcluster.Node) string {
	if x.secured() {
		return "https://" + n.HTTP
	}
	return "http://" + n.HTTP
}

func (x *testCluster) get(url string) (*http.Response, error) {
	req, err := http.NewRequest(http.MethodGet, url, nil)
	if err != nil {
		return nil, err
	}
	if x.secured() {
		req.Header.Set("Authorization", "Bearer "+operatorToken)
	}
	return x.web.Do(req)
}

// api reads the JSON API of any node that answers.
func (x *testCluster) api(path string, into any) error {
	err := errors.New("no node answers")
	for _, n := range x.Nodes {
		var res *http.Response
		if res, err = x.get(x.url(n) + path); err != nil {
			continue
		}
		defer res.Body.Close()
		return json.NewDecoder(res.Body).Decode(into)
	}
	return err
}

func (x *testCluster) leader() *localcluster.Node { return testcluster.Leader(x.t, x.Cluster) }

func (x *testCluster) follower() *localcluster.Node { return x.Others(x.leader())[0] }

// submit runs a transaction and returns its txid. A behaviour is JSON; see service.
func (x *testCluster) submit(wait string, branches ...string) string {
	x.t.Helper()
	id := newTxID(x.t)
	args := []string{"tx", "submit", "--txid", id, "--wait", wait}
	for _, b := range branches {
		args = append(args, "--branch", b)
	}
	x.try(args...) // An abort is reported as an exit code.
	x.awaitEverywhere(id)
	return id
}

// submitWithKey runs a transaction under an idempotency key and returns its txid.
func (x *testCluster) submitWithKey(key, wait string, branches ...string) string {
	x.t.Helper()
	args := []string{"tx", "submit", "--key", key, "--wait", wait}
	for _, b := range branches {
		args = append(args, "--branch", b)
	}
	x.try(args...) // An abort is reported as an exit code.
	var found struct{ Transactions []struct{ Txid string } }
	poll.Until(x.t, "the transaction with key "+key, func() bool {
		return x.api("/v1/transactions?key="+url.QueryEscape(key), &found) == nil && len(found.Transactions) > 0
	})
	x.awaitEverywhere(found.Transactions[0].Txid)
	return found.Transactions[0].Txid
}

// awaitEverywhere waits until every node has the transaction, because any node may serve the web UI.
func (x *testCluster) awaitEverywhere(id string) {
	x.t.Helper()
	for _, n := range x.Nodes {
		poll.Until(x.t, n.Name()+" to know "+id, func() bool {
			return strings.Contains(x.body(x.url(n)+"/v1/transactions/"+id), `"STATE_`)
		})
	}
}

func (x *testCluster) state(id string) string {
	var got struct{ Transaction struct{ State string } }
	x.api("/v1/transactions/"+id, &got) // The state is empty after an error.
	return strings.ToLower(strings.TrimPrefix(got.Transaction.State, "STATE_"))
}

func (x *testCluster) body(url string) string {
	x.t.Helper()
	res, err := x.get(url)
	must(x.t, err)
	defer res.Body.Close()
	text, err := io.ReadAll(res.Body)
	must(x.t, err)
	return string(text)
}
