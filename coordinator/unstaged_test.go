package coordinator

import (
	"context"
	"testing"

	"github.com/decree-tx/decree/fsm/txn"
)

func TestUnstagedFindsAWaitingSubmissionWithoutStagingIt(t *testing.T) {
	whileFull(t, func(r *rig, release func()) {
		s := transfer(r.id(), "a", "b")
		s.Key = "order-1"
		call := r.submit(context.Background(), s)
		call.answered()
		found := r.c.Unstaged(txn.TxID{}, s.Key)
		if len(found) != 1 || found[0].Key() != s.Key || len(found[0].Branches) != 2 {
			r.t.Fatalf("got %v, want the submission", found)
		}
		id := found[0].ID
		if len(r.c.Unstaged(id, "")) != 1 || r.c.Unstaged(r.id(), "") != nil || r.c.Unstaged(txn.TxID{}, "other") != nil {
			r.t.Error("a search by txid or by another key has the wrong result")
		}
		call.answered()
		if _, staged := r.log.Transaction(id); staged {
			r.t.Error("the search staged the submission")
		}
		release()
		if r.mustEnd(call, txn.Commit); r.c.Unstaged(id, "") != nil {
			r.t.Error("a committed transaction is reported as unstaged")
		}
	})
}
