package transport

import (
	"context"
	"testing"
	"time"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm/txn"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// A node that retries a submission after a failover gets a replay from the new leader. If the
// node made the txid, the client cannot have sent the request before.
func TestRequestWithoutTxIDOrKeyIsNeverAReplay(t *testing.T) {
	n := (&testNetwork{}).leader(t, "n1")
	n.coordinator.submit = func(_ context.Context, s coordinator.Submission) (coordinator.Result, error) {
		r := committed(s.ID)
		r.Replayed = true
		return r, nil
	}
	c := n.client(t)
	if res, err := c.Submit(t.Context(), submission()); err != nil || res.GetResult().GetReplayed() {
		t.Errorf("Submit returned %v, %v", res, err)
	}
	if r := submitOnStream(t, n, submission()); r == nil || r.GetReplayed() {
		t.Errorf("SubmitMany returned %v", r)
	}
}

// A node that reaches no leader in time answers from its own state.
func TestResponseFromLocalStateIsAReplay(t *testing.T) {
	n := (&testNetwork{}).serve(t, "n1", nil)
	n.log.register("bank-a", "bank-b")
	id := txn.KeyedID(txn.Owner{}, "order-1", txn.Time(time.Now().UnixNano()))
	branches := []txn.Branch{txn.NewBranch("bank-a", []byte("debit")), txn.NewBranch("bank-b", []byte("credit"))}
	n.log.apply(txn.Stage{ID: id, Key: "order-1", Branches: branches, Timeout: time.Minute}, txn.Decide{ID: id, Decision: txn.Commit})

	byKey, byTxID := submission(), submission()
	byKey.Key, byTxID.Txid = "order-1", id.String()
	for _, req := range []*decreev1.SubmitRequest{byKey, byTxID} {
		c := newSubmitCall(&transactions{Server: n.Server})
		if err := c.begin(req, coordinator.Caller{}); err != nil {
			t.Fatal(err)
		}
		if r, err := c.call.GiveUp(coordinator.ErrNotLeader); err != nil || !r.GetReplayed() {
			t.Errorf("%v returned %v, %v", req, r, err)
		}
	}
}
