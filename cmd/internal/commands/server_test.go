package commands

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/cmd/internal/harness/clitest"
	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/participants/participanttest/transcript"
	"github.com/decree-tx/decree/transport/certs"
)

// These tests run "decree server" and "decree dev" in this process. They check that both start,
// serve, stop on request and release their ports and directories, and that startup errors are
// clear.

// running is a command that runs until it is stopped.
type running struct {
	t      *testing.T
	stop   context.CancelFunc
	ended  chan int // gets the exit code
	stdout transcript.Buffer
	stderr transcript.Buffer
}

func start(t *testing.T, args ...string) *running {
	t.Helper()
	ctx, stop := context.WithCancel(context.Background())
	r := &running{t: t, stop: stop, ended: make(chan int, 1)}
	go func() { r.ended <- Run(ctx, args, strings.NewReader(""), &r.stdout, &r.stderr) }()
	t.Cleanup(func() { r.end() })
	return r
}

// end stops the command and gives its exit code.
func (r *running) end() int {
	r.t.Helper()
	r.stop()
	select {
	case code := <-r.ended:
		r.ended <- code // for later calls
		return code
	case <-time.After(waitTimeout):
		r.t.Fatalf("it does not stop; stderr:\n%s", r.stderr.String())
		return -1
	}
}

// await is poll.NoError for a running command: it fails at once if the command exits.
func (r *running) await(what string, holds func() bool) {
	r.t.Helper()
	poll.NoError(r.t, what, func() error {
		if holds() {
			return nil
		}
		if len(r.ended) > 0 {
			r.t.Fatalf("the command exited with %d while waiting for %s; stderr:\n%s", r.end(), what, r.stderr.String())
		}
		return fmt.Errorf("stderr:\n%s", r.stderr.String())
	})
}

// singleNode is a cluster of one node.
type singleNode struct{ dir, raft, grpc, http string }

func newSingleNode(t *testing.T) singleNode {
	t.Helper()
	addresses, err := ports.Free(3)
	if err != nil {
		t.Fatal(err)
	}
	return singleNode{filepath.Join(t.TempDir(), "n1"), addresses[0], addresses[1], addresses[2]}
}

func (l singleNode) args(more ...string) []string {
	return append([]string{
		"server", "--node-id", "n1", "--data-dir", l.dir, "--peers", "n1=" + l.raft, "--log-level", "error",
		"--raft-addr", l.raft, "--grpc-addr", l.grpc, "--http-addr", l.http,
	}, more...)
}

func (l singleNode) startAndLead(t *testing.T) *running {
	t.Helper()
	r := start(t, l.args()...)
	r.await("the node to lead", func() bool {
		return run(t, nil, "", "cluster", "status", "-q", "--endpoints", l.grpc).stdout == "n1\n"
	})
	return r
}

func TestServerStartsAnswersStopsAndStartsAgain(t *testing.T) {
	tier.From(t, tier.CI)
	node := newSingleNode(t)
	for round := range 2 {
		r := node.startAndLead(t)
		put := run(t, nil, "", "participant", "put", "dice", "--driver", "sim", "--endpoints", node.grpc)
		if put.exit != cli.ExitOK {
			t.Fatalf("round %d: %s", round, put.stderr)
		}
		answer := postJSON(t, "http://"+node.http+"/v1/transactions", `{"branches":[{"participant":"dice","json":{}}]}`)
		if !strings.Contains(answer, "OUTCOME_COMMITTED") {
			t.Errorf("round %d: curl got %s", round, answer)
		}
		if code := r.end(); code != cli.ExitOK {
			t.Errorf("round %d: exit %d after a stop; stderr:\n%s", round, code, r.stderr.String())
		}
	}
	r := node.startAndLead(t)
	r.await("the transactions of both rounds", func() bool {
		return strings.Count(run(t, nil, "", "tx", "list", "-q", "--endpoints", node.grpc).stdout, "\n") == 2
	})
	r.end()
}

func postJSON(t *testing.T, url, body string) string {
	t.Helper()
	return postJSONBy(t, http.DefaultClient, url, body)
}

func postJSONBy(t *testing.T, web *http.Client, url, body string) string {
	t.Helper()
	resp, err := web.Post(url, "application/json", strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	answer, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return string(answer)
}

// TestServerExplainsStartupErrors starts nodes that cannot run. Each says why, in one place,
// and leaves nothing behind.
func TestServerExplainsStartupErrors(t *testing.T) {
	tier.From(t, tier.CI)
	node := newSingleNode(t)
	r := node.startAndLead(t)
	t.Run("ports in use", func(t *testing.T) {
		other := filepath.Join(t.TempDir(), "n2")
		got := run(t, nil, "", "server", "--node-id", "n2", "--data-dir", other, "--peers", "n2="+node.raft,
			"--raft-addr", node.raft, "--grpc-addr", node.grpc, "--http-addr", node.http)
		for _, want := range []string{"grpc-addr: port in use: another process is listening on " + node.grpc, "http-addr: port in use"} {
			if got.exit != cli.ExitFailed || !strings.Contains(got.stderr, want) {
				t.Errorf("exit %d, %q is not in: %s", got.exit, want, got.stderr)
			}
		}
		if _, err := os.Stat(other); !os.IsNotExist(err) {
			t.Errorf("it left a data directory behind (%v)", err)
		}
	})
	t.Run("Raft's port in use", func(t *testing.T) {
		spare := newSingleNode(t)
		got := run(t, nil, "", spare.args("--peers", "n1="+node.raft, "--raft-addr", node.raft, "--log-level", "off")...)
		if want := "raft-addr: port in use: another process is listening on " + node.raft; got.exit != cli.ExitFailed || !strings.Contains(got.stderr, want) {
			t.Errorf("exit %d, %q is not in: %s", got.exit, want, got.stderr)
		}
		clitest.CheckPortsFree(t, spare.grpc)
	})
	t.Run("data directory in use", func(t *testing.T) {
		spare := newSingleNode(t)
		spare.dir = node.dir
		got := run(t, nil, "", spare.args("--log-level", "off")...)
		if want := "the data directory is in use by another process"; got.exit != cli.ExitFailed || !strings.Contains(got.stderr, want) {
			t.Errorf("exit %d, %q is not in: %s", got.exit, want, got.stderr)
		}
	})
	r.end()
	t.Run("another node's data", func(t *testing.T) {
		got := run(t, nil, "", node.args("--node-id", "n2", "--peers", "n2="+node.raft, "--log-level", "off")...)
		if want := `belongs to node "n1", but this node's id is "n2"`; got.exit != cli.ExitFailed || !strings.Contains(got.stderr, want) {
			t.Errorf("exit %d, %q is not in: %s", got.exit, want, got.stderr)
		}
		clitest.CheckPortsFree(t, node.raft)
	})
	for _, name := range []string{"raft.db", "node.json"} {
		t.Run("a corrupt "+name, func(t *testing.T) {
			broken := newSingleNode(t)
			if err := os.CopyFS(broken.dir, os.DirFS(node.dir)); err != nil {
				t.Fatal(err)
			}
			noise := make([]byte, 64<<10)
			if _, err := rand.Read(noise); err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(filepath.Join(broken.dir, name), noise, 0o600); err != nil {
				t.Fatal(err)
			}
			got := run(t, nil, "", broken.args("--log-level", "off")...)
			if want := "the data directory is corrupt"; got.exit != cli.ExitFailed || !strings.Contains(got.stderr, want) {
				t.Errorf("exit %d, %q is not in: %s", got.exit, want, got.stderr)
			}
			if after, err := os.ReadFile(filepath.Join(broken.dir, name)); err != nil || !bytes.Equal(after, noise) {
				t.Errorf("the corrupt file was changed (%v)", err)
			}
			clitest.CheckPortsFree(t, broken.raft, broken.grpc, broken.http)
		})
	}
}

// The configuration has one error in each of its three sources.
func TestAllConfigErrorsAreReported(t *testing.T) {
	path := filepath.Join(t.TempDir(), "decree.yaml")
	mustWrite(t, path, "node_id: n1\ndata_dir: d\npeers: {n1: \"127.0.0.1:1\"}\nmax_payload: lots\n")
	t.Setenv("DECREE_HTTP_ADDR", "nowhere")
	got := run(t, nil, "", "server", "--config", path, "--leader-lease", "soon")
	want := []string{
		"decree: 3 problems:",
		`decree.yaml:4: max_payload: "lots": expected a size`,
		`DECREE_HTTP_ADDR: "nowhere": expected host:port`,
		`--leader-lease: "soon": want a duration`,
	}
	for _, w := range want {
		if got.exit != cli.ExitUsage || !strings.Contains(got.stderr, w) {
			t.Errorf("exit %d, %q is not in:\n%s", got.exit, w, got.stderr)
		}
	}
}

// TestStopWhileWaitingForPeers stops a node whose peers never came.
func TestStopWhileWaitingForPeers(t *testing.T) {
	node := newSingleNode(t)
	r := start(t, node.args("--peers", "n1="+node.raft+",n2=127.0.0.1:1", "--log-level", "info")...)
	r.await("the node to start", func() bool { return strings.Contains(r.stderr.String(), "starting node") })
	if code := r.end(); code != cli.ExitOK {
		t.Errorf("exit %d: %s", code, r.stderr.String())
	}
	clitest.CheckPortsFree(t, node.raft, node.grpc, node.http)
}

// The test runs the commands that the development cluster prints.
func TestDev(t *testing.T) {
	tier.From(t, tier.CI)
	t.Run("in plain text", func(t *testing.T) { testDev(t, http.DefaultClient) })
	t.Run("over TLS", func(t *testing.T) {
		var secured http.Client // configured from the exported variables, as curl would be
		secured.Transport = &http.Transport{DialTLSContext: func(ctx context.Context, network, address string) (net.Conn, error) {
			files := certs.Files{CA: os.Getenv(cli.CAEnv), Certificate: os.Getenv(cli.CertEnv), Key: os.Getenv(cli.KeyEnv)}
			source, err := certs.Open(files, nil)
			if err != nil {
				return nil, err
			}
			d := tls.Dialer{Config: source.Client("127.0.0.1")}
			return d.DialContext(ctx, network, address)
		}}
		testDev(t, &secured, "--tls")
	})
}

// signsIn signs in to the web UI with the token that dev prints. Like a browser, it has no client
// certificate and does not know the CA.
func signsIn(t *testing.T, url, token string) {
	t.Helper()
	browser := http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}}
	for header, want := range map[string]int{"": http.StatusUnauthorized, "Bearer " + token: http.StatusOK} {
		asked, err := http.NewRequestWithContext(t.Context(), http.MethodPut, url+"/v1/participants/hello", strings.NewReader(`{"driver":"sim"}`))
		if err != nil {
			t.Fatal(err)
		}
		asked.Header.Set("Authorization", header)
		answer, err := browser.Do(asked)
		if err != nil {
			t.Fatal(err)
		}
		answer.Body.Close()
		if answer.StatusCode != want {
			t.Errorf("with %q the web UI got %s, want %d", header, answer.Status, want)
		}
	}
	browser.CloseIdleConnections()
}

func testDev(t *testing.T, web *http.Client, flags ...string) {
	temporary := t.TempDir()
	t.Setenv("TMPDIR", temporary)
	r := start(t, append([]string{"dev", "--port", "0"}, flags...)...)
	r.await("the introduction", func() bool { return strings.Contains(r.stdout.String(), "Stop with Ctrl-C") })
	said := r.stdout.String()
	for line := range strings.Lines(said) {
		if exported, ok := strings.CutPrefix(line, "  export "); ok {
			name, value, _ := strings.Cut(strings.TrimSpace(exported), "=")
			t.Setenv(name, value)
		}
	}
	endpoints := os.Getenv(cli.EndpointsEnv)
	if endpoints == "" {
		t.Fatalf("it does not say where the nodes are:\n%s", said)
	}

	steps := []struct {
		args []string
		exit int
	}{
		{[]string{"tx", "submit", "--branch", `bank-a={"ops":[{"op":"add","key":"alice","amount":100}]}`}, cli.ExitOK},
		{[]string{"tx", "submit", "--branch", `bank-a={"ops":[{"op":"add","key":"alice","amount":-30,"min":0}]}`,
			"--branch", `bank-b={"ops":[{"op":"add","key":"bob","amount":30}]}`}, cli.ExitOK},
		{[]string{"tx", "submit", "--branch", `bank-a={"ops":[{"op":"add","key":"alice","amount":-500,"min":0}]}`,
			"--branch", `bank-b={"ops":[{"op":"add","key":"bob","amount":500}]}`}, cli.ExitAborted},
		{[]string{"cluster", "transfer-leader"}, cli.ExitOK},
		{[]string{"tx", "submit", "--branch", `bank-a={"ops":[{"op":"check","key":"alice","value":"70"}]}`}, cli.ExitOK},
		{[]string{"tx", "submit", "--branch", `nobody={}`}, cli.ExitNotFound},
		{[]string{"tx", "list"}, cli.ExitOK},
	}
	for _, step := range steps {
		args := append(step.args, "--endpoints", endpoints)
		if args[1] == "transfer-leader" {
			// Raft gives up on a transfer after one election timeout, which a busy machine can exceed.
			poll.NoError(t, "a transfer of the leadership", func() error {
				if got := run(t, nil, "", args...); got.exit != step.exit {
					return fmt.Errorf("exit %d: %s", got.exit, got.stderr)
				}
				return nil
			})
		} else if got := run(t, nil, "", args...); got.exit != step.exit {
			t.Errorf("%v: exit %d, want %d\n%s%s", args, got.exit, step.exit, got.stdout, got.stderr)
		}
	}
	_, url, _ := strings.Cut(said, "HTTP ")
	url, _, _ = strings.Cut(url, "\n")
	body := `{"branches":[{"participant":"bank-a","json":{"ops":[{"op":"add","key":"alice","amount":-10,"min":0}]}},` +
		`{"participant":"courier","json":{"parcel":"to bob"}}]}`
	if answer := postJSONBy(t, web, url+"/v1/transactions", body); !strings.Contains(answer, "OUTCOME_COMMITTED") {
		t.Errorf("curl got %s", answer)
	}
	_, page, _ := strings.Cut(said, "In a browser: ")
	page, _, _ = strings.Cut(page, "\n")
	page, token, _ := strings.Cut(page, "/#token=")
	if page != url {
		t.Errorf("the web UI is at %s, but the output is\n%s", url, said)
	}
	signsIn(t, page, token)
	if len(flags) == 0 {
		shown := strings.TrimSpace(run(t, nil, "", "token", "show").stdout)
		if signsIn(t, page, shown); strings.Contains(said, shown) {
			t.Error("dev has printed the account's lasting token")
		}
	}

	if code := r.end(); code != cli.ExitOK || r.stderr.String() != "" {
		t.Errorf("exit %d, stderr:\n%s", code, r.stderr.String())
	}
	if left, err := os.ReadDir(temporary); err != nil || len(left) > 0 {
		t.Errorf("left behind: %v (%v)", left, err)
	}
}

// TestDevKeepsItsData restarts a development cluster on its directory.
func TestDevKeepsItsData(t *testing.T) {
	tier.From(t, tier.CI)
	dir := t.TempDir()
	base := clitest.FreeBasePort(t)
	endpoint := fmt.Sprintf("127.0.0.1:%d", base+1)
	for round, op := range []string{`{"op":"put","key":"k","value":"v"}`, `{"op":"check","key":"k","value":"v"}`} {
		r := start(t, "dev", "--port", fmt.Sprint(base), "--data-dir", dir)
		r.await("the introduction", func() bool { return strings.Contains(r.stdout.String(), "Stop with Ctrl-C") })
		got := run(t, nil, "", "tx", "submit", "--branch", `bank-a={"ops":[`+op+`]}`, "--endpoints", endpoint)
		if got.exit != cli.ExitOK {
			t.Errorf("round %d: exit %d\n%s%s", round, got.exit, got.stdout, got.stderr)
		}
		if code := r.end(); code != cli.ExitOK {
			t.Errorf("round %d: exit %d: %s", round, code, r.stderr.String())
		}
	}
}

func TestDevRejectsInvalidFlags(t *testing.T) {
	for _, tt := range []struct {
		args []string
		want string
	}{
		{[]string{"--port", "70000"}, "--port 70000: must be between 1 and 65000"},
		{[]string{"--port", "0", "--data-dir", "x"}, "needs fixed ports"},
		{[]string{"--log-level", "loud"}, `--log-level "loud"`},
	} {
		got := run(t, nil, "", append([]string{"dev"}, tt.args...)...)
		if got.exit != cli.ExitUsage || !strings.Contains(got.stderr, tt.want) {
			t.Errorf("%v: exit %d, stderr %q, want %q in it", tt.args, got.exit, got.stderr, tt.want)
		}
	}
}
