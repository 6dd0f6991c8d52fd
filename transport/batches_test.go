package transport

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

func TestTimelineListsTheMembersOfABatch(t *testing.T) {
	tier.From(t, tier.CI)
	x := newTeams(t, shopScope, "")
	now, serial := txid(t).Time(), 0
	stage := func(after time.Duration) txn.Stage {
		s := stageAt(t, "client/web", "orders")
		serial++
		s.ID = txn.KeyedID(s.Owner, fmt.Sprint(serial), now.Add(after))
		return s
	}
	commit := func(offsets ...time.Duration) (batch string, members []string) {
		c := txn.CommitBatch{ID: txn.BatchID(now, uint32(serial)), Participants: []string{"orders"}}
		for _, after := range offsets {
			s := stage(after)
			x.apply(s)
			c.Members, members = append(c.Members, txn.Member{ID: s.ID}), append(members, s.ID.String())
		}
		x.apply(c)
		return c.ID.String(), members
	}
	batch, members := commit(-2*time.Minute, 0, time.Minute)
	commit(0)
	want := func(who string, n *testNode, members []string, partial bool) {
		t.Helper()
		got, err := decreev1.NewTimelinesClient(x.dial(n, who)).GetTimeline(t.Context(), &decreev1.GetTimelineRequest{Txid: batch})
		if !slices.Equal(got.GetMembers(), members) || got.GetMembersPartial() != partial {
			t.Errorf("%s gets %v and %v, want %v and partial=%t", who, got, err, members, partial)
		}
	}
	want("operator/root", x.follower, members, false)
	want("reader/shop", x.leader, members, false)
	want("client/other", x.leader, nil, false)

	for range 210 { // more than one List examines
		var others []fsm.Command
		for range 100 {
			others = append(others, stage(2*time.Minute))
		}
		x.leader.log.apply(others...)
	}
	want("operator/root", x.leader, members[:2], true)
}

// busyCoordinator has one submission that is not in the log, and has suspended its batches.
type busyCoordinator struct {
	Coordinator
	waiting *txn.Transaction
}

func (c busyCoordinator) Unstaged(txn.TxID, string) []*txn.Transaction {
	return []*txn.Transaction{c.waiting}
}

func (busyCoordinator) Load() coordinator.LoadReport {
	return coordinator.LoadReport{Suspended: []coordinator.SuspendedBatches{
		{Participants: []string{"billing", "orders"}, Reason: "they fail"}, {Participants: []string{"orders"}, Reason: "they are slow"},
	}}
}

func busyLeader(t *testing.T) (*securedCluster, *testNode, txn.TxID) {
	c, s := newSecuredCluster(t, shopScope+"\nreader/stock participants=stock"), stageAt(t, "client/web", "orders", "billing")
	n := c.node("n1", func(cfg *Config) {
		cfg.Coordinator = busyCoordinator{cfg.Coordinator, &txn.Transaction{
			ID: s.ID, State: txn.Preparing, Owner: s.Owner, Branches: s.Branches, Fingerprint: txn.ContentFingerprint(false, s.Branches),
		}}
	})
	n.coordinator.timelines = []coordinator.Timeline{{Branches: []coordinator.BranchTimeline{{Branch: 1, WaitsFor: "this"}, {Branch: 2, WaitsFor: "that"}}}}
	n.coordinator.lead(true)
	n.node.believe("n1")
	return c, n, s.ID
}

func TestUnstagedSubmissionIsShownOnlyOnRequestAndWithinAccess(t *testing.T) {
	c, n, id := busyLeader(t)
	for who, want := range map[string][]string{
		"operator/root": {"this", "that"}, "client/web": {"this", "that"}, "client/other": nil,
		"reader/shop": {"this", "something that the access file hides"}, "reader/stock": nil,
	} {
		conn := c.dial(n, who)
		for _, unstaged := range []bool{true, false} {
			got, _ := decreev1.NewTimelinesClient(conn).GetTimeline(t.Context(), &decreev1.GetTimelineRequest{Txid: id.String(), Unstaged: unstaged})
			list, err := decreev1.NewTransactionsClient(conn).List(t.Context(), &decreev1.ListRequest{Key: "k", Unstaged: unstaged})
			var waits []string
			for _, b := range got.GetTransaction().GetBranches() {
				waits = append(waits, b.GetWaitsFor())
			}
			if err != nil || !slices.Equal(waits, want) || len(list.GetTransactions()) != min(len(want), 1) {
				t.Errorf("with unstaged=%t, %s gets %v, %v and %v", unstaged, who, got, list, err)
			}
			want = nil
		}
	}
}

// holdingCoordinator records which transactions it is asked to log.
type holdingCoordinator struct {
	Coordinator
	asked chan txn.TxID
}

func (c holdingCoordinator) LogHeld(_ context.Context, id txn.TxID) { c.asked <- id }

func TestQueriesLogTheBlocksThatTheLeaderHolds(t *testing.T) {
	c, id, asked := newSecuredCluster(t, shopScope), stageAt(t, "client/web", "orders").ID, make(chan txn.TxID, 3)
	n := c.node("n1", func(cfg *Config) { cfg.Coordinator = holdingCoordinator{cfg.Coordinator, asked} })
	n.coordinator.lead(true)
	n.node.believe("n1")
	conn := c.dial(n, "operator/root")
	_, _ = decreev1.NewTransactionsClient(conn).Get(t.Context(), &decreev1.GetRequest{Txid: id.String()})
	_, _ = decreev1.NewTimelinesClient(conn).GetTimeline(t.Context(), &decreev1.GetTimelineRequest{Txid: id.String()})
	_, _ = decreev1.NewTransactionsClient(conn).List(t.Context(), &decreev1.ListRequest{})
	if len(asked) != 3 || <-asked != id || <-asked != id || <-asked != (txn.TxID{}) {
		t.Error("want the transaction logged for Get and GetTimeline, and all of them for List")
	}
}

func TestSuspendedBatchesAreOnlyNotes(t *testing.T) {
	c, n, _ := busyLeader(t)
	for who, want := range map[string]int{"operator/root": 2, "reader/shop": 1} {
		got, err := firstMessage(decreev1.NewLiveClient(c.dial(n, who)).WatchCluster(t.Context(), &decreev1.WatchClusterRequest{}))
		if !slices.Contains(got.GetNotes(), "Batches at orders are suspended because they are slow.") ||
			strings.Count(fmt.Sprint(got.GetNotes()), "suspended") != want || strings.Contains(fmt.Sprint(got.GetTroubles()), "suspended") {
			t.Errorf("%s gets %v and %v", who, got, err)
		}
	}
}
