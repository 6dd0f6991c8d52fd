package daemon

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/decree-tx/decree/cmd/internal/config"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/participants/sim"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
	"github.com/decree-tx/decree/transport/operatortoken"
)

// startWithOwnTokens starts nodes that each keep a token in their data directory, as containers do.
// The test's own account has no token. It returns a follower first.
func startWithOwnTokens(t *testing.T, anonymous bool) []*member {
	unusable := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(unusable, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("XDG_CONFIG_HOME", unusable)
	t.Setenv("TMPDIR", unusable)
	t.Setenv(operatortoken.Env, "")
	drivers := participants.Drivers{"sim": &sim.Driver{}}
	members := startMembers(t, func(cfg *config.Server, o *Options) {
		cfg.HTTPAddr, cfg.AnonymousOperators, o.Drivers = ports.ForTest(t), anonymous, drivers
	})
	poll.NoError(t, "a leader", func() error {
		if !slices.ContainsFunc(members[1:], func(m *member) bool { return m.daemon.node.Coordinator.Leads() }) {
			slices.Reverse(members)
			return errors.New("none of the last two nodes leads")
		}
		return nil
	})
	return members
}

func (m *member) token(t *testing.T) string {
	token, err := os.ReadFile(filepath.Join(m.cfg.DataDir, "operator-token"))
	if err != nil {
		t.Fatal(err)
	}
	return strings.TrimSpace(string(token))
}

// administer registers a participant and saves a backup, and returns the error of each.
func administer(ctx context.Context, c *client.Client) []error {
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	_, err := c.PutParticipant(ctx, &decreev1.Participant{Name: "a", Driver: "sim"})
	return []error{err, c.SaveSnapshot(ctx, false, func(*decreev1.SnapshotHeader) (io.Writer, error) { return io.Discard, nil })}
}

func wantAllowed(t *testing.T, c *client.Client) {
	t.Helper()
	poll.NoError(t, "the operator's calls", func() error { return errors.Join(administer(t.Context(), c)...) })
}

func wantRefused(ctx context.Context, t *testing.T, c *client.Client) {
	t.Helper()
	for _, err := range administer(ctx, c) {
		if !errors.Is(err, client.ErrUnauthenticated) || !strings.Contains(err.Error(), "decree token show") {
			t.Errorf("got %v, want a refusal that says how to get the token", err)
		}
	}
}

func TestOperatorTokenWithoutTLS(t *testing.T) {
	tier.From(t, tier.CI)
	members := startWithOwnTokens(t, false)
	follower, all := members[0], connect(t, members, client.Security{})

	t.Run("another account is refused, also if it claims to be a node", func(t *testing.T) {
		wantRefused(t.Context(), t, all)
		wantRefused(metadata.AppendToOutgoingContext(t.Context(), "decree-hops", "1", "decree-node", follower.id, "decree-process", "guess"), t, all)
		t.Setenv(operatortoken.Env, "decree_NOTTHETOKENOFANYNODEHERE")
		wantRefused(t.Context(), t, all)
	})
	t.Run("a follower's account reaches the leader through it", func(t *testing.T) {
		t.Setenv("DECREE_DATA_DIR", follower.cfg.DataDir)
		wantAllowed(t, all)
	})
	t.Run("the variable works from any account", func(t *testing.T) {
		t.Setenv(operatortoken.Env, follower.token(t)+"\n")
		wantAllowed(t, all)
	})
	t.Run("transactions and status need no token", func(t *testing.T) {
		_, err := all.Submit(t.Context(), client.Transaction{Branches: []client.Branch{client.JSON("a", 1)}})
		_, errCheck := all.CheckParticipant(t.Context(), "a")
		_, errStatus := all.Status(t.Context())
		if err := errors.Join(err, errCheck, errStatus); err != nil {
			t.Error(err)
		}
	})
	t.Run("a proof for another address is useless", func(t *testing.T) {
		t.Setenv("DECREE_DATA_DIR", follower.cfg.DataDir)
		relayed, err := client.New(client.Config{Endpoints: []string{"127.0.0.1:1"}, DialOptions: []grpc.DialOption{
			grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) {
				conn, err := net.Dial("tcp", follower.cfg.GRPCAddr)
				return relayedConn{conn}, err
			}),
		}})
		if err != nil {
			t.Fatal(err)
		}
		defer relayed.Close()
		wantRefused(t.Context(), t, relayed)
	})
	t.Run("HTTP takes a bearer token", func(t *testing.T) {
		own, _ := follower.daemon.server.SessionToken()
		other, _ := members[1].daemon.server.SessionToken()
		for token, want := range map[string]int{"": 401, "wrong": 401, other: 401, own: 200, follower.token(t): 200} {
			r, _ := http.NewRequestWithContext(t.Context(), http.MethodPut, "http://"+follower.cfg.HTTPAddr+"/v1/participants/b", strings.NewReader(`{"driver":"sim"}`))
			r.Header.Set("Authorization", "Bearer "+token)
			r.Close = true
			response, err := http.DefaultClient.Do(r)
			if err != nil {
				t.Fatal(err)
			}
			if response.Body.Close(); response.StatusCode != want {
				t.Errorf("token %q: got %s, want %d", token, response.Status, want)
			}
		}
	})
}

// relayedConn looks like a connection to a proxy, which passes everything on to the node.
type relayedConn struct{ net.Conn }

func (relayedConn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 1} }

func TestAnonymousOperatorsNeedNoToken(t *testing.T) {
	tier.From(t, tier.CI)
	wantAllowed(t, connect(t, startWithOwnTokens(t, true), client.Security{}))
}
