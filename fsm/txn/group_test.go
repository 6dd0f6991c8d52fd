package txn_test

import (
	"errors"
	"testing"

	"github.com/decree-tx/decree/fsm/group"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/fsm/txn/txntest"
)

// No command creates a transaction for another group's txid, so two clusters never decide the same one (R1,
// R6).
func TestAnotherGroupsTxidIsRejected(t *testing.T) {
	id := txntest.NewID(txntest.Beginning, 1)
	work := []txn.Branch{txn.NewBranch("a", nil)}
	for number := 1; number <= 3; number++ {
		own := group.Number(id, 3) == number
		at := txn.At{Cluster: txn.Cluster{Epoch: 1, Now: txntest.Beginning, Group: group.Group{Number: number, Of: 3}}, Index: 1}
		for _, c := range []txn.Command{
			txn.Stage{ID: id, Branches: work},
			txn.Stage{ID: id, Interactive: true},
			txn.Presume{ID: id},
			txn.Decide{ID: id, Decision: txn.Abort, Reason: txn.TimeIsUp, Branches: work},
		} {
			next, due, err := txn.Step(at, nil, c)
			if errors.Is(err, txn.ErrOtherGroup) == own || (next != nil) != own || len(due) > 0 && !own {
				t.Errorf("group %d, %T: %v, %v", number, c, next, err)
			}
		}
		if err := at.CheckID(id); errors.Is(err, txn.ErrOtherGroup) == own {
			t.Errorf("group %d: %v", number, err)
		}
	}
}
