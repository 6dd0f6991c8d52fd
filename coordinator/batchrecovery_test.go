package coordinator_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/txn"
)

// The clients' clocks pass the end of the lost period before the leader's does.
func TestBatchCommitsRightAfterARestore(t *testing.T) {
	ct.RunWithBatches(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Restore(r.Save())
		time.Sleep(txn.MaxSkew - time.Minute)
		var calls []*ct.Pending
		for _, name := range []string{"first", "second", "third"} {
			id := txn.KeyedID(txn.Owner{}, name, r.Log.Now().Add(2*time.Minute))
			calls = append(calls, r.Submit(context.Background(), ct.Transfer(id, "b", "a")))
			synctest.Wait()
		}
		wantBatched(r, calls, false, true, true)
	})
}
