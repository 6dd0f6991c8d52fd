package coordinator_test

import (
	"context"
	"testing"

	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/txn"
)

func TestUnstagedFindsAWaitingSubmissionWithoutStagingIt(t *testing.T) {
	whileFull(t, func(r *ct.Rig, release func()) {
		s := ct.Transfer(r.NewID(), "a", "b")
		s.Key = "order-1"
		call := r.Submit(context.Background(), s)
		call.Answered()
		found := r.Coordinator.Unstaged(txn.TxID{}, s.Key)
		if len(found) != 1 || found[0].Key() != s.Key || len(found[0].Branches) != 2 {
			r.T.Fatalf("got %v, want the submission", found)
		}
		id := found[0].ID
		if len(r.Coordinator.Unstaged(id, "")) != 1 || r.Coordinator.Unstaged(r.NewID(), "") != nil || r.Coordinator.Unstaged(txn.TxID{}, "other") != nil {
			r.T.Error("a search by txid or by another key has the wrong result")
		}
		call.Answered()
		if _, staged := r.Log.Transaction(id); staged {
			r.T.Error("the search staged the submission")
		}
		release()
		if r.MustEnd(call, txn.Commit); r.Coordinator.Unstaged(id, "") != nil {
			r.T.Error("a committed transaction is reported as unstaged")
		}
	})
}
