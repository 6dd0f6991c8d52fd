package transport

import (
	"context"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/transport/api/decree/submitmany"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/internal/apierr"
)

const shopGrant = "client/shop participants=orders,stock:catalogue,payments:catalogue"

type fakeSQLDriver struct{ participants.SQLDriver }

// grantCluster starts a leader and a follower, each with its own access file.
func grantCluster(t *testing.T, leaderFile, followerFile string) (c *securedCluster, leader, follower *testNode) {
	c = newSecuredCluster(t, leaderFile)
	drivers := participants.Drivers{"fake": fakeSQLDriver{}, "service": fakeDriver{}}
	leader = c.node("n1", func(cfg *Config) { cfg.Drivers = drivers })
	leader.coordinator.lead(true)
	leader.node.believe("n1")
	follower = c.node("n2", func(cfg *Config) {
		cfg.Drivers, cfg.Security.Access = drivers, newSecuredCluster(t, followerFile).access
	})
	follower.follow("n1")
	for _, n := range []*testNode{leader, follower} {
		n.log.register("orders", "stock", "billing")
		n.log.apply(fsm.PutParticipant{Participant: fsm.Participant{Name: "payments", Driver: "service", Config: []byte("{}")}})
	}
	leader.coordinator.read = func(context.Context, []txn.Branch, time.Duration) (coordinator.ReadResult, error) {
		return coordinator.ReadResult{}, nil
	}
	return c, leader, follower
}

func payloadBranch(participant, payload string) *decreev1.NewBranch {
	return &decreev1.NewBranch{Participant: participant, Content: &decreev1.NewBranch_Payload{Payload: []byte(payload)}}
}

// branchCalls returns every way to have decree run a branch. The branch is never the first of a list.
func branchCalls(t *testing.T, conn *grpc.ClientConn, b *decreev1.NewBranch) map[string]error {
	ctx, api, id := t.Context(), decreev1.NewTransactionsClient(conn), txid(t).String()
	list := []*decreev1.NewBranch{payloadBranch("orders", "{}"), b}
	if b.GetParticipant() == "orders" {
		list[0] = payloadBranch("stock", "{}")
	}
	stream := submitmany.New(ctx, conn, func(context.Context) error { return nil })
	defer stream.Close()
	return map[string]error{
		"submit":        errorOf(api.Submit(ctx, &decreev1.SubmitRequest{Branches: list})),
		"stream":        errorOf(stream.Submit(ctx, nil, &decreev1.SubmitRequest{Branches: list})),
		"enlist":        errorOf(api.Enlist(ctx, &decreev1.EnlistRequest{Txid: id, Branch: b})),
		"early prepare": errorOf(api.Enlist(ctx, &decreev1.EnlistRequest{Txid: id, Branch: b, Prepare: true})),
		"join":          errorOf(api.Enlist(ctx, &decreev1.EnlistRequest{Txid: id, Branch: b, Secret: joinSecret})),
		"commit":        errorOf(api.Commit(ctx, &decreev1.CommitRequest{Txid: id, Branches: list})),
		"read":          errorOf(decreev1.NewReadsClient(conn).Read(ctx, &decreev1.ReadRequest{Branches: list})),
	}
}

// externalCalls returns every way to run a branch on the client's own connection.
func externalCalls(t *testing.T, conn *grpc.ClientConn, participant string) map[string]error {
	ctx, api, id := t.Context(), decreev1.NewTransactionsClient(conn), txid(t).String()
	begin := &decreev1.BeginRequest{Txid: id, External: []string{participant}, Started: true, Secret: joinSecret, Template: "t"}
	b := &decreev1.NewBranch{Participant: participant}
	return map[string]error{
		"begin":              errorOf(api.Begin(ctx, begin)),
		"template":           errorOf(api.Begin(ctx, &decreev1.BeginRequest{External: begin.GetExternal(), TemplateOnly: true})),
		"enlist":             errorOf(api.Enlist(ctx, &decreev1.EnlistRequest{Txid: id, Branch: b, External: true})),
		"join":               errorOf(api.Enlist(ctx, &decreev1.EnlistRequest{Txid: id, Branch: b, External: true, Secret: joinSecret})),
		"begin in enlist":    errorOf(api.Enlist(ctx, &decreev1.EnlistRequest{Txid: id, Branch: payloadBranch("stock", "{}"), Begin: begin})),
		"begin in external":  errorOf(api.Enlist(ctx, &decreev1.EnlistRequest{Txid: id, Branch: &decreev1.NewBranch{Participant: "orders"}, External: true, Begin: begin})),
		"xa recovery":        errorOf(decreev1.NewXAClient(conn).RecoverBranches(ctx, &decreev1.RecoverBranchesRequest{Participant: participant})),
		"xa acknowledgement": errorOf(decreev1.NewXAClient(conn).AcknowledgeBranches(ctx, &decreev1.AcknowledgeBranchesRequest{Participant: participant})),
		"begin in commit":    errorOf(api.Commit(ctx, &decreev1.CommitRequest{Txid: id, Begin: begin})),
	}
}

func errorOf[T any](_ T, err error) error { return err }

func TestGrantLimitsEveryWayToAddABranch(t *testing.T) {
	tier.From(t, tier.CI)
	asJSON, err := structpb.NewValue(map[string]any{"statements": []any{map[string]any{"sql": "DELETE FROM stock"}}})
	if err != nil {
		t.Fatal(err)
	}
	const rawSQL, noParticipant = `may not send raw SQL at "stock"`, "may not use the participant"
	branches := []struct {
		branch *decreev1.NewBranch
		denied string
	}{
		{payloadBranch("orders", `{"sql":"DELETE FROM orders"}`), ""},
		{payloadBranch("stock", `{"name":"reserve","args":{"sql":"only an argument"}}`), ""},
		{payloadBranch("stock", `{"sql":"DELETE FROM stock"}`), rawSQL},
		{payloadBranch("stock", `{"statements":[{"name":"reserve"},{"sql":"DELETE FROM stock"}]}`), rawSQL},
		{&decreev1.NewBranch{Participant: "stock", Content: &decreev1.NewBranch_Json{Json: asJSON}}, rawSQL},
		{payloadBranch("payments", `{"name":"charge"}`), "not a SQL database"},
		{payloadBranch("billing", `{"name":"charge"}`), noParticipant},
		{payloadBranch("Orders", `{}`), noParticipant},
	}
	externals := map[string]string{"orders": "", "stock": "on its own connection", "billing": noParticipant}

	for name, files := range map[string][2]string{"only the leader has the grant": {shopGrant, ""}, "only the follower has it": {"", shopGrant}} {
		t.Run(name, func(t *testing.T) {
			c, leader, follower := grantCluster(t, files[0], files[1])
			nodes := []*testNode{follower}
			if files[0] != "" {
				nodes = append(nodes, leader)
			}
			for _, n := range nodes {
				for _, who := range []string{"client/shop", "client/other", "operator/shop"} {
					conn := c.dial(n, who)
					check := func(what any, denied string, results map[string]error) {
						for call, err := range results {
							want := denied != "" && who == "client/shop"
							if got := status.Code(err) == codes.PermissionDenied; got != want || got && !strings.Contains(err.Error(), denied) {
								t.Errorf("%s of %v as %s: got %v, want denied=%t (%s)", call, what, who, err, want, denied)
							}
						}
					}
					for _, tt := range branches {
						check(tt.branch, tt.denied, branchCalls(t, conn, tt.branch))
					}
					for participant, denied := range externals {
						check(participant, denied, externalCalls(t, conn, participant))
					}
				}
			}
		})
	}
}

func TestGrantAppliesOverHTTP(t *testing.T) {
	c, leader, _ := grantCluster(t, shopGrant, "")
	for body, want := range map[string]int{
		`{"branches":[{"participant":"stock","json":{"name":"reserve"}}]}`:          http.StatusOK,
		`{"branches":[{"participant":"stock","json":{"sql":"DELETE FROM stock"}}]}`: http.StatusForbidden,
		`{"branches":[{"participant":"billing","json":{}}]}`:                        http.StatusForbidden,
	} {
		for _, path := range []string{"/v1/transactions", "/v1/reads"} {
			response, err := c.httpClient("client/shop").Post(strings.Replace(leader.web, "http:", "https:", 1)+path, "application/json", strings.NewReader(body))
			if err != nil {
				t.Fatal(err)
			}
			text, _ := io.ReadAll(response.Body)
			response.Body.Close()
			if response.StatusCode != want {
				t.Errorf("%s %s: got %d %s, want %d", path, body, response.StatusCode, text, want)
			}
		}
	}
}

func TestChangedGrantAppliesToAnOpenStream(t *testing.T) {
	c, leader, _ := grantCluster(t, shopGrant, "")
	stream := submitmany.New(t.Context(), c.dial(leader, "client/shop"), func(context.Context) error { return nil })
	defer stream.Close()
	submit := func() error {
		return errorOf(stream.Submit(t.Context(), nil, &decreev1.SubmitRequest{Branches: []*decreev1.NewBranch{payloadBranch("orders", "{}")}}))
	}
	if err := submit(); err != nil {
		t.Fatal(err)
	}
	c.admit("client/shop participants=stock")
	wantReason(t, submit(), codes.PermissionDenied, apierr.ReasonDenied)
	if got := len(leader.coordinator.ids()); got != 1 {
		t.Errorf("the coordinator got %d submissions, want 1", got)
	}
}

func TestAbortSucceedsWithoutOpeningForbiddenBranches(t *testing.T) {
	var opened atomic.Int32
	c := newSecuredCluster(t, shopGrant)
	n := c.node("n1", func(cfg *Config) { cfg.Coordinator = startCounter{cfg.Coordinator.(*fakeCoordinator), &opened} })
	n.coordinator.lead(true)
	for participant, want := range map[string]int32{"orders": 1, "billing": 0} {
		id := txid(t).String()
		begin := &decreev1.BeginRequest{Txid: id, External: []string{participant}, Started: true, Secret: joinSecret, Template: "t"}
		_, err := decreev1.NewTransactionsClient(c.dial(n, "client/shop")).Abort(t.Context(), &decreev1.AbortRequest{Txid: id, Begin: begin})
		if got := opened.Swap(0); err != nil || got != want {
			t.Errorf("%s: got %v and %d openings, want %d", participant, err, got, want)
		}
	}
}

type startCounter struct {
	*fakeCoordinator
	starts *atomic.Int32
}

func (c startCounter) Start(context.Context, coordinator.Opening) error {
	c.starts.Add(1)
	return nil
}

func TestDenialAfterAnAttemptThatMayHaveCommittedIsAnUnknownOutcome(t *testing.T) {
	c, leader, follower := grantCluster(t, shopGrant, shopGrant)
	leader.coordinator.submit = func(context.Context, coordinator.Submission) (coordinator.Result, error) {
		c.admit("client/shop participants=")
		return coordinator.Result{}, coordinator.ErrOutcomeUnknown
	}
	_, err := decreev1.NewTransactionsClient(c.dial(follower, "client/shop")).Submit(t.Context(),
		&decreev1.SubmitRequest{Branches: []*decreev1.NewBranch{payloadBranch("orders", "{}")}})
	wantReason(t, err, codes.DeadlineExceeded, apierr.ReasonOutcomeUnknown)
}

func TestDenialOfAKeySaysThatItMayHaveCommittedBefore(t *testing.T) {
	c, leader, _ := grantCluster(t, shopGrant, "")
	_, err := decreev1.NewTransactionsClient(c.dial(leader, "client/shop")).Submit(t.Context(),
		&decreev1.SubmitRequest{Key: "order-1", Branches: []*decreev1.NewBranch{payloadBranch("billing", "{}")}})
	wantReason(t, err, codes.PermissionDenied, apierr.ReasonDenied)
	if !strings.Contains(err.Error(), "inquire about it") {
		t.Error(err)
	}
}

func TestAccessFileReloadFailureIsReported(t *testing.T) {
	c, leader, _ := grantCluster(t, shopGrant, "")
	for _, tt := range []struct {
		content string
		want    bool
	}{{"client/shop participant=orders", true}, {shopGrant + "\nclient/* participants=", false}} {
		c.put("access", []byte(tt.content))
		if err := c.access.Reload(); (err != nil) != tt.want {
			t.Fatalf("%s: %v", tt.content, err)
		}
		found := (&live{Server: leader.Server}).summarize(nil, []*decreev1.View{{Status: leader.status()}}, time.Now()).GetTroubles()
		if got := slices.ContainsFunc(found, func(t *decreev1.Trouble) bool { return t.GetKind() == "access-file" }); got != tt.want {
			t.Errorf("%s: got %v", tt.content, found)
		}
	}
}
