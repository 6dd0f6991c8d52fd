// These tests use real TLS connections. They check that only nodes can name another caller, that
// HTTP has the same checks as gRPC, and that rate limits hold.
package transport

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/transport/access"
	"github.com/decree-tx/decree/transport/api/decree/submitmany"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/certs"
	"github.com/decree-tx/decree/transport/client"
	"github.com/decree-tx/decree/transport/internal/apierr"
	"github.com/decree-tx/decree/transport/internal/auth"
)

// A forwarded call carries its original caller, and only a node can set that metadata.
func TestOnlyNodesCanForwardACallerIdentity(t *testing.T) {
	token, line := access.NewToken(certs.Identity{Role: certs.Client, Name: "batch"})
	c := newSecuredCluster(t, line)
	leader := c.leaderNode("n1")
	follower := c.node("n2", nil)
	follower.follow("n1")

	seen := make(chan string, 10)
	leader.coordinator.begin = func(ctx context.Context, id txn.TxID, timeout time.Duration) (*txn.Transaction, error) {
		seen <- auth.CallerOf(ctx).String()
		return beginning(id), nil
	}
	web := decreev1.NewTransactionsClient(c.dial(follower, "client/web"))
	if _, err := web.Begin(t.Context(), &decreev1.BeginRequest{}); err != nil {
		t.Fatal(err)
	}
	if got := <-seen; got != "client/web" {
		t.Errorf("the leader saw %q", got)
	}
	// Every node rejects a forged caller from every other role.
	for _, n := range []*testNode{leader, follower} {
		for _, who := range []string{"client/web", "operator/ada", "reader/eve", "participant/bank"} {
			forged := metadata.AppendToOutgoingContext(t.Context(), auth.MetadataCaller, "operator/ada")
			_, err := decreev1.NewTransactionsClient(c.dial(n, who)).Begin(forged, &decreev1.BeginRequest{})
			if status.Code(err) != codes.PermissionDenied {
				t.Errorf("%s says that it is another: %v", who, err)
			}
		}
	}
	forged := metadata.AppendToOutgoingContext(t.Context(), auth.MetadataCaller, "operator/ada", "authorization", "Bearer "+token)
	if _, err := decreev1.NewTransactionsClient(c.dial(leader, "")).Begin(forged, &decreev1.BeginRequest{}); status.Code(err) != codes.PermissionDenied {
		t.Errorf("a token's holder says that it is another: %v", err)
	}
	// Even a node must name exactly one valid caller.
	for _, caller := range [][]string{{}, {""}, {"node/n1"}, {"root/x"}, {"client/web", "operator/ada"}} {
		ctx := t.Context()
		for _, one := range caller {
			ctx = metadata.AppendToOutgoingContext(ctx, auth.MetadataCaller, one)
		}
		_, err := decreev1.NewTransactionsClient(c.dial(leader, "node/n3")).Begin(ctx, &decreev1.BeginRequest{})
		if code := status.Code(err); code != codes.PermissionDenied && code != codes.Unauthenticated {
			t.Errorf("a node passes on the caller %q: %v", caller, err)
		}
	}
	if len(seen) > 0 {
		t.Errorf("the coordinator was asked by %q", <-seen)
	}
}

// A follower's stream to the leader carries the submissions of many callers.
func TestEachStreamedSubmissionIsAuthorized(t *testing.T) {
	c := newSecuredCluster(t)
	leader := c.leaderNode("n1")
	follower := c.node("n2", nil)
	follower.follow("n1")
	request := func() *decreev1.SubmitRequest {
		return &decreev1.SubmitRequest{Branches: []*decreev1.NewBranch{{Participant: "a"}}}
	}
	submit := func(n *testNode, who, caller string) error {
		ready := func(context.Context) error { return nil }
		line := submitmany.New(t.Context(), c.dial(n, who), ready)
		defer line.Close()
		_, err := line.SubmitFor(t.Context(), nil, caller, request())
		return err
	}
	for _, tt := range []struct {
		who, caller string
		want        codes.Code
	}{
		{"client/web", "", codes.OK},
		{"operator/ada", "", codes.OK},
		{"client/web", "client/shop", codes.PermissionDenied},
		{"operator/ada", "client/shop", codes.PermissionDenied},
		{"node/n3", "client/shop", codes.OK},
		{"node/n3", "", codes.Unauthenticated},
		{"node/n3", "reader/eve", codes.PermissionDenied},
		{"node/n3", "node/n1", codes.PermissionDenied},
	} {
		for _, n := range []*testNode{leader, follower} {
			if err := submit(n, tt.who, tt.caller); status.Code(err) != tt.want {
				t.Errorf("%s for %q: %v, want %s", tt.who, tt.caller, err, tt.want)
			}
		}
	}
}

func TestHTTPEnforcesAccessControl(t *testing.T) {
	token, line := access.NewToken(certs.Identity{Role: certs.Reader, Name: "page"})
	c := newSecuredCluster(t, line)
	n := c.leaderNode("n1")
	ask := func(who, bearer, method, path, body string, header ...string) (int, string) {
		t.Helper()
		web := c.httpClient(who)
		r, err := http.NewRequestWithContext(t.Context(), method, strings.Replace(n.web, "http:", "https:", 1)+path, strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		if bearer != "" {
			r.Header.Set("Authorization", bearer)
		}
		for i := 0; i+1 < len(header); i += 2 {
			r.Header.Set(header[i], header[i+1])
		}
		answer, err := web.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		defer answer.Body.Close()
		text, _ := io.ReadAll(answer.Body)
		return answer.StatusCode, string(text)
	}
	const submit = `{"branches":[{"participant":"a","json":1}]}`
	for _, tt := range []struct {
		who, bearer, method, path, body string
		want                            int
	}{
		{"", "", "GET", "/healthz", "", 200},
		{"", "", "GET", "/readyz", "", 200},
		{"", "", "GET", "/v1/cluster", "", 401},
		{"", "", "POST", "/v1/transactions", submit, 401},
		{"", "Bearer " + token, "GET", "/v1/cluster", "", 200},
		{"", "bearer " + token, "GET", "/v1/transactions", "", 200},
		{"", "Bearer " + token, "POST", "/v1/transactions", submit, 403},
		{"", "Bearer " + token + "x", "GET", "/v1/cluster", "", 401},
		{"", "Basic " + token, "GET", "/v1/cluster", "", 401},
		{"client/web", "", "POST", "/v1/transactions", submit, 200},
		{"client/web", "", "GET", "/v1/participants", "", 403},
		{"client/web", "Bearer " + token, "POST", "/v1/transactions", submit, 403}, // The token overrides the certificate.
		{"client/web", "Bearer nonsense", "POST", "/v1/transactions", submit, 401},
		{"operator/ada", "", "GET", "/v1/participants", "", 200},
		{"participant/a", "", "GET", "/v1/transactions", "", 403},
		{"node/n9", "", "GET", "/v1/cluster", "", 403},
	} {
		got, text := ask(tt.who, tt.bearer, tt.method, tt.path, tt.body)
		if got != tt.want {
			t.Errorf("%s %s by %q %.20q: %d %s, want %d", tt.method, tt.path, tt.who, tt.bearer, got, text, tt.want)
		}
		if strings.Contains(text, token) {
			t.Error("a token was leaked")
		}
	}
	// Headers that claim an identity are ignored.
	for _, name := range []string{"Decree-Caller", "Grpc-Metadata-Decree-Caller"} {
		if got, text := ask("client/web", "", "GET", "/v1/participants", "", name, "operator/ada"); got != 403 {
			t.Errorf("%s is believed: %d %s", name, got, text)
		}
	}
	if answer, err := http.Get(n.web + "/v1/cluster"); err != nil || answer.StatusCode != 400 {
		t.Errorf("plain text: %v, %v", answer, err)
	} else {
		answer.Body.Close()
	}
}

// The SDK can authenticate with a token until it is revoked, which also affects open streams.
func TestTokensOverGRPC(t *testing.T) {
	token, line := access.NewToken(certs.Identity{Role: certs.Client, Name: "web"})
	c := newSecuredCluster(t, line)
	n := c.leaderNode("n1")
	sdk := func(s client.Security) *client.Client {
		s.CA = c.path("ca.pem")
		one, err := client.New(client.Config{Endpoints: []string{n.api}, Security: s})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { one.Close() })
		return one
	}
	c.put("token", []byte(token+"\n"))
	for name, s := range map[string]client.Security{"a token": {Token: token}, "a token's file": {TokenFile: c.path("token")}} {
		one := sdk(s)
		if _, err := one.Submit(t.Context(), client.Transaction{Branches: []client.Branch{client.JSON("a", 1)}}); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		if _, err := one.Participants(t.Context()); !errors.Is(err, client.ErrDenied) {
			t.Errorf("%s of a client lists participants: %v", name, err)
		}
	}
	if _, err := sdk(client.Security{}).Status(t.Context()); !errors.Is(err, client.ErrUnauthenticated) {
		t.Errorf("status without credentials: %v, want ErrUnauthenticated", err)
	}
	one := sdk(client.Security{Token: token})
	if _, err := one.Submit(t.Context(), client.Transaction{Branches: []client.Branch{client.JSON("a", 1)}}); err != nil {
		t.Fatal(err)
	}
	c.admit()
	if _, err := one.Submit(t.Context(), client.Transaction{Branches: []client.Branch{client.JSON("a", 1)}}); !errors.Is(err, client.ErrUnauthenticated) {
		t.Errorf("a token that was taken away, on a stream that is open: %v", err)
	}
	if _, err := client.New(client.Config{Endpoints: []string{n.api}, Security: client.Security{TokenFile: c.path("none")}}); err == nil {
		t.Error("a missing token file was accepted")
	}
}

// This covers a plaintext client of a TLS node, and the reverse.
func TestTLSMismatchIsExplained(t *testing.T) {
	c := newSecuredCluster(t)
	secure, plain := c.leaderNode("n1"), (&testNetwork{}).leader(t, "n2")
	ask := func(api string, s client.Security) error {
		one, err := client.New(client.Config{Endpoints: []string{api}, Security: s})
		if err != nil {
			t.Fatal(err)
		}
		defer one.Close()
		_, err = one.Status(t.Context())
		return err
	}
	for _, tt := range []struct {
		name, api string
		s         client.Security
		want      string
	}{
		{"plain text to TLS", secure.api, client.Security{}, "it speaks TLS, but this client uses plaintext"},
		{"TLS to plain text", plain.api, client.Security{CA: c.path("ca.pem")}, "does not speak TLS"},
		{"another authority", secure.api, client.Security{CA: newSecuredCluster(t).path("ca.pem")}, "unknown authority"},
	} {
		if err := ask(tt.api, tt.s); !errors.Is(err, client.ErrUnavailable) || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: %v, want %q", tt.name, err, tt.want)
		}
	}
	low := c.source("client/web").Client("127.0.0.1")
	low.MinVersion, low.MaxVersion, low.NextProtos = tls.VersionTLS12, tls.VersionTLS12, []string{"h2"}
	if conn, err := tls.Dial("tcp", secure.api, low); err == nil {
		conn.Close()
		t.Error("TLS 1.2 is spoken")
	}
}

func TestPerIdentityLimits(t *testing.T) {
	c := newSecuredCluster(t, "client/web rate=1000000 in-flight=2")
	c.limits = access.Limits{InFlight: 1}
	n := c.leaderNode("n1")
	entered, leave := make(chan struct{}, 10), make(chan struct{})
	n.coordinator.submit = func(ctx context.Context, s coordinator.Submission) (coordinator.Result, error) {
		entered <- struct{}{}
		<-leave
		return committed(s.ID), nil
	}
	begin := func(who string) error {
		_, err := decreev1.NewTransactionsClient(c.dial(n, who)).Begin(t.Context(), &decreev1.BeginRequest{})
		return err
	}
	line := submitmany.New(t.Context(), c.dial(n, "client/web"), func(context.Context) error { return nil })
	defer line.Close()
	answers := make(chan error, 10)
	for range 2 { // Each submission on the stream counts.
		go func() {
			_, err := line.Submit(t.Context(), nil, &decreev1.SubmitRequest{Branches: []*decreev1.NewBranch{{Participant: "a"}}})
			answers <- err
		}()
		<-entered
	}
	over := func(err error) {
		t.Helper()
		if _, delay := apierr.ClassifyAttempt(err); status.Code(err) != codes.ResourceExhausted || apierr.ReasonOf(err) != apierr.ReasonBusy || delay <= 0 {
			t.Errorf("one call too many: %v", err)
		}
	}
	_, err := line.Submit(t.Context(), nil, &decreev1.SubmitRequest{Branches: []*decreev1.NewBranch{{Participant: "a"}}})
	over(err)
	over(begin("client/web"))
	if err := begin("client/shop"); err != nil {
		t.Errorf("another client's calls count against the limit: %v", err)
	}
	close(leave)
	for range 2 {
		if err := <-answers; err != nil {
			t.Error(err)
		}
	}
	if err := begin("client/web"); err != nil {
		t.Errorf("calls that were answered count: %v", err)
	}
}

// Without Security there is no guard, and calls have no caller.
func TestUnsecuredNodeIgnoresCallerIdentity(t *testing.T) {
	n := (&testNetwork{}).leader(t, "n1")
	if n.guard != nil {
		t.Error("there is a guard")
	}
	conn, err := grpc.NewClient(n.api, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	forged := metadata.AppendToOutgoingContext(t.Context(), auth.MetadataCaller, "operator/ada")
	n.coordinator.begin = func(ctx context.Context, id txn.TxID, timeout time.Duration) (*txn.Transaction, error) {
		if who := auth.CallerOf(ctx); who != (certs.Identity{}) {
			return nil, fmt.Errorf("the caller is %s", who)
		}
		return beginning(id), nil
	}
	if _, err := decreev1.NewTransactionsClient(conn).Begin(forged, &decreev1.BeginRequest{}); err != nil {
		t.Error(err)
	}
}
