//test:race

package stuck_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestStuckDeliveriesAreListedRetriedAndResolved(t *testing.T) {
	tier.From(t, tier.CI)
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		bad := r.CommitUndeliverable(30, participanttest.Answer{Err: &participants.Undeliverable{Err: ct.ErrRejected}})
		time.Sleep(time.Hour)
		seen := map[txn.TxID]int{}
		for q := (coordinator.StuckQuery{Limit: 7, Match: func(s coordinator.StuckDelivery) bool { return s.SetAside }}); ; {
			page, err := r.Coordinator.StuckDeliveries(q)
			if err != nil || len(page) == 0 {
				break
			}
			for _, s := range page {
				seen[s.Transaction.ID]++
				q.AfterParticipant, q.AfterID = "a", s.Transaction.ID
			}
		}
		for _, b := range bad {
			if seen[b.ID] != 1 {
				r.T.Errorf("%s was listed %d times", b.ID, seen[b.ID])
			}
		}

		r.Fakes["a"].Unscript(participanttest.Commit, bad[0].ID)
		skipped, err := r.Coordinator.RetryDeliveries(context.Background(), []coordinator.BranchID{bad[0], {ID: bad[0].ID, Branch: 2}, {ID: bad[0].ID, Branch: 3}})
		if err != nil || skipped[0] != nil || !errors.Is(skipped[1], txn.ErrSettled) || !errors.Is(skipped[2], txn.ErrNoSuchBranch) {
			r.T.Fatalf("retry: %v, %v", skipped, err)
		}
		if l := r.LoadOfA(); l.SetAside != len(bad)-1 {
			r.T.Errorf("after the retry, the load is %+v", l)
		}
		if skipped, err = r.Coordinator.ResolveDeliveries(context.Background(), bad[1:], txn.Undecided); errors.Join(append(skipped, err)...) != nil {
			r.T.Fatalf("resolve: %v, %v", skipped, err)
		}
		if l, tx := r.LoadOfA(), r.Stored(bad[1].ID); l.SetAside+l.DeliveriesWaiting != 0 || tx.State != txn.Committed || tx.Damage() != txn.ReceiptNone {
			r.T.Errorf("after resolving, the load is %+v and a transaction is %+v", l, tx)
		}
	})
}

func TestListingAddsNoLoadForAnUnusedParticipant(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		all := coordinator.StuckQuery{Limit: 10, Match: func(coordinator.StuckDelivery) bool { return true }}
		if page, err := r.Coordinator.StuckDeliveries(all); err != nil || len(page) != 0 {
			t.Fatalf("got %v, %v", page, err)
		}
		if slices.ContainsFunc(r.Coordinator.Loads(), func(l coordinator.Load) bool { return l.Participant == "mail" }) {
			t.Error("the leader reports a load for a participant that it has not used")
		}
	})
}
