package transport

import (
	"context"
	"net/http"
	"slices"
	"testing"

	"google.golang.org/grpc/status"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm/txn"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/internal/apierr"
)

// deadlockedOnce starts a leader and a follower. The first transaction is a deadlock's victim, and
// later ones fail with the error, or commit if it is nil.
func deadlockedOnce(t *testing.T, later error) (leader, follower *testNode) {
	t.Helper()
	network := &testNetwork{}
	leader, follower = network.leader(t, "n1"), network.serve(t, "n2", nil)
	follower.follow("n1")
	leader.coordinator.submit = func(_ context.Context, s coordinator.Submission) (coordinator.Result, error) {
		if s.ID != leader.coordinator.ids()[0] {
			return committed(s.ID), later
		}
		r := aborted(s.ID, txn.Reason{Code: txn.ReasonVote, Retry: true, Detail: txn.DeadlockDetail + "a and b"})
		r.Delivered = s.Wait == coordinator.WaitDelivery
		return r, nil
	}
	return leader, follower
}

// submitOnStream sends one request through SubmitMany.
func submitOnStream(t *testing.T, n *testNode, req *decreev1.SubmitRequest) *decreev1.Result {
	t.Helper()
	stream, err := n.client(t).SubmitMany(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if err := stream.Send(&decreev1.SubmitManyRequest{Submissions: []*decreev1.Submission{{Request: req}}}); err != nil {
		t.Fatal(err)
	}
	var frame *decreev1.SubmitManyResponse
	for len(frame.GetAnswers()) == 0 {
		if frame, err = stream.Recv(); err != nil {
			t.Fatal(err)
		}
	}
	return frame.GetAnswers()[0].GetResult()
}

func submitAsCall(t *testing.T, n *testNode, req *decreev1.SubmitRequest) *decreev1.Result {
	t.Helper()
	res, err := n.client(t).Submit(t.Context(), req)
	if err != nil {
		t.Fatal(err)
	}
	return res.GetResult()
}

func TestNodeRerunsADeadlockVictimOnlyIfItMadeTheTxID(t *testing.T) {
	for way, submit := range map[string]func(*testing.T, *testNode, *decreev1.SubmitRequest) *decreev1.Result{"call": submitAsCall, "stream": submitOnStream} {
		for i, role := range []string{"leader", "follower"} {
			send := func(t *testing.T, req *decreev1.SubmitRequest) (*decreev1.Result, []txn.TxID) {
				leader, follower := deadlockedOnce(t, nil)
				r := submit(t, []*testNode{leader, follower}[i], req)
				return r, leader.coordinator.ids()
			}
			t.Run(way+" to "+role, func(t *testing.T) {
				// With WAIT_DECISION the second submission waits for the abort to be delivered.
				for wait, want := range map[decreev1.Wait]int{decreev1.Wait_WAIT_DELIVERY: 2, decreev1.Wait_WAIT_DECISION: 3} {
					req := submission()
					req.Wait = wait
					r, ids := send(t, req)
					if len(ids) != want || len(slices.Compact(slices.Clone(ids))) != 2 ||
						r.GetOutcome() != decreev1.Outcome_OUTCOME_COMMITTED || r.GetTxid() != ids[want-1].String() {
						t.Errorf("%s: got %v after %v", wait, r, ids)
					}
				}
				req := submission()
				req.Txid = txid(t).String()
				if r, ids := send(t, req); len(ids) != 1 || r.GetOutcome() != decreev1.Outcome_OUTCOME_ABORTED {
					t.Errorf("with a txid: got %v after %v", r, ids)
				}
			})
		}
	}
}

func TestDeadlockVictimIsRerunOverHTTP(t *testing.T) {
	leader, follower := deadlockedOnce(t, nil)
	code, body := follower.curl(t, http.MethodPost, "/v1/transactions", `{"branches":[{"participant":"bank-a","json":{}}]}`)
	if ids := leader.coordinator.ids(); code != http.StatusOK || body["outcome"] != "committed" || body["txid"] != ids[len(ids)-1].String() {
		t.Errorf("got %d %v after %v", code, body, ids)
	}
}

func TestUnknownOutcomeOfARerunNamesTheLatestTxID(t *testing.T) {
	leader, _ := deadlockedOnce(t, coordinator.ErrOutcomeUnknown)
	c := newSubmitCall(&transactions{Server: leader.Server})
	if err := c.begin(submission(), coordinator.Caller{}); err != nil {
		t.Fatal(err)
	}
	victim, err := c.local(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	c.call.Local = func(ctx context.Context) (*decreev1.Result, error) {
		cancel()
		return c.local(ctx)
	}
	_, err = c.rerun(ctx, 0, victim)
	info, _ := apierr.InfoOf(status.Convert(err))
	if ids := leader.coordinator.ids(); len(ids) != 2 || info.GetReason() != apierr.ReasonOutcomeUnknown || info.GetMetadata()[apierr.MetadataTxID] != ids[1].String() {
		t.Errorf("got %v, %v after %v", err, info, ids)
	}
}
