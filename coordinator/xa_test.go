package coordinator_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/txn"
)

func TestXABranchStaysOwedUntilItIsAcknowledged(t *testing.T) {
	ct.RunWithXA(t, func(r *ct.Rig) {
		id, began := r.NewID(), time.Now()
		res := r.CommitXA(id, []string{"db"}, txn.NewBranch("a", nil), receiptMail)
		if res.Delivered || !slices.Equal(res.Owed, []string{"db", "mail"}) || time.Since(began) > time.Second {
			t.Errorf("the commit returned %+v after %s", res, time.Since(began))
		}
		r.WantXAWork("db", ct.Listing(id), coordinator.XAWork{})
		r.Depose()
		r.Lead()
		time.Sleep(time.Hour)
		wantMessages(r, 0)
		stuck, _ := r.Coordinator.StuckDeliveries(coordinator.StuckQuery{Limit: 9, Match: func(coordinator.StuckDelivery) bool { return true }})
		if len(stuck) != 2 || stuck[0].Reason != "application" || !strings.Contains(r.Coordinator.Deliveries(id)[0].LastError, "no instance") {
			t.Errorf("the stuck deliveries are %+v", stuck)
		}
		r.WantXAWork("db", coordinator.XAScan{Error: "connection refused"}, coordinator.XAWork{})
		r.WantXAWork("db", ct.Listing(id), coordinator.XAWork{Commit: []txn.TxID{id}})
		time.Sleep(ct.XAGrace / 2)
		r.WantXAWork("db", ct.Listing(id), coordinator.XAWork{}) // The first instance still has it.
		time.Sleep(ct.XAGrace / 2)
		r.WantXAWork("db", ct.Listing(), coordinator.XAWork{}) // This instance may be connected to another database.
		r.WantXAWork("db", ct.Listing(id), coordinator.XAWork{Commit: []txn.TxID{id}})
		r.WantXAReceipt("db", coordinator.XAReport{ID: id, Ending: coordinator.XACommitted}, false)
		wantMessages(r, 1)
		time.Sleep(time.Second)
		wantNoLeaks(r)
	})
}
