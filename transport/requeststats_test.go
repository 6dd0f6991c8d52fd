package transport

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm/txn"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/internal/apierr"
)

// expectFailing compares a node's failing requests with a summary such as "submit: 2 BUSY of 3".
func expectFailing(t *testing.T, n *testNode, want string) {
	t.Helper()
	var kinds []string
	for _, k := range n.FailingRequests() {
		text := k.GetKind() + ":"
		for _, f := range k.GetFailures() {
			text += fmt.Sprintf(" %d %s", f.GetCount(), f.GetReason())
		}
		kinds = append(kinds, fmt.Sprintf("%s of %d", text, k.GetTotal()))
	}
	if got := strings.Join(kinds, "; "); got != want {
		t.Errorf("failing requests are %q, want %q", got, want)
	}
}

func TestRequestsAreCountedOnceAtTheNodeThatTheClientCalled(t *testing.T) {
	var network testNetwork
	leader, follower := network.leader(t, "n1"), network.serve(t, "n2", nil)
	follower.follow("n1")
	leader.coordinator.submit = func(_ context.Context, s coordinator.Submission) (coordinator.Result, error) {
		if s.Key != "" {
			return coordinator.Result{}, txn.ErrKeysLost
		}
		return committed(s.ID), nil
	}
	keyed := submission()
	keyed.Key = "order-1"

	follower.client(t).Submit(t.Context(), keyed)
	follower.curl(t, "POST", "/v1/transactions", `{"key": "order-1", "branches": [{"participant": "bank-a", "json": {}}]}`)
	stream := follower.submitMany(t.Context(), t)
	stream.send(1, keyed, submission(), submission(), submission(), submission())
	for sequence := range uint64(5) {
		stream.answer(sequence + 1)
	}
	expectFailing(t, follower, "keyed submit: 3 KEYS_LOST of 3") // although most submissions commit
	expectFailing(t, leader, "")
}

func TestOrdinaryResponsesAreNotFailures(t *testing.T) {
	var network testNetwork
	n := network.leader(t, "n1")
	timeout := txn.Reason{Code: txn.ReasonTimeout, Detail: "too slow", Retry: true}
	n.coordinator.submit = func(_ context.Context, s coordinator.Submission) (coordinator.Result, error) {
		if len(s.Branches) == 1 {
			return aborted(s.ID, timeout), nil
		}
		return aborted(s.ID, txn.Reason{Code: txn.ReasonVote, Detail: "insufficient funds"}), nil
	}
	n.coordinator.inquire = func(_ context.Context, id txn.TxID) (coordinator.Result, error) { return aborted(id, timeout), nil }
	c, id := n.client(t), txid(t).String()

	c.Submit(t.Context(), submission())
	c.Inquire(t.Context(), &decreev1.InquireRequest{Txid: id})
	c.Get(t.Context(), &decreev1.GetRequest{Txid: id})
	n.curl(t, "GET", "/v1/participants/unknown", "")
	for range 5 {
		c.Get(t.Context(), &decreev1.GetRequest{Txid: "typo"})
		n.curl(t, "GET", "/v1/transactions/typo/timeline", "")
	}
	expectFailing(t, n, "")

	slow := submission()
	slow.Branches = slow.Branches[:1]
	c.Submit(t.Context(), slow)
	c.Submit(t.Context(), slow)
	expectFailing(t, n, "submit: 2 ABORT_CODE_TIMEOUT of 3")
}

func TestOnlyTransientAbortsOfOpenTransactionsAreFailures(t *testing.T) {
	var network testNetwork
	leader, follower := network.leader(t, "n1"), network.serve(t, "n2", nil)
	follower.follow("n1")
	leader.coordinator.enlist = func(_ context.Context, _ txn.TxID, b txn.Branch) (*txn.Transaction, error) {
		if b.Participant == "slow" {
			return nil, coordinator.TransientError{Err: coordinator.ErrAborted}
		}
		return nil, fmt.Errorf("%w: the card is declined", coordinator.ErrAborted)
	}
	for _, n := range []*testNode{leader, follower} {
		prepare := func(participant string) {
			n.client(t).Enlist(t.Context(), &decreev1.EnlistRequest{Txid: txid(t).String(), Prepare: true, Branch: &decreev1.NewBranch{Participant: participant}})
		}
		prepare("payments")
		expectFailing(t, n, "")
		prepare("slow")
		prepare("slow")
		expectFailing(t, n, "enlist: 2 TRANSACTION_ABORTED of 3")
	}
}

func TestDeniedCallsAreCountedButUnauthenticatedOnesAreNot(t *testing.T) {
	c := newSecuredCluster(t)
	n := c.leaderNode("n1")
	decreev1.NewTransactionsClient(c.dial(n, "")).Submit(t.Context(), submission())
	expectFailing(t, n, "")
	reader := c.dial(n, "reader/dashboard")
	decreev1.NewTransactionsClient(reader).Submit(t.Context(), submission())
	expectFailing(t, n, "submit: 1 PERMISSION_DENIED of 1")

	// A client learns the reason, but not the message about another caller's request.
	status, err := decreev1.NewClusterClient(c.dial(n, "client/shop")).Status(t.Context(), &decreev1.StatusRequest{})
	if text := fmt.Sprint(status.GetFailingRequests()); err != nil || !strings.Contains(text, apierr.ReasonDenied) || strings.Contains(text, "dashboard") {
		t.Errorf("a client sees %s (%v)", text, err)
	}
	look, err := decreev1.NewLiveClient(reader).Look(t.Context(), &decreev1.LookRequest{})
	if text := fmt.Sprint(look.GetView().GetStatus().GetFailingRequests()); err != nil || !strings.Contains(text, "dashboard") {
		t.Errorf("a reader sees %s (%v)", text, err)
	}
}

func TestRejectedHTTPRequestsAreCountedByRoute(t *testing.T) {
	var network testNetwork
	n := network.leader(t, "n1")
	n.curl(t, "POST", "/v1/transactions", "not JSON")
	n.curl(t, "POST", "/v1/transactions", `{"brunches": []}`)
	n.curl(t, "POST", "/wp-login.php", "not JSON")
	expectFailing(t, n, "submit: 2 INVALID_REQUEST of 2")
}
