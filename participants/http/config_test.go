package httpparticipant_test

// These tests check that an invalid configuration is rejected with all its problems, and that no
// error shows a misplaced secret.

import (
	"context"
	"errors"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/participants"
	httpparticipant "github.com/decree-tx/decree/participants/http"
)

func TestCheckConfig(t *testing.T) {
	const https = `"url": "https://orders.internal/decree"`
	for config, want := range map[string]string{ // "" if it is valid
		`{` + https + `}`:                                                          "",
		`{"url": "https://orders.internal:8443"}`:                                  "",
		`{"url": "https://[2001:db8::1]:8443/a/b/"}`:                               "",
		`{"url": "http://127.0.0.1:7311"}`:                                         "",
		`{"url": "http://localhost:7311/"}`:                                        "",
		`{"url": "http://[::1]:7311"}`:                                             "",
		`{"url": "http://orders", "insecure": true}`:                               "",
		`{` + https + `, "insecure": false}`:                                       "",
		`{` + https + `, "proxy_from_environment": true, "max_connections": 1024}`: "",
		`{` + https + `, "token": "env:TOKEN", "ca": "file:/ca", "certificate": "file:/c", "key": "env:K", "server_name": "x"}`: "",

		``:                                      "empty",
		`{}`:                                    "url: missing",
		`[]`:                                    "config",
		`{` + https + `} {}`:                    "unexpected data after",
		`{` + https + `, "a": 1}`:               `unknown field "a"`,
		`{"url": "orders.internal/decree"}`:     "expected https://HOST/PATH",
		`{"url": "ftp://orders.internal"}`:      "expected https://HOST/PATH",
		`{"url": "https:orders"}`:               "expected https://HOST/PATH",
		`{"url": "https://"}`:                   "host is missing",
		`{"url": "https://:8443"}`:              "host is missing",
		`{"url": "https://orders:0"}`:           "port",
		`{"url": "https://orders:"}`:            "port",
		`{"url": "https://orders:99999"}`:       "port",
		`{"url": "https://bob:hunter2@orders"}`: "use token",
		`{"url": "https://orders?key=hunter2"}`: "a query",
		`{"url": "https://orders?"}`:            "a query",
		`{"url": "https://orders#hunter2"}`:     "a query or a fragment",
		`{"url": "https://hunter2\u0000/"}`:     "valid URL",
		`{"url": "https://orders/` + strings.Repeat("x", 2048) + `"}`: "valid URL of at most 2048 bytes",
		`{"url": "http://orders.internal"}`:                           "plain http",
		`{"url": "http://127.0.0.1", "insecure": false}`:              "plain http",
		`{` + https + `, "insecure": true}`:                           "insecure: cannot be used",
		`{"url": "http://localhost", "ca": "file:/ca"}`:               "ca: cannot be used",
		`{"url": "http://localhost", "server_name": "x"}`:             "server_name: cannot be used",
		`{` + https + `, "token": "hunter2"}`:                         "token: expected a secret reference",
		`{` + https + `, "ca": "ca.pem"}`:                             "ca: expected a secret reference",
		`{` + https + `, "certificate": "file:/c"}`:                   "must be set together",
		`{` + https + `, "key": "file:/k"}`:                           "must be set together",
		`{` + https + `, "max_connections": -1}`:                      "max_connections",
		`{` + https + `, "max_connections": 1025}`:                    "max_connections",
	} {
		err := httpparticipant.Driver{}.Check([]byte(config))
		switch {
		case want == "" && err != nil:
			t.Errorf("%s: %v", config, err)
		case want != "" && (err == nil || !strings.Contains(err.Error(), want)):
			t.Errorf("%s: %v; want a word about %q", config, err, want)
		case err != nil && strings.Contains(err.Error(), "hunter2"):
			t.Errorf("%s: %v quotes a secret", config, err)
		}
		if want == "" {
			continue
		}
		if _, err := (httpparticipant.Driver{}).Open(t.Context(), participants.Registration{Config: []byte(config)}, hclog.NewNullLogger()); err == nil {
			t.Errorf("%s is opened", config)
		}
	}
}

func TestCheckReportsEveryProblem(t *testing.T) {
	err := httpparticipant.Driver{}.Check([]byte(
		`{"url": "http://bob@orders:0?a#b", "token": "x", "ca": "x", "certificate": "x", "max_connections": 9999}`))
	for _, want := range []string{"use token", "port", "query", "token: expected", "ca: expected", "certificate: expected", "must be set together", "max_connections"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v; want a word about %q", err, want)
		}
	}
}

// The environment's proxy is used only if the configuration enables it. net/http reads the
// environment only once, so this test runs in a subprocess.
func TestProxyFromEnvironment(t *testing.T) {
	if os.Getenv("HTTP_PROXY") == "" || os.Getenv("DECREE_TEST_PROXY") == "" {
		lookThroughProxies(t)
		return
	}
	// Without the proxy the driver looks the name up. That must fail without asking a DNS server.
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		return nil, errors.New("this test has no DNS server")
	}}
	yes := true
	p := open(t, httpparticipant.Config{
		URL: "http://service.invalid", Insecure: &yes, ProxyFromEnvironment: os.Getenv("DECREE_TEST_PROXY") == "ask",
	})
	if _, err := p.Prepare(bounded(t), newBranch("")); err != nil {
		t.Log(err) // Without the proxy, the name does not resolve.
	}
}

func lookThroughProxies(t *testing.T) {
	var seen atomic.Int32
	proxy := serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.String() == "http://service.invalid/prepare" {
			seen.Add(1)
		}
		agree(w, r)
	}))
	for asked, want := range map[string]int32{"ask": 1, "ignore": 0} {
		seen.Store(0)
		child := exec.Command(os.Args[0], "-test.run=^TestProxyFromEnvironment$", "-test.v")
		child.Env = append(os.Environ(), "HTTP_PROXY="+proxy, "NO_PROXY=", "DECREE_TEST_PROXY="+asked)
		if out, err := child.CombinedOutput(); err != nil || !strings.Contains(string(out), "--- PASS") {
			t.Fatalf("%v\n%s", err, out)
		}
		if n := seen.Load(); n != want {
			t.Errorf("asked to %s the proxy: it has seen %d prepares, want %d", asked, n, want)
		}
	}
}
