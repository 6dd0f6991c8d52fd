package transport

import (
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/decree-tx/decree/fsm/txn"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// stageFor logs a transaction of an owner, and returns its txid.
func (n *testNode) stageFor(t *testing.T, owner string) string {
	id := txid(t)
	n.log.apply(txn.Stage{ID: id, Branches: []txn.Branch{txn.NewBranch("a", nil)}, Timeout: time.Minute, Owner: txn.OwnerOf(owner)})
	return id.String()
}

func ownersIn(page *decreev1.ListResponse) string {
	var owners []string
	for _, t := range page.GetTransactions() {
		owners = append(owners, t.GetOwner())
	}
	slices.Sort(owners)
	return strings.Join(owners, " ")
}

func TestListFiltersByOwner(t *testing.T) {
	c := newSecuredCluster(t)
	n := c.leaderNode("n1")
	n.log.register("a")
	n.stageFor(t, "client/shop")
	n.stageFor(t, "client/web")
	for _, tt := range []struct{ caller, filter, want string }{
		{"operator/ann", "", "client/shop client/web"},
		{"operator/ann", "client/shop", "client/shop"},
		{"reader/dashboard", "client/web", "client/web"},
		{"operator/ann", "client/other", ""},
		{"client/shop", "", "client/shop"},
		{"client/shop", "client/shop", "client/shop"},
		{"client/shop", "client/web", ""},
	} {
		page, err := decreev1.NewTransactionsClient(c.dial(n, tt.caller)).List(t.Context(), &decreev1.ListRequest{Owner: tt.filter})
		if got := ownersIn(page); err != nil || got != tt.want {
			t.Errorf("%s with the filter %q gets transactions of %q, want %q: %v", tt.caller, tt.filter, got, tt.want, err)
		}
	}
	for _, malformed := range []string{"shop", "client/", "service/shop"} {
		_, err := decreev1.NewTransactionsClient(c.dial(n, "operator/ann")).List(t.Context(), &decreev1.ListRequest{Owner: malformed})
		if status.Code(err) != codes.InvalidArgument || !strings.Contains(err.Error(), "such as client/shop") {
			t.Errorf("the filter %q: %v", malformed, err)
		}
	}
}
