package e2e

// What is proven here: a node of an older release, which knows no keys, never runs a submission
// with one. The client waits until the cluster is upgraded, and it runs once.

import (
	"context"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/transport/client"
)

func TestAKeyWaitsForTheUpgrade(t *testing.T) {
	t.Parallel()
	const lastWithoutKeys = "0.1.0"
	before, after := buildRelease(t, lastWithoutKeys), build(t, "")
	c := startClusterOf(t, testcluster.Config{Binary: before})
	ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
	defer cancel()
	order := client.Transaction{Key: "order-4711", Branches: []client.Branch{client.JSON("bank-a", add("alice", 1))}}
	type answer struct {
		result client.Result
		err    error
	}
	answered := make(chan answer, 1)
	go func() {
		r, err := c.Client.Submit(ctx, order)
		answered <- answer{r, err}
	}()
	known := c.commitOne()
	for _, s := range c.Nodes {
		var ran []string
		node := c.at(s)
		c.await(s.Name()+" to list a transaction", func(context.Context) bool {
			for tx, err := range node.List(ctx, client.Filter{}) {
				c.must(err)
				ran = append(ran, tx.GetTxid())
			}
			return len(ran) > 0
		})
		if len(ran) != 1 || ran[0] != known {
			t.Errorf("beside %s ran %v", known, ran)
		}
		c.restart(s, after)
	}
	first := <-answered
	c.must(first.err)
	again, err := c.Client.Submit(ctx, order)
	c.must(err)
	if first.result.Outcome != client.Committed || again.TxID != first.result.TxID {
		t.Errorf("the answer is %+v, and then %+v", first.result, again)
	}
	var runs []string
	for tx, err := range c.Client.List(ctx, client.Filter{Key: order.Key}) {
		c.must(err)
		runs = append(runs, tx.GetTxid())
	}
	if len(runs) != 1 || runs[0] != again.TxID {
		t.Errorf("it ran as %v, and the client was told of %s", runs, again.TxID)
	}
}
