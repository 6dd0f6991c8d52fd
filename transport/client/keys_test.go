package client_test

// These tests check what the client sends with a key, to which cluster, and what it returns. The
// tests in package transport use real nodes to check that a key commits once.

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/decree-tx/decree/fsm/group"
	"github.com/decree-tx/decree/fsm/txn"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

func order() client.Transaction {
	t := transfer()
	t.Key = "order-4711"
	return t
}

// Every retry uses the same key, and the final error names it (R11).
func TestRetryUsesTheSameKey(t *testing.T) { synctest.Test(t, retryUsesTheSameKey) }

func retryUsesTheSameKey(t *testing.T) {
	nodes, c := startInMemory(t, 1, false)
	nodes[0].script(answer(outcomeUnknown), answer(busy))
	if r, err := c.Submit(within(t, 10*time.Second), order()); err != nil || r.Outcome != client.Committed {
		t.Fatal(r, err)
	}
	if len(nodes[0].got) != 3 {
		t.Errorf("%d attempts", len(nodes[0].got))
	}
	for _, req := range nodes[0].got {
		if req.GetKey() != "order-4711" {
			t.Errorf("sent %v", req)
		}
	}

	forever := slices.Repeat([]step{answer(outcomeUnknown)}, 1000)
	nodes[0].script(forever...)
	_, err := c.Submit(within(t, 150*time.Millisecond), order())
	var unknown *client.UnknownError
	if !errors.As(err, &unknown) || unknown.Key != "order-4711" || unknown.TxID != "" || !strings.Contains(err.Error(), "order-4711") {
		t.Errorf("got %v", err)
	}

	// A cluster that was restored between two attempts does not know the outcome of the first.
	nodes[0].script(answer(outcomeUnknown), answer(refusal(codes.FailedPrecondition, "KEYS_LOST", 0)))
	_, err = c.Submit(within(t, 10*time.Second), order())
	if !errors.Is(err, client.ErrOutcomeUnknown) || !errors.Is(err, client.ErrKeysLost) {
		t.Errorf("got %v", err)
	}
}

func TestAKeyWithATxIDIsNotSent(t *testing.T) {
	nodes, c := start(t, 1, true)
	both := order()
	both.TxID = "01890a5d-ac96-774b-bcce-b302099a8057"
	if _, err := c.Submit(t.Context(), both); err == nil || len(nodes[0].seen()) != 0 {
		t.Errorf("got %v after %d requests", err, len(nodes[0].seen()))
	}
}

func TestResults(t *testing.T) {
	nodes, c := cluster(t, 1)
	same := func(context.Context, *node) (*decreev1.Result, error) {
		return &decreev1.Result{Outcome: decreev1.Outcome_OUTCOME_COMMITTED, Results: map[string][]byte{
			"orders": []byte(`{"order":[{"id":9007199254740993}]}`), "bank-a": {0xff},
		}}, nil
	}
	nodes[0].script(same)
	r, err := c.Submit(soon(t), order())
	if err != nil {
		t.Fatal(err)
	}
	var got struct{ Order []struct{ ID int64 } }
	if err := r.Results.JSON("orders", &got); err != nil || len(got.Order) != 1 || got.Order[0].ID != 9007199254740993 {
		t.Errorf("%+v, %v", got, err)
	}
	if string(r.Results.Bytes("bank-a")) != "\xff" {
		t.Errorf("bytes %q", r.Results.Bytes("bank-a"))
	}
	for _, none := range []string{"bank-a", "bank-b"} {
		if err := r.Results.JSON(none, &got); err == nil || !strings.Contains(err.Error(), none) {
			t.Errorf("JSON of %s: %v", none, err)
		}
	}
	var names []string
	for name := range r.Results.All() {
		names = append(names, name)
	}
	if !slices.Equal(names, []string{"bank-a", "orders"}) {
		t.Errorf("names %q", names)
	}
	if again, err := c.Submit(soon(t), order()); err != nil || r.Results == again.Results {
		t.Errorf("other results are the same, %v", err)
	}
	nodes[0].script(same)
	if again, err := c.Submit(soon(t), order()); err != nil || r != again {
		t.Errorf("%+v is not %+v, %v", again, r, err)
	}
	for name := range (client.Results{}).All() {
		t.Errorf("the zero Results have %q", name)
	}
}

// A key is routed to the group that owns its txids, regardless of the key's owner.
func TestAKeyGoesToItsGroup(t *testing.T) {
	nodes, g := startThreeGroups(t, 1)
	for _, key := range []string{"order-1", "order-2", "order-3", "order-4", "order-5", "order-6"} {
		of := group.Number(txn.KeyedID(txn.OwnerOf("client/shop"), key, txn.Time(time.Now().UnixNano())), 3) - 1
		before := len(nodes[of].seen())
		if _, err := g.Submit(soon(t), client.Transaction{Key: key, Branches: []client.Branch{client.Bytes("a", nil)}}); err != nil {
			t.Fatal(err)
		}
		if len(nodes[of].seen()) != before+1 {
			t.Errorf("%s did not go to group %d", key, of+1)
		}
	}
	for i, n := range nodes {
		if len(n.seen()) == 0 {
			t.Errorf("group %d got nothing", i+1)
		}
	}
}
