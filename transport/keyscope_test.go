package transport

import (
	"testing"

	"google.golang.org/grpc/metadata"

	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/transport/access"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/certs"
)

// Keys are scoped to the owner, so instances of one application must map to the same one.
func TestCredentialsOfOneIdentityShareAKeyScope(t *testing.T) {
	web := certs.Identity{Role: certs.Client, Name: "web"}
	firstToken, firstLine := access.NewToken(web)
	secondToken, secondLine := access.NewToken(web)
	c := newSecuredCluster(t, firstLine, secondLine)
	n := c.leaderNode("n1")
	n.log.apply(fsm.RaiseLevel{Level: fsm.LevelKey})
	for i, tt := range []struct{ certificate, token, owner string }{
		{"client/web", "", "client/web"},
		{"", firstToken, "client/web"},
		{"", secondToken, "client/web"},
		{"client/batch", "", "client/batch"},
		{"operator/web", "", "operator/web"},
	} {
		ctx := t.Context()
		if tt.token != "" {
			ctx = metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+tt.token)
		}
		req := submission()
		req.Txid, req.Key = "", "order-4711"
		if _, err := decreev1.NewTransactionsClient(c.dial(n, tt.certificate)).Submit(ctx, req); err != nil {
			t.Fatalf("request %d: %v", i, err)
		}
		n.coordinator.mu.Lock()
		owner := n.coordinator.submits[i].Owner
		n.coordinator.mu.Unlock()
		if owner.String() != tt.owner {
			t.Errorf("request %d has owner %q, want %q", i, owner, tt.owner)
		}
	}
}
