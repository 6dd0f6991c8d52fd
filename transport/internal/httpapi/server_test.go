package httpapi

import (
	"context"
	"encoding/json"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/grpc"

	"github.com/decree-tx/decree/participants/participanttest/poll"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/internal/auth"
	"github.com/decree-tx/decree/transport/internal/limits"
	"github.com/decree-tx/decree/transport/internal/portmux"
)

const someTxID = "01890a5d-ac96-774b-bcce-b302099a8057"

const twoBranches = `{"branches":[{"participant":"bank-a","json":{"b":"<1>","a":[true,null,2]}},{"participant":"bank-b","payload":"Y3JlZGl0"}]}`

// testNode is a running Server with a service whose Submit and List succeed.
type testNode struct {
	decreev1.UnimplementedTransactionsServer
	web      string                // the server's URL
	onSubmit func(context.Context) // may be nil
}

func (n *testNode) Submit(ctx context.Context, _ *decreev1.SubmitRequest) (*decreev1.SubmitResponse, error) {
	if n.onSubmit != nil {
		n.onSubmit(ctx)
	}
	return &decreev1.SubmitResponse{}, nil
}

func (*testNode) List(context.Context, *decreev1.ListRequest) (*decreev1.ListResponse, error) {
	return &decreev1.ListResponse{}, nil
}

func readOpenAPI(t *testing.T) []byte {
	text, err := os.ReadFile("../../api/openapi.json")
	if err != nil {
		t.Fatal(err)
	}
	return text
}

func serve(t *testing.T) *testNode { return serveWithLimit(t, limits.DefaultRequestBytes) }

func serveWithLimit(t *testing.T, maxRequestBytes int) *testNode {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	n, logger := &testNode{web: "http://" + l.Addr().String()}, hclog.NewNullLogger()
	s := New(t.Context(), Config{
		OpenAPI: readOpenAPI(t), Logger: logger,
		Unary: func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
			return handler(ctx, req)
		},
		OnReject: func(string, *http.Request, error) {},
		Leads:    func() bool { return true },
		Limiter: limits.New(limits.Config{
			MaxRequestBytes: maxRequestBytes, Stopping: t.Context(), Caller: auth.CallerOf, Connection: auth.ConnectionOf,
		}),
	})
	decreev1.RegisterTransactionsServer(s, n)
	mux := portmux.New(portmux.Config{MaxConnections: 100, HandshakeTimeout: poll.Timeout, IdleTimeout: IdleTimeout, Logger: logger})
	var work sync.WaitGroup
	work.Go(func() { mux.Serve(t.Context(), l, portmux.HTTP) })
	work.Go(func() { s.Serve(mux.Listener(portmux.HTTP)) })
	t.Cleanup(func() {
		s.Close()
		s.Wait()
		work.Wait()
	})
	return n
}

// curl sends a request and reads a JSON answer.
func (n *testNode) curl(t *testing.T, method, path, body string) (int, map[string]any) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), method, n.web+path, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Content-Type", "application/x-www-form-urlencoded") // the default of curl -d
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	raw, err := io.ReadAll(res.Body)
	if err != nil {
		t.Fatal(err)
	}
	if got := res.Header.Get("Content-Type"); got != "application/json" {
		t.Errorf("%s %s: content type %q: %s", method, path, got, raw)
	}
	var answer map[string]any
	if err := json.Unmarshal(raw, &answer); err != nil {
		t.Fatalf("%s %s: %v in %s", method, path, err, raw)
	}
	return res.StatusCode, answer
}

// The test of every role in package transport repeats this list, so that a change has to be made twice.
func TestOnlyTheseRoutesNeedNoIdentity(t *testing.T) {
	s := &Server{cfg: Config{Page: http.NotFoundHandler()}}
	want := []string{"GET /healthz", "GET /readyz", "GET /ui/", "GET /v1/openapi.json", "GET /{$}"}
	if got := slices.Sorted(maps.Keys(s.publicRoutes())); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
