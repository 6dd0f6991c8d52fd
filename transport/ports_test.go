package transport

import (
	"bufio"
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
	"github.com/decree-tx/decree/transport/internal/apierr"
)

// ports returns the addresses of the node's gRPC port and HTTP port.
func (n *testNode) ports() []string { return []string{n.api, strings.TrimPrefix(n.web, "http://")} }

// alpnOffers are the protocols that clients offer in a TLS handshake.
var alpnOffers = [][]string{nil, {"http/1.1"}, {"h2"}, {"h2", "http/1.1"}}

// webClient makes an HTTP client that offers exactly these protocols.
func (c *securedCluster) webClient(who string, offer []string) *http.Client {
	cfg := c.source(who).Client("")
	cfg.NextProtos = offer
	web := &http.Client{Transport: &http.Transport{DialTLSContext: (&tls.Dialer{Config: cfg}).DialContext, ForceAttemptHTTP2: true}}
	c.t.Cleanup(web.CloseIdleConnections)
	return web
}

// postStatus returns the status of a submission, or 0 if there is no response.
func postStatus(web *http.Client, base, body string) int {
	res, err := web.Post(base+"/v1/transactions", "application/json", strings.NewReader(body))
	if err != nil {
		return 0
	}
	defer res.Body.Close()
	io.Copy(io.Discard, res.Body)
	return res.StatusCode
}

func checkSDKSubmits(t *testing.T, endpoint string, s client.Security) {
	t.Helper()
	c, err := client.New(client.Config{Endpoints: []string{endpoint}, Security: s})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	ctx, cancel := context.WithTimeout(t.Context(), poll.Timeout)
	defer cancel()
	if _, err := c.Submit(ctx, client.Transaction{Branches: []client.Branch{client.Bytes("a", nil)}}); err != nil {
		t.Errorf("%s: %v", endpoint, err)
	}
	if err := c.Health(ctx, endpoint); err != nil {
		t.Errorf("%s: %v", endpoint, err)
	}
}

func TestBothPortsServeBothProtocols(t *testing.T) {
	for _, port := range (&testNetwork{}).leader(t, "n1").ports() {
		checkSDKSubmits(t, port, client.Security{})
		checkSDKSubmits(t, "http://"+port+"/", client.Security{})
		if got := postStatus(http.DefaultClient, "http://"+port, twoBranches); got != 200 {
			t.Errorf("%s: status %d", port, got)
		}
		for request, want := range map[string]string{
			"GET /x HTTP/1.0\r\n\r\n":                              "404", // shorter than the HTTP/2 preface
			"GET /healthz HTTP/1.1\r\nHost: other.example\r\n\r\n": "421",
		} {
			conn, err := net.Dial("tcp", port)
			if err != nil {
				t.Fatal(err)
			}
			io.WriteString(conn, request)
			if line, err := bufio.NewReader(conn).ReadString('\n'); !strings.Contains(line, want) {
				t.Errorf("%s: %q got %q, %v", port, request, line, err)
			}
			conn.Close()
		}
	}
}

func TestBothPortsServeBothProtocolsWithTLS(t *testing.T) {
	c := newSecuredCluster(t)
	files := c.files("client/web")
	text := func(path string) string {
		content, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		return string(content)
	}
	n := c.leaderNode("n1")
	for _, port := range n.ports() {
		checkSDKSubmits(t, port, client.Security{CA: files.CA, Certificate: files.Certificate, Key: files.Key})
		checkSDKSubmits(t, "https://"+port, client.Security{CA: text(files.CA), Certificate: text(files.Certificate), Key: text(files.Key)})
		for _, offer := range alpnOffers {
			if port != n.api && slices.Contains(offer, "http/1.1") {
				continue // This client counts as an HTTP client.
			}
			cfg := c.source("nobody/x").Client("")
			cfg.NextProtos = offer // gRPC adds h2.
			conn, err := grpc.NewClient(port, grpc.WithTransportCredentials(credentials.NewTLS(cfg)))
			if err != nil {
				t.Fatal(err)
			}
			_, err = decreev1.NewTransactionsClient(conn).Submit(t.Context(), submission())
			wantReason(t, err, codes.Unauthenticated, apierr.ReasonUnauthenticated)
			conn.Close()
		}
	}
}

func TestHTTPSHasTheSameRolesOnBothPorts(t *testing.T) {
	c := newSecuredCluster(t)
	n := c.leaderNode("n1")
	for _, port := range n.ports() {
		for _, offer := range alpnOffers {
			if port == n.api && len(offer) == 1 && offer[0] == "h2" {
				continue // This client counts as a gRPC client.
			}
			for who, want := range map[string]int{"client/web": 200, "reader/eve": 403, "nobody/x": 401} {
				body := twoBranches
				if want == 200 {
					body += strings.Repeat(" ", 256<<10) // more than detection may buffer
				}
				if got := postStatus(c.webClient(who, offer), "https://"+port, body); got != want {
					t.Errorf("%s, %s, %q: status %d, want %d", port, who, offer, got, want)
				}
			}
		}
	}
}

func TestDisabledHTTPIsNotServedOnTheGRPCPort(t *testing.T) {
	n := (&testNetwork{}).serve(t, "n1", func(c *Config) { c.DisableHTTP = true })
	n.coordinator.lead(true)
	checkSDKSubmits(t, n.api, client.Security{})
	if got := postStatus(http.DefaultClient, "http://"+n.api, twoBranches); got != 0 {
		t.Errorf("status %d", got)
	}
}

// wildcardListener listens on loopback, but reports the address of all interfaces.
type wildcardListener struct{ net.Listener }

func (wildcardListener) Addr() net.Addr { return &net.TCPAddr{IP: net.IPv4zero} }

func TestHTTPWithoutTLSStaysOnItsOwnAddress(t *testing.T) {
	s, err := New((&testNetwork{}).leader(t, "n1").cfg)
	if err != nil {
		t.Fatal(err)
	}
	g, h, served := listen(t), listen(t), make(chan error, 1)
	go func() { served <- s.Serve(wildcardListener{g}, h) }()
	for l, want := range map[net.Listener]int{g: 0, h: http.StatusOK} {
		if got := postStatus(http.DefaultClient, "http://"+l.Addr().String(), twoBranches); got != want {
			t.Errorf("status %d, want %d", got, want)
		}
	}
	s.Abort()
	if err := <-served; err != nil {
		t.Error(err)
	}
}

func TestClosedConnectionsDoNotCountAgainstTheLimit(t *testing.T) {
	n := (&testNetwork{}).serve(t, "n1", func(c *Config) { c.MaxConnections = 1 })
	n.coordinator.lead(true)
	for _, port := range n.ports() {
		for _, sent := range []string{"", "PRI *", "GET /healthz HTTP/1.0\r\n\r\n"} {
			conn, err := net.Dial("tcp", port)
			if err != nil {
				t.Fatal(err)
			}
			io.WriteString(conn, sent)
			conn.Close()
			checkSDKSubmits(t, port, client.Security{})
		}
	}
}

func TestStopFinishesHTTPRequestsOnBothPorts(t *testing.T) {
	c := newSecuredCluster(t)
	n := c.leaderNode("n1")
	begun, release, statuses := make(chan struct{}), make(chan struct{}), make(chan int, 4)
	n.coordinator.submit = func(ctx context.Context, s coordinator.Submission) (coordinator.Result, error) {
		begun <- struct{}{}
		<-release
		return committed(s.ID), ctx.Err()
	}
	for _, port := range n.ports() {
		for _, offer := range [][]string{nil, {"h2", "http/1.1"}} {
			web := c.webClient("client/web", offer)
			go func() { statuses <- postStatus(web, "https://"+port, twoBranches) }()
			<-begun
		}
	}
	silent, err := tls.Dial("tcp", n.api, c.source("client/web").Client(""))
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	stopped := make(chan error, 1)
	go func() { stopped <- n.Stop(t.Context()) }()
	io.Copy(io.Discard, silent) // Stop closes a connection whose protocol is still unknown.
	close(release)
	for range cap(statuses) {
		if got := <-statuses; got != 200 {
			t.Errorf("status %d", got)
		}
	}
	if err := <-stopped; err != nil {
		t.Error(err)
	}
}
