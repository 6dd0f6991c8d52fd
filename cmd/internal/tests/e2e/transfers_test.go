package e2e

// These fixtures run transactions at the two banks, and read their state from nodes and participants.

import (
	"context"
	"fmt"
	"testing"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

// answer is the response that a client received.
type answer struct {
	result client.Result
	err    error
}

func add(key string, amount int) map[string]any {
	return map[string]any{"ops": []any{map[string]any{"op": "add", "key": key, "amount": amount, "min": 0}}}
}

func (c *testCluster) deposit(bank, key string, amount int) {
	c.t.Helper()
	c.mustCommit(client.JSON(bank, add(key, amount)))
}

// check reads a balance with a transaction of its own: the branch votes no unless
// the key has the value.
func (c *testCluster) check(bank, key string, want int) {
	c.t.Helper()
	op := map[string]any{"op": "check", "key": key, "min": want, "max": want}
	c.mustCommit(client.JSON(bank, map[string]any{"ops": []any{op}}))
}

func (c *testCluster) mustCommit(branches ...client.Branch) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), hangTimeout)
	defer cancel()
	r, err := c.Client.Submit(ctx, client.Transaction{Branches: branches})
	if err == nil {
		err = r.Err()
	}
	if err != nil {
		c.t.Fatal(err)
	}
}

// settled waits until every node reports the transaction as finished.
func (c *testCluster) settled(txid string) {
	c.t.Helper()
	for _, s := range c.Nodes {
		c.await(fmt.Sprintf("the end at %s", s.Name()), func(ctx context.Context) bool {
			return c.getOnce(ctx, s, txid).GetState() == decreev1.State_STATE_COMMITTED
		})
	}
}

func (c *testCluster) get(s *localcluster.Node, txid string) *decreev1.Transaction {
	ctx, cancel := context.WithTimeout(context.Background(), hangTimeout)
	defer cancel()
	return c.getOnce(ctx, s, txid)
}

// getOnce reads a transaction from one node, and returns nil if that fails.
func (c *testCluster) getOnce(ctx context.Context, s *localcluster.Node, txid string) *decreev1.Transaction {
	one, err := c.DialNode(s)
	if err != nil {
		c.t.Fatal(err)
	}
	defer one.Close()
	tx, err := one.Get(ctx, txid)
	if err != nil {
		return nil
	}
	return tx
}

func (c *testCluster) nothingPrepared() {
	c.t.Helper()
	for bank := range c.banks {
		c.await("nothing prepared at "+bank, func(ctx context.Context) bool {
			r, err := c.Client.CheckParticipant(ctx, bank)
			return err == nil && r.GetReachable() && r.GetPrepared() == 0
		})
	}
}

func mustTxID(t testing.TB) string {
	t.Helper()
	id, err := client.NewTxID()
	if err != nil {
		t.Fatal(err)
	}
	return id
}

func mustStruct(t testing.TB, fields map[string]any) *structpb.Struct {
	t.Helper()
	s, err := structpb.NewStruct(fields)
	if err != nil {
		t.Fatal(err)
	}
	return s
}
