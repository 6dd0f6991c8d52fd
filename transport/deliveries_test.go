package transport_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

// deliveries reads all pages of a list, two deliveries at a time.
func (x *testCluster) deliveries(req *decreev1.ListDeliveriesRequest) (refs []*decreev1.DeliveryRef) {
	x.t.Helper()
	for req.PageSize = 2; ; {
		page, err := x.client.Deliveries(x.ctx(), req)
		if err != nil {
			x.t.Fatal(err)
		}
		for _, d := range page.GetDeliveries() {
			refs = append(refs, &decreev1.DeliveryRef{Txid: d.GetTxid(), Branch: d.GetBranch(), Version: d.GetVersion()})
		}
		if req.PageToken = page.GetNextPageToken(); req.GetPageToken() == "" {
			return refs
		}
	}
}

func TestStuckAndDamagedDeliveriesAreResolvedInBulk(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	x := newTestCluster(t)
	for name, err := range map[string]error{
		"a": &participants.Undeliverable{Err: errors.New("no such account")},
		"b": &participants.Heuristic{Receipt: txn.HeuristicHazard, Detail: "the key has expired"},
	} {
		x.fakes[name].Script(participanttest.Commit, participanttest.AnyTx, participanttest.Answer{Err: err, Fate: participanttest.Dropped, Stay: true})
	}
	const n = 3
	for range n {
		if _, err := x.client.Submit(x.ctx(), transfer(newID(t))); err != nil && !errors.Is(err, client.ErrDamaged) {
			t.Fatal(err)
		}
	}
	poll.Until(t, "the deliveries to be set aside or damaged", func() bool {
		return len(x.deliveries(&decreev1.ListDeliveriesRequest{State: decreev1.DeliveryState_DELIVERY_STATE_SET_ASIDE, ErrorContains: "such account"})) == n &&
			len(x.deliveries(&decreev1.ListDeliveriesRequest{State: decreev1.DeliveryState_DELIVERY_STATE_DAMAGED, ErrorContains: "expired"})) == n
	})
	if found := x.deliveries(&decreev1.ListDeliveriesRequest{Participant: "b", ErrorContains: "such account"}); len(found) != 0 {
		t.Errorf("the filters let through %v", found)
	}
	all := x.deliveries(&decreev1.ListDeliveriesRequest{})
	if len(all) != 2*n {
		t.Fatalf("listed %v", all)
	}
	if got, err := x.client.Delivery(x.ctx(), all[0].GetTxid(), all[0].GetBranch()); err != nil || got.GetDelivery().GetLastError() != "no such account" ||
		got.GetDelivery().GetWaitReason() != "set-aside" && got.GetDelivery().GetWaitReason() != "response" {
		t.Errorf("the delivery is %v (%v)", got, err)
	}
	if got, err := x.client.UpdateDeliveries(x.ctx(), decreev1.DeliveryAction_DELIVERY_ACTION_RETRY, all); err != nil || got.GetUpdated() != n || len(got.GetSkipped()) != n {
		t.Errorf("a retry must skip the damaged branches: %v (%v)", got, err)
	}
	resolve := decreev1.DeliveryAction_DELIVERY_ACTION_RESOLVE_AS_DECIDED
	if _, err := x.client.UpdateDeliveries(x.ctx(), resolve, all); !errors.Is(err, client.ErrInvalidRequest) {
		t.Errorf("resolving without a reason: %v", err)
	}
	if got, err := x.client.UpdateDeliveries(client.Because(x.ctx(), "by hand"), resolve, all); err != nil || got.GetUpdated() != 2*n {
		t.Fatalf("resolve: %v (%v)", got, err)
	}
	if left := x.deliveries(&decreev1.ListDeliveriesRequest{}); len(left) != 0 {
		t.Errorf("still listed: %v", left)
	}
	poll.Until(t, "the audit record", func() bool {
		trail, _ := x.client.Audit(x.ctx(), 0, 0, 1)
		r := trail.Records
		return len(r) == 1 && r[0].GetAction() == "resolve deliveries" && r[0].GetTarget() == "a, b" && r[0].GetReason() == "by hand" && strings.HasPrefix(r[0].GetDetail(), "6 as decided: ")
	})
}

func TestResendReleasesAMessageWhoseDatabaseLostTheCommit(t *testing.T) {
	tier.From(t, tier.CI)
	x := newTestCluster(t)
	x.startBroker()
	lost := &participants.Heuristic{Receipt: txn.HeuristicAbort, Detail: "rolled back by hand"}
	x.fakes["a"].Script(participanttest.Commit, participanttest.AnyTx, participanttest.Answer{Err: lost, Fate: participanttest.Dropped, Stay: true})
	id := newID(t).String()
	order := client.Transaction{TxID: id, Wait: client.WaitDecision, Branches: []client.Branch{client.JSON("a", 1), client.JSON("events", 1)}}
	if _, err := x.client.Submit(x.ctx(), order); err != nil && !errors.Is(err, client.ErrDamaged) {
		t.Fatal(err)
	}
	var both []*decreev1.DeliveryRef
	poll.Until(t, "the damage and the waiting message to be listed", func() bool {
		both = x.deliveries(&decreev1.ListDeliveriesRequest{})
		return len(both) == 2 && both[1].GetBranch() == 1
	})
	if got, err := x.client.Delivery(x.ctx(), id, 2); err != nil || got.GetDelivery().GetWaitReason() != "database" || !got.GetDelivery().GetResendable() {
		t.Fatalf("the message's delivery is %v (%v)", got, err)
	}
	if got, err := x.client.UpdateDeliveries(x.ctx(), decreev1.DeliveryAction_DELIVERY_ACTION_RESEND_WITH_NEW_KEY, both); err != nil || got.GetUpdated() != 0 || len(got.GetSkipped()) != 2 {
		t.Errorf("neither branch can get a new key: %v (%v)", got, err)
	}
	got, err := x.client.UpdateDeliveries(client.Because(x.ctx(), "row restored"), decreev1.DeliveryAction_DELIVERY_ACTION_RESEND, both)
	if err != nil || got.GetUpdated() != 1 || len(got.GetSkipped()) != 1 || got.GetSkipped()[0].GetBranch() != 1 {
		t.Fatalf("a resend must skip only the database's branch: %v (%v)", got, err)
	}
	// The resend has made the listed version of the message out of date.
	if _, err := x.client.ResolveDelivery(x.ctx(), both[0], client.Aborted, "not sent"); !errors.Is(err, client.ErrChanged) {
		t.Errorf("resolving an old version: %v", err)
	}
	got, err = x.client.UpdateDeliveries(client.Because(x.ctx(), "not sent"), decreev1.DeliveryAction_DELIVERY_ACTION_RESOLVE_AS_ABORTED, both[:1])
	if err != nil || len(got.GetSkipped()) != 1 || !got.GetSkipped()[0].GetChanged() {
		t.Errorf("resolving an old version in bulk: %v (%v)", got, err)
	}
	both[0].Version = "latest"
	if _, err := x.client.ResolveDelivery(x.ctx(), both[0], client.Aborted, "not sent"); !errors.Is(err, client.ErrInvalidRequest) {
		t.Errorf("resolving an invalid version: %v", err)
	}
	poll.Until(t, "the message to reach the broker", func() bool {
		return len(x.deliveries(&decreev1.ListDeliveriesRequest{ErrorContains: "no such destination"})) == 1
	})
	poll.Until(t, "the audit record", func() bool {
		trail, _ := x.client.Audit(x.ctx(), 0, 0, 4)
		var all string
		for _, r := range trail.Records {
			all += r.GetAction() + ", " + r.GetReason() + ", " + r.GetDetail() + "\n"
		}
		return strings.Contains(all, "resend deliveries, row restored, 2 with the same key: ") &&
			strings.Contains(all, "resend deliveries: skipped, row restored, 1 with the same key: "+id+"/1\n")
	})
}
