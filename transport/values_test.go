package transport

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/status"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm/txn"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/internal/apierr"
)

const (
	declineValues = `{"secret":"pi_secret"}`
	joinSecret    = "0123456789abcdef"
)

// declineCard logs a transaction whose branch at "card" has voted no with values, and makes the
// coordinator answer every call with it.
func declineCard(t *testing.T, n *testNode, owner txn.Owner) string {
	id := txid(t)
	n.log.register("card", "stock")
	n.log.apply(
		txn.Stage{ID: id, Interactive: true, Timeout: time.Minute, Owner: owner, Secret: joinSecret},
		txn.Enlist{ID: id, Branch: txn.NewBranch("stock", []byte("1"))},
		txn.Enlist{ID: id, Branch: txn.NewBranch("card", []byte("1"))},
		txn.Decide{ID: id, Decision: txn.Abort, Reason: txn.Reason{Code: txn.ReasonVote, Branch: 2, Detail: "card 4242 is blocked", Values: declineValues}},
	)
	tx, _ := n.log.machine.Transaction(id)
	r, c := coordinator.ResultOf(tx), n.coordinator
	c.submit = func(context.Context, coordinator.Submission) (coordinator.Result, error) { return r, nil }
	c.inquire = func(context.Context, txn.TxID) (coordinator.Result, error) { return r, nil }
	c.abort = func(context.Context, txn.TxID, string, coordinator.Wait) (coordinator.Result, error) { return r, nil }
	c.enlist = func(context.Context, txn.TxID, txn.Branch) (*txn.Transaction, error) {
		return nil, fmt.Errorf("%w: %s", coordinator.ErrAborted, tx.Reason.Detail)
	}
	return id.String()
}

func TestValuesAreJSONOverHTTP(t *testing.T) {
	n := (&testNetwork{}).leader(t, "n1")
	path := "/v1/transactions/" + declineCard(t, n, txn.Owner{})
	for _, c := range []struct {
		method, path, body string
		times              int // in the summary and in the message
	}{
		{http.MethodPost, "/v1/transactions", twoBranches, 2},
		{http.MethodPost, path + ":inquire", "{}", 2},
		{http.MethodGet, path, "", 2},
		{http.MethodGet, path + "/timeline", "", 2},
		{http.MethodPost, path + ":enlist", `{"prepare": true, "branch": {"participant": "card", "json": 1}}`, 1},
	} {
		_, answer := n.curl(t, c.method, c.path, c.body)
		if got := fmt.Sprint(answer); strings.Count(got, "values:map[secret:pi_secret]") != c.times {
			t.Errorf("%s %s returned %s", c.method, c.path, got)
		}
	}
}

func TestValuesReachOnlyCallersThatMaySeeResults(t *testing.T) {
	c := newSecuredCluster(t)
	n := c.leaderNode("n1")
	id, ctx := declineCard(t, n, txn.OwnerOf("client/shop")), t.Context()
	as := func(who string) decreev1.TransactionsClient { return decreev1.NewTransactionsClient(c.dial(n, who)) }
	shown := func(response any, err error) string { return fmt.Sprint(response, status.Convert(err).Details()) }
	get := func(who string) string { return shown(as(who).Get(ctx, &decreev1.GetRequest{Txid: id})) }
	inquire := func(who string) string { return shown(as(who).Inquire(ctx, &decreev1.InquireRequest{Txid: id})) }
	abort := func(who, secret string) string {
		return shown(as(who).Abort(ctx, &decreev1.AbortRequest{Txid: id, Secret: secret}))
	}
	prepare := func(secret, participant, payload string) string {
		b := &decreev1.NewBranch{Participant: participant, Content: &decreev1.NewBranch_Payload{Payload: []byte(payload)}}
		return shown(as("client/billing").Enlist(ctx, &decreev1.EnlistRequest{Txid: id, Secret: secret, Prepare: true, Branch: b}))
	}
	watch, err := as("client/shop").Watch(ctx, &decreev1.WatchRequest{Txid: id})
	if err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		got, has string
		values   bool
	}{
		"the owner":                          {get("client/shop"), "VOTE", true},
		"the owner's abort":                  {abort("client/shop", ""), "VOTE", true},
		"a reader":                           {get("reader/support"), "VOTE", true},
		"another client":                     {get("client/billing"), "NOT_FOUND", false},
		"the participant that voted no":      {inquire("participant/card"), "VOTE", true},
		"another participant":                {inquire("participant/stock"), "VOTE", false},
		"a joined service's abort":           {abort("client/billing", joinSecret), "VOTE", false},
		"a joined service's own prepare":     {prepare(joinSecret, "card", "1"), "ABORTED", true},
		"a prepare with another payload":     {prepare(joinSecret, "card", "2"), "ABORTED", false},
		"a prepare with another participant": {prepare(joinSecret, "stock", "1"), "ABORTED", false},
		"a prepare without the secret":       {prepare("", "card", "1"), "ABORTED", false},
		"a list":                             {shown(as("client/shop").List(ctx, &decreev1.ListRequest{})), "VOTE", false},
		"a watch":                            {shown(watch.Recv()), "VOTE", false},
	} {
		if !strings.Contains(c.got, c.has) || strings.Contains(c.got, "pi_secret") != c.values {
			t.Errorf("%s got %s, want %s and values: %t", name, c.got, c.has, c.values)
		}
	}
}

func TestJoinedServiceGetsOnlyTheMessageOfItsOwnBranch(t *testing.T) {
	c := newSecuredCluster(t)
	n := c.leaderNode("n1")
	id := declineCard(t, n, txn.OwnerOf("client/shop"))
	for who, seesAll := range map[string]bool{"client/billing": false, "client/shop": true, "operator/ada": true} {
		api := decreev1.NewTransactionsClient(c.dial(n, who))
		response, err := api.Abort(t.Context(), &decreev1.AbortRequest{Txid: id, Secret: joinSecret})
		if why := response.GetResult().GetReason(); why.GetParticipant() != "card" || strings.Contains(why.GetDetail(), "4242") != seesAll {
			t.Errorf("the abort of %s got %v, %v", who, why, err)
		}
		for participant, want := range map[string]bool{"card": true, "stock": seesAll} {
			b := &decreev1.NewBranch{Participant: participant, Content: &decreev1.NewBranch_Payload{Payload: []byte("1")}}
			_, err := api.Enlist(t.Context(), &decreev1.EnlistRequest{Txid: id, Secret: joinSecret, Prepare: true, Branch: b})
			if apierr.ReasonOf(err) != apierr.ReasonAborted || strings.Contains(err.Error(), "4242") != want {
				t.Errorf("the prepare of %s at %s got %v", who, participant, err)
			}
		}
	}
}

func TestFinalAbortIsReportedAsNoRerun(t *testing.T) {
	n := (&testNetwork{}).leader(t, "n1")
	n.coordinator.submit = func(_ context.Context, s coordinator.Submission) (coordinator.Result, error) {
		return aborted(s.ID, txn.Reason{Code: txn.ReasonTimeout, Final: true}), nil
	}
	_, answer := n.curl(t, http.MethodPost, "/v1/transactions", twoBranches)
	if got := fmt.Sprint(answer["reason"]); got != "map[code:timeout no_rerun:true retry:false]" {
		t.Errorf("the reason is %s", got)
	}
}
