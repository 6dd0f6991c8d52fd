package e2e

// One txid is submitted to two nodes while a participant's commits fail. The transaction must run once,
// and both clients must get the recorded outcome. It is not reported as delivered before every branch
// has acknowledged (R10, R11).

import (
	"bytes"
	"context"
	"errors"
	"os"
	"testing"
	"time"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

func TestOneTxidAtTwoNodesWhileCommitsFail(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	c := startCluster(t)
	c.deposit("bank-a", "alice", 10)
	c.holdAll("after-decision")
	txid := mustTxID(t)

	transfer := client.Transaction{TxID: txid, Timeout: hangTimeout, Branches: []client.Branch{
		client.JSON("bank-a", add("alice", -1)), client.JSON("bank-b", add("bob", 1)),
	}}
	answers := make(chan answer, 2)
	ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
	defer cancel()
	untilDecided := transfer
	untilDecided.Wait = client.WaitDecision
	for _, s := range c.Nodes[:2] {
		go func() {
			r, err := c.at(s).Submit(ctx, untilDecided)
			answers <- answer{r, err}
		}()
	}
	// bank-b stops between its vote and its commit.
	c.awaitAnyHeld("after-decision")
	c.pause(c.banks["bank-b"].Process)
	c.releaseAll("after-decision")
	for range 2 {
		a := <-answers
		if a.err != nil || a.result.Outcome != client.Committed {
			t.Errorf("told %v, %v", a.result.Outcome, a.err)
		}
		if a.result.Delivered {
			t.Error("told delivered while bank-b had not acknowledged")
		}
	}
	for _, s := range c.Nodes {
		c.await(s.Name()+" to show the transaction as committing", func(ctx context.Context) bool {
			return c.getOnce(ctx, s, txid).GetState() == decreev1.State_STATE_COMMITTING
		})
	}
	// A client that waits for delivery gets the outcome just before its deadline. A busy machine can
	// miss that moment, and then the client asks again.
	for _, s := range c.Nodes[:2] {
		node := c.at(s)
		poll.NoError(t, s.Name()+" to answer before the deadline", func() error {
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
			defer cancel()
			r, err := node.Submit(ctx, transfer)
			if err == nil && (r.Outcome != client.Committed || r.Delivered) {
				t.Errorf("%s returned %+v while bank-b is stopped", s.Name(), r)
			}
			return err
		})
	}
	other := transfer
	other.Branches = []client.Branch{client.JSON("bank-a", add("alice", -2))}
	again, done := context.WithTimeout(context.Background(), hangTimeout)
	defer done()
	if _, err := c.Client.Submit(again, other); !errors.Is(err, client.ErrReused) {
		t.Errorf("the txid with other content: %v", err)
	}

	c.must(c.banks["bank-b"].Resume())
	r, err := c.at(c.Nodes[2]).Submit(again, transfer)
	if err != nil || r.Outcome != client.Committed || !r.Delivered {
		t.Errorf("after bank-b went on: %+v, %v", r, err)
	}
	c.settled(txid)
	c.check("bank-a", "alice", 9)
	c.check("bank-b", "bob", 1)
	c.nothingPrepared()
}

// at returns a client with one node as its only endpoint.
func (c *testCluster) at(n *localcluster.Node) *client.Client {
	c.t.Helper()
	one, err := c.DialNode(n)
	c.must(err)
	c.t.Cleanup(func() { _ = one.Close() })
	return one
}

func TestReleaseBinaryHasNoFailpoints(t *testing.T) {
	tier.From(t, tier.CI)
	contents := map[string][]byte{}
	for _, tags := range []string{"", "failpoints"} {
		content, err := os.ReadFile(build(t, tags))
		if err != nil {
			t.Fatal(err)
		}
		contents[tags] = content
	}
	for _, name := range []string{"DECREE_FAILPOINT_DIR", "before-receipts", "during-transfer"} {
		if !bytes.Contains(contents["failpoints"], []byte(name)) {
			t.Errorf("%s is not in a build with failpoints: this test proves nothing", name)
		}
		if bytes.Contains(contents[""], []byte(name)) {
			t.Errorf("%s is in a build without failpoints", name)
		}
	}
}
