package transport

import (
	"context"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/metadata"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/transport/access"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/certs"
	"github.com/decree-tx/decree/transport/internal/apierr"
)

// Keys are scoped to the owner, so instances of one application must map to the same one.
func TestCredentialsOfOneIdentityShareAKeyScope(t *testing.T) {
	web := certs.Identity{Role: certs.Client, Name: "web"}
	firstToken, firstLine := access.NewToken(web)
	secondToken, secondLine := access.NewToken(web)
	c := newSecuredCluster(t, firstLine, secondLine)
	n := c.leaderNode("n1")
	for i, tt := range []struct{ certificate, token, owner string }{
		{"client/web", "", "client/web"},
		{"", firstToken, "client/web"},
		{"", secondToken, "client/web"},
		{"client/batch", "", "client/batch"},
		{"operator/web", "", "operator/web"},
	} {
		ctx := t.Context()
		if tt.token != "" {
			ctx = metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+tt.token)
		}
		req := submission()
		req.Txid, req.Key = "", "order-4711"
		if _, err := decreev1.NewTransactionsClient(c.dial(n, tt.certificate)).Submit(ctx, req); err != nil {
			t.Fatalf("request %d: %v", i, err)
		}
		n.coordinator.mu.Lock()
		owner := n.coordinator.submits[i].Owner
		n.coordinator.mu.Unlock()
		if owner.String() != tt.owner {
			t.Errorf("request %d has owner %q, want %q", i, owner, tt.owner)
		}
	}
}

// A node that cannot reach the leader answers from its own state, by the leader's rules.
func TestOperatorAbortIsNotReplayedFromStateWhileKeysAreLost(t *testing.T) {
	m := fsm.New(fsm.Options{})
	log := newTestLog(t, m)
	log.register("a")
	s := coordinator.Submission{Key: "order-4711", Branches: []txn.Branch{txn.NewBranch("a", nil)}}
	id := txn.KeyedID(s.Owner, s.Key, m.Cluster().Now)
	log.apply(txn.Stage{ID: id, Key: s.Key, Branches: s.Branches, Timeout: time.Second})
	if err := m.Reopen(txn.Restored{Epoch: 2, Until: m.Cluster().Now}); err != nil {
		t.Fatal(err)
	}
	log.epoch = 2
	log.apply(fsm.Audited{Who: "ada", Action: "decide", Command: txn.Arbitrate{ID: id, Decision: txn.Abort}})
	call := &submitCall{server: &transactions{Server: &Server{cfg: Config{Machine: m}}}, submission: s}
	if _, ok := call.fromState(); ok {
		t.Error("the abort is replayed although a later run may have been lost")
	}
	log.apply(fsm.Audited{Who: "ada", Action: "accept keys", Command: fsm.AcceptKeys{}})
	if _, ok := call.fromState(); !ok {
		t.Error("the abort is not replayed after keys were accepted")
	}
}

func TestOnlyAnOperatorNamesTheOwnerOfAKey(t *testing.T) {
	c := newSecuredCluster(t)
	n := c.leaderNode("n1")
	n.log.register("a")
	web := txn.OwnerOf("client/web")
	n.log.apply(txn.Stage{
		ID: txn.KeyedID(web, "used", n.log.machine.Cluster().Now), Owner: web, Key: "used", Branches: []txn.Branch{txn.NewBranch("a", nil)},
	})
	for _, tt := range []struct{ caller, key, owner, want string }{
		{"client/batch", "used", "", "client/batch"},
		{"client/web", "used", "client/web", "client/web"},
		{"client/batch", "used", "client/web", apierr.ReasonDenied},
		{"participant/a", "used", "", apierr.ReasonDenied},
		{"operator/ada", "used", "client/web", "client/web"},
		{"operator/ada", "used", "", apierr.ReasonInvalidRequest},
		{"operator/ada", "used", "web", apierr.ReasonInvalidRequest},
		{"operator/ada", "new", "", "operator/ada"},
	} {
		api := decreev1.NewTransactionsClient(c.dial(n, tt.caller))
		inquiry, inquireErr := api.Inquire(t.Context(), &decreev1.InquireRequest{Key: tt.key, Owner: tt.owner})
		abort, abortErr := api.Abort(t.Context(), &decreev1.AbortRequest{Key: tt.key, Owner: tt.owner})
		for i, r := range []*decreev1.Result{inquiry.GetResult(), abort.GetResult()} {
			err := []error{inquireErr, abortErr}[i]
			got := r.GetReason().GetDetail() // the fake puts the owner there
			if err != nil {
				got = apierr.ReasonOf(err)
			}
			if got != tt.want {
				t.Errorf("%+v: got %s (%v)", tt, got, err)
			}
		}
	}
}

func TestParticipantSeesOnlyItsOwnData(t *testing.T) {
	c := newSecuredCluster(t)
	n := c.leaderNode("n1")
	branches := []txn.Branch{txn.NewBranch("courier", nil), txn.NewBranch("bank", nil)}
	committed := &txn.Transaction{ID: txid(t), State: txn.Committed, Branches: branches, Extra: &txn.Extra{
		Value:   []byte("secret voucher"),
		Results: []txn.BranchResult{{Branch: 1, Result: []byte("parcel")}, {Branch: 2, Result: []byte("secret account")}},
	}}
	aborted := &txn.Transaction{ID: txid(t), State: txn.Aborted, Branches: branches, Reason: txn.Reason{Code: txn.ReasonVote, Branch: 2, Detail: "secret balance"}}
	n.coordinator.inquire = func(_ context.Context, id txn.TxID) (coordinator.Result, error) {
		return coordinator.ResultOf(map[txn.TxID]*txn.Transaction{committed.ID: committed, aborted.ID: aborted}[id]), nil
	}
	for caller, seesAll := range map[string]bool{"participant/courier": false, "client/shop": true} {
		for _, tx := range []*txn.Transaction{committed, aborted} {
			answer, err := decreev1.NewTransactionsClient(c.dial(n, caller)).Inquire(t.Context(), &decreev1.InquireRequest{Txid: tx.ID.String()})
			r := answer.GetResult()
			if err != nil || r.GetOutcome() != decreev1.Outcome(tx.Decision()) || strings.Contains(r.String(), "secret") != seesAll ||
				tx == committed && string(r.GetResults()["courier"]) != "parcel" {
				t.Errorf("%s got %v, %v", caller, r, err)
			}
		}
	}
}
