package transport

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

func TestWatchersGetTheChecksOfTheirOwnParticipants(t *testing.T) {
	x := newTeams(t, shopScope, "")
	var checks atomic.Int64
	x.leader.coordinator.check = func(_ context.Context, name string) (coordinator.Inspection, error) {
		checks.Add(1)
		return coordinator.Inspection{}, errors.New(name + "-check: connection refused")
	}
	watch := func(who string, req *decreev1.WatchClusterRequest) *decreev1.WatchClusterResponse {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		update, err := firstMessage(decreev1.NewLiveClient(x.dial(x.leader, who)).WatchCluster(ctx, req))
		if err != nil {
			t.Fatal(err)
		}
		return update
	}
	if watch("operator/root", &decreev1.WatchClusterRequest{}); checks.Load() > 0 {
		t.Error("a stream that has not asked for checks has started some")
	}
	wanted := &decreev1.WatchClusterRequest{Checks: true}
	poll.Until(t, "the check of billing", func() bool { return strings.Contains(fmt.Sprint(watch("operator/root", wanted)), "billing-check") })
	poll.NoError(t, "the state of orders alone", func() error {
		update := watch("reader/shop", wanted)
		if strings.Contains(fmt.Sprint(update), "billing-check") {
			t.Fatalf("another team's check is in %v", update)
		}
		if states := update.GetParticipants(); len(states) != 1 || states[0].GetState() != "unreachable" {
			return fmt.Errorf("the states are %v", states)
		}
		return nil
	})
}

// The scope has orders, but may not see audit records about billing or about a transaction that also uses billing.
func TestNamesFromTheAuditTrailFollowItsAccessRules(t *testing.T) {
	eitherNode(t, shopScope, func(t *testing.T, x *teams, n *testNode) {
		abort := func(operatorsReason string, names ...string) string {
			s := stageAt(t, "client/web", names...)
			x.apply(s, fsm.Audited{Who: "operator/ada", Action: "abort", Target: s.ID.String(), Why: operatorsReason})
			x.apply(txn.Decide{ID: s.ID, Decision: txn.Abort, Reason: txn.Reason{Code: txn.ReasonClient, Detail: "stuck"}})
			return s.ID.String()
		}
		own, shared, overtaken := abort("stuck", "orders"), abort("stuck", "orders", "billing"), abort("too late", "orders")
		for _, c := range []struct {
			who, txid string
			named     bool
		}{{"reader/shop", own, true}, {"reader/shop", shared, false}, {"operator/root", shared, true}, {"operator/root", overtaken, false}, {"client/web", own, false}} {
			m, err := decreev1.NewTimelinesClient(x.dial(n, c.who)).GetTimeline(t.Context(), &decreev1.GetTimelineRequest{Txid: c.txid})
			if problem := m.GetVerdict().GetProblem(); err != nil || problem == "" || strings.HasPrefix(problem, "operator/ada aborted") != c.named {
				t.Errorf("%+v: got %q, %v", c, problem, err)
			}
		}

		// A pause of one name of a database also pauses the others.
		x.apply(fsm.Audited{Who: "operator/ada", Action: "pause participant", Target: "billing", Why: "restore", Command: fsm.SetPause{Participant: "orders", Paused: true}})
		x.apply(fsm.Audited{Who: "operator/bob", Action: "pause participant", Target: "stock", Command: fsm.SetPause{Participant: "stock", Paused: true}})
		for who, want := range map[string]string{"operator/root": "operator/ada restore", "reader/shop": " "} {
			m, err := decreev1.NewParticipantsClient(x.dial(n, who)).Get(t.Context(), &decreev1.ParticipantsGetRequest{Name: "orders"})
			if p := m.GetParticipant(); err != nil || p.GetPausedSince() == nil || p.GetPausedBy()+" "+p.GetPauseReason() != want {
				t.Errorf("%s gets %v, %v", who, p, err)
			}
		}
	})
}
