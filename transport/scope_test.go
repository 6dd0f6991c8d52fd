package transport

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

const shopScope = "operator/shop participants=orders,stock:catalogue\nreader/shop participants=orders"

// teams is a cluster in which all the data of billing is "billing-data", and likewise for the other participants.
type teams struct {
	*securedCluster
	leader, follower     *testNode
	own, shared, foreign string // committed transactions, with damage at every branch
}

func newTeams(t *testing.T, leaderFile, followerFile string) *teams {
	x := &teams{}
	x.securedCluster, x.leader, x.follower = grantCluster(t, leaderFile, followerFile)
	x.own, x.foreign, x.shared = x.commit(t, "orders"), x.commit(t, "billing"), x.commit(t, "orders", "billing")
	c := x.leader.coordinator
	c.loads = []coordinator.Load{{Participant: "billing", Failures: 99, LastError: "billing-data"}, {Participant: "orders", LastError: "orders-data"}}
	c.deliveries = []coordinator.Delivery{{Branch: 2, LastError: "billing-data"}}
	c.timelines = []coordinator.Timeline{{Branches: []coordinator.BranchTimeline{
		{Branch: 1, Evidence: "orders-data"}, {Branch: 2, VoteDetail: "billing-data", LastError: "billing-data", Evidence: "billing-data"},
	}}}
	c.inquire = func(_ context.Context, id txn.TxID) (coordinator.Result, error) {
		tx, _ := x.leader.cfg.Machine.Transaction(id)
		return coordinator.ResultOf(tx), nil
	}
	return x
}

func (x *teams) apply(commands ...fsm.Command) {
	x.leader.log.apply(commands...)
	x.follower.log.apply(commands...)
}

func stageAt(t *testing.T, owner string, names ...string) txn.Stage {
	s := txn.Stage{ID: txid(t), Timeout: time.Minute, Owner: txn.OwnerOf(owner)}
	for _, name := range names {
		s.Branches = append(s.Branches, txn.NewBranch(name, nil))
	}
	return s
}

func (x *teams) commit(t *testing.T, names ...string) string {
	s := stageAt(t, "client/web", names...)
	decide, acknowledge := txn.Decide{ID: s.ID, Decision: txn.Commit}, txn.Acknowledge{ID: s.ID}
	for i, name := range names {
		decide.Results = append(decide.Results, txn.BranchResult{Branch: i + 1, Result: []byte(`"` + name + `-data"`)})
		acknowledge.Receipts = append(acknowledge.Receipts, txn.BranchReceipt{Branch: i + 1, Receipt: txn.HeuristicAbort})
	}
	x.apply(s, decide, acknowledge)
	return s.ID.String()
}

// eitherNode runs a test with the limits on only one node, as if the other had an older access file.
func eitherNode(t *testing.T, file string, test func(t *testing.T, x *teams, limiting *testNode)) {
	t.Run("leader", func(t *testing.T) { x := newTeams(t, file, ""); test(t, x, x.leader) })
	t.Run("follower", func(t *testing.T) { x := newTeams(t, "", file); test(t, x, x.follower) })
}

func firstMessage[M any](stream grpc.ServerStreamingClient[M], err error) (*M, error) {
	if err != nil {
		return nil, err
	}
	return stream.Recv()
}

func TestScopeDeniesExactlyTheClusterWideMethods(t *testing.T) {
	c, n, _ := grantCluster(t, shopScope, "")
	// Like permissions, this list deliberately repeats the rules.
	denied := strings.Fields("EndPause Put Delete AddNode RemoveNode TransferLeadership SetGroup AcceptKeys Save ListUnresolved GetEvidence Decide GetRecovery ListRecoveredCommits Dismiss")
	conn, web := c.dial(n, "operator/shop"), c.httpClient("operator/shop")
	for _, row := range permissions {
		_, name, isRPC := strings.Cut(row.rpc, "/")
		want := slices.Contains(denied, name)
		if isRPC {
			if err := callRPC(t, conn, row.rpc, !want); strings.Contains(fmt.Sprint(err), "concerns the whole cluster") != want {
				t.Errorf("%s: got %v, want denied=%t", row.rpc, err, want)
			}
		}
		for _, route := range row.routes {
			if got := callRoute(t, web, n, route); want && got != codes.PermissionDenied {
				t.Errorf("%s is not denied", route)
			}
		}
	}
}

func TestScopeHidesTheDataOfOtherParticipants(t *testing.T) {
	eitherNode(t, shopScope, func(t *testing.T, x *teams, n *testNode) {
		refused := stageAt(t, "client/web", "orders", "billing")
		x.apply(refused, txn.Decide{ID: refused.ID, Decision: txn.Abort, Reason: txn.Reason{Code: txn.ReasonVote, Branch: 2, Detail: "billing-data", Values: `"billing-data"`}})
		for _, name := range []string{"orders", "billing"} {
			x.apply(fsm.Audited{Who: "operator/root", Action: "retry deliveries", Target: name, Why: name + "-data"})
		}
		x.apply(fsm.Audited{Who: "operator/root", Action: "abort key", Target: "orders", Why: "billing-data"})
		for _, who := range []string{"reader/shop", "operator/shop", "operator/root"} {
			// The unlimited operator shows that each response has something to hide.
			check := func(text string, err error) {
				t.Helper()
				revealed := strings.Contains(text, "billing-data") || strings.Contains(text, x.foreign)
				if err != nil || revealed != (who == "operator/root") || !strings.Contains(text, "orders-data") && !strings.Contains(text, refused.ID.String()) {
					t.Errorf("%s gets %s, %v", who, text, err)
				}
			}
			see := func(m proto.Message, err error) { t.Helper(); check(fmt.Sprint(m), err) }
			ctx, conn := t.Context(), x.dial(n, who)
			api := decreev1.NewTransactionsClient(conn)
			for _, id := range []string{x.shared, refused.ID.String()} {
				see(api.Get(ctx, &decreev1.GetRequest{Txid: id}))
				see(firstMessage(api.Watch(ctx, &decreev1.WatchRequest{Txid: id})))
				see(decreev1.NewTimelinesClient(conn).GetTimeline(ctx, &decreev1.GetTimelineRequest{Txid: id}))
				see(decreev1.NewVerdictsClient(conn).ListVerdicts(ctx, &decreev1.ListVerdictsRequest{Txids: []string{id, x.foreign, refused.ID.String()}}))
				if who != "reader/shop" {
					see(api.Inquire(ctx, &decreev1.InquireRequest{Txid: id}))
				}
			}
			see(api.List(ctx, &decreev1.ListRequest{}))
			see(decreev1.NewDeliveriesClient(conn).ListDeliveries(ctx, &decreev1.ListDeliveriesRequest{}))
			see(decreev1.NewOperationsClient(conn).ListAudit(ctx, &decreev1.ListAuditRequest{}))
			see(firstMessage(decreev1.NewLiveClient(conn).WatchCluster(ctx, &decreev1.WatchClusterRequest{})))
			if n == x.leader {
				see(decreev1.NewLiveClient(conn).Look(ctx, &decreev1.LookRequest{}))
			}
			response, err := x.httpClient(who).Get(strings.Replace(n.web, "http:", "https:", 1) + "/v1/transactions:watch?txid=" + x.shared)
			if err != nil {
				t.Fatal(err)
			}
			body, err := io.ReadAll(response.Body)
			response.Body.Close()
			check(string(body), err)
		}
		conn := x.dial(n, "reader/shop")
		if list, err := decreev1.NewParticipantsClient(conn).List(t.Context(), &decreev1.ParticipantsListRequest{}); len(list.GetParticipants()) != 1 {
			t.Errorf("got %v, %v, want only orders", list, err)
		}
		for _, err := range []error{
			errorOf(decreev1.NewTransactionsClient(conn).Get(t.Context(), &decreev1.GetRequest{Txid: x.foreign})),
			errorOf(decreev1.NewTimelinesClient(conn).GetTimeline(t.Context(), &decreev1.GetTimelineRequest{Txid: x.foreign})),
		} {
			if status.Code(err) != codes.NotFound {
				t.Errorf("another team's transaction: %v", err)
			}
		}
	})
}

func TestScopeLimitsForwardedActions(t *testing.T) {
	eitherNode(t, shopScope, func(t *testing.T, x *teams, _ *testNode) {
		ctx, conn := t.Context(), x.dial(x.follower, "operator/shop")
		api, ops, deliveries := decreev1.NewTransactionsClient(conn), decreev1.NewOperationsClient(conn), decreev1.NewDeliveriesClient(conn)
		want := func(allowed bool, what any, results ...error) {
			t.Helper()
			for i, err := range results {
				if (status.Code(err) != codes.PermissionDenied) != allowed {
					t.Errorf("call %d for %v: got %v, want allowed=%t", i, what, err, allowed)
				}
			}
		}
		for _, name := range []string{"orders", "stock", "billing"} {
			want(name == "orders", name,
				errorOf(decreev1.NewParticipantsClient(conn).Check(ctx, &decreev1.CheckRequest{Name: name})),
				errorOf(deliveries.ListDeliveries(ctx, &decreev1.ListDeliveriesRequest{Participant: name})),
				errorOf(firstMessage(decreev1.NewReadsClient(conn).Export(ctx, &decreev1.ExportRequest{Participants: []string{name}}))),
				errorOf(api.Submit(ctx, &decreev1.SubmitRequest{Branches: []*decreev1.NewBranch{payloadBranch(name, `{"sql":"SELECT 1"}`)}})))
		}
		for branch := range uint32(4) {
			refs := []*decreev1.DeliveryRef{{Txid: x.own, Branch: 1}, {Txid: x.shared, Branch: branch}}
			want(branch == 1, branch,
				errorOf(ops.ExamineBranch(ctx, &decreev1.ExamineBranchRequest{Txid: x.shared, Branch: branch})),
				errorOf(ops.ResolveBranch(ctx, &decreev1.ResolveBranchRequest{Txid: x.shared, Branch: branch, As: decreev1.Outcome_OUTCOME_ABORTED, Reason: "r"})),
				errorOf(deliveries.GetDelivery(ctx, &decreev1.GetDeliveryRequest{Txid: x.shared, Branch: branch})),
				errorOf(deliveries.UpdateDeliveries(ctx, &decreev1.UpdateDeliveriesRequest{Deliveries: refs, Action: decreev1.DeliveryAction_DELIVERY_ACTION_RETRY})))
		}
		for _, tt := range []struct {
			owner, names           string
			inquire, abort, commit bool
		}{
			{"operator/shop", "stock", true, true, true},
			{"client/web", "orders stock", true, true, false},
			{"client/web", "orders billing", true, false, false},
			{"client/web", "stock", false, false, false},
			{"client/web", "billing", false, false, false},
		} {
			s := stageAt(t, tt.owner, strings.Fields(tt.names)...)
			x.leader.log.apply(s) // The follower is behind.
			id := s.ID.String()
			want(tt.inquire, tt, errorOf(api.Inquire(ctx, &decreev1.InquireRequest{Txid: id})))
			want(tt.abort, tt, errorOf(api.Abort(ctx, &decreev1.AbortRequest{Txid: id})))
			want(tt.commit, tt, errorOf(api.Commit(ctx, &decreev1.CommitRequest{Txid: id})),
				errorOf(api.Enlist(ctx, &decreev1.EnlistRequest{Txid: id, Branch: payloadBranch("orders", "{}")})))
		}
		want(false, "an unknown txid", errorOf(api.Abort(ctx, &decreev1.AbortRequest{Txid: txid(t).String()})))
		for _, owner := range []string{"operator/shop", "client/web", ""} {
			want(owner == "operator/shop", owner, errorOf(api.Abort(ctx, &decreev1.AbortRequest{Key: "k", Owner: owner})),
				errorOf(api.Inquire(ctx, &decreev1.InquireRequest{Key: "k", Owner: owner})))
		}
	})
}

func TestLimitedOperatorAbortsItsBlockBeforeItIsLogged(t *testing.T) {
	x := newTeams(t, shopScope, shopScope)
	abort := func(id string) error {
		begin := &decreev1.BeginRequest{Txid: id, Started: true, External: []string{"orders"}, Secret: joinSecret, Template: "t"}
		return errorOf(decreev1.NewTransactionsClient(x.dial(x.follower, "operator/shop")).Abort(t.Context(), &decreev1.AbortRequest{Txid: id, Begin: begin}))
	}
	if err := abort(txid(t).String()); err != nil {
		t.Errorf("its own block: %v", err)
	}
	if err := abort(x.foreign); status.Code(err) != codes.PermissionDenied {
		t.Errorf("another team's transaction: %v", err)
	}
	x.leader.coordinator.startErr = coordinator.ErrInvalid
	x.leader.coordinator.abort = func(ctx context.Context, id txn.TxID, _ string, _ coordinator.Wait) (coordinator.Result, error) {
		if !coordinator.CallerOf(ctx).All {
			return coordinator.Result{}, txn.ErrUnknown
		}
		return aborted(id, txn.Reason{Code: txn.ReasonClient}), nil
	}
	if err := abort(txid(t).String()); status.Code(err) != codes.NotFound {
		t.Errorf("another team's unlogged block: %v", err)
	}
}

func TestCheckDoesNotNameTheLockHoldersOfOtherTeams(t *testing.T) {
	x := newTeams(t, shopScope, "")
	x.leader.coordinator.check = func(context.Context, string) (found coordinator.Inspection, _ error) {
		for _, text := range []string{x.own, x.foreign} {
			id, _ := txidOf(text)
			tx, _ := x.leader.cfg.Machine.Transaction(id)
			found.Locking = append(found.Locking, coordinator.LockingTransaction{Transaction: tx})
		}
		return found, nil
	}
	for who, want := range map[string]string{"operator/shop": hiddenHolder, "operator/root": x.foreign} {
		r, err := decreev1.NewParticipantsClient(x.dial(x.leader, who)).Check(t.Context(), &decreev1.CheckRequest{Name: "orders"})
		if got := r.GetWarnings(); len(got) != 2 || !strings.Contains(got[0], x.own) || !strings.Contains(got[1], want) {
			t.Errorf("%s gets %q, %v", who, got, err)
		}
	}
}

func TestFailedScopeLookupIsNotAnUnknownTransaction(t *testing.T) {
	x := newTeams(t, shopScope, shopScope)
	x.leader.coordinator.lead(false)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := x.follower.lookup.AtLeader(ctx, txid(t).String()); err == nil {
		t.Error("the txid was reported as unknown without a response from the leader")
	}
}

func TestScopedPagesSkipOtherTeams(t *testing.T) {
	eitherNode(t, shopScope, func(t *testing.T, x *teams, n *testNode) {
		x.commit(t, "billing")
		conn := x.dial(n, "reader/shop")
		var listToken, deliveryToken string
		for _, want := range []string{x.shared, x.own} {
			list, err := decreev1.NewTransactionsClient(conn).List(t.Context(), &decreev1.ListRequest{PageSize: 1, PageToken: listToken})
			if got := list.GetTransactions(); len(got) != 1 || got[0].GetTxid() != want {
				t.Fatalf("got %v, %v, want %s", list, err, want)
			}
			page, err := decreev1.NewDeliveriesClient(conn).ListDeliveries(t.Context(), &decreev1.ListDeliveriesRequest{PageSize: 1, PageToken: deliveryToken})
			if got := page.GetDeliveries(); len(got) != 1 || got[0].GetTxid() != want {
				t.Fatalf("got %v, %v, want %s", page, err, want)
			}
			listToken, deliveryToken = list.GetNextPageToken(), page.GetNextPageToken()
		}
	})
}

func TestNewScopeAppliesToAnOpenWatch(t *testing.T) {
	x := newTeams(t, "", "")
	watch, err := decreev1.NewTransactionsClient(x.dial(x.leader, "reader/shop")).Watch(t.Context(), &decreev1.WatchRequest{})
	if err == nil {
		_, err = watch.Header()
	}
	if err != nil {
		t.Fatal(err)
	}
	x.admit(shopScope)
	x.commit(t, "billing")
	want := x.commit(t, "orders")
	if got, err := watch.Recv(); got.GetTransaction().GetTxid() != want {
		t.Errorf("got %v, %v, want %s", got, err, want)
	}
}
