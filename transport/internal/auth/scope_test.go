package auth

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/transport/access"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

func TestEveryMethodHasAScopeRule(t *testing.T) {
	for method := range methodRoles {
		if _, ok := scopeRules[method]; !ok && !strings.HasPrefix(method, "/grpc.") {
			t.Errorf("%s has no entry in scopeRules; decide what a limited reader or operator may do with it", method)
		}
	}
}

// noTransactions knows no transaction. Its leader answers with err.
type noTransactions struct{ err error }

func (noTransactions) Known(string) *decreev1.Transaction { return nil }
func (noTransactions) Missing(txn.TxID) error             { return txn.ErrUnknown }

func (n noTransactions) AtLeader(context.Context, string) (*decreev1.Transaction, error) {
	return nil, n.err
}

// A limited operator may commit a block that is not in the log yet, but only the leader can say that it is not.
func TestScopeAllowsAnUnknownTransactionOnlyIfTheLeaderHasAnswered(t *testing.T) {
	path := filepath.Join(t.TempDir(), "access")
	if err := os.WriteFile(path, []byte("operator/shop participants=orders\nclient/* participants=*"), 0o600); err != nil {
		t.Fatal(err)
	}
	file, err := access.Open(path, nil)
	if err != nil {
		t.Fatal(err)
	}
	for leaderErr, want := range map[error]codes.Code{nil: codes.OK, coordinator.ErrNotLeader: codes.Unavailable} {
		g := NewGuard(Config{Access: file, Transactions: noTransactions{leaderErr}})
		request := &decreev1.CommitRequest{Txid: "01890a5d-ac96-774b-bcce-b302099a8057", Begin: &decreev1.BeginRequest{}}
		info := &grpc.UnaryServerInfo{FullMethod: decreev1.Transactions_Commit_FullMethodName}
		_, err := g.Unary(gatewayContext(t, "operator/shop"), request, info, func(context.Context, any) (any, error) { return nil, nil })
		if status.Code(err) != want {
			t.Errorf("after the leader's error %v: got %v, want %s", leaderErr, err, want)
		}
	}
}
