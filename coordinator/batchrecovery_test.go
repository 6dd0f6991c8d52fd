package coordinator

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

// The clients' clocks pass the end of the lost period before the leader's does.
func TestBatchCommitsRightAfterARestore(t *testing.T) {
	runWithBatches(t, Config{}, func(r *rig) {
		r.restore(r.save())
		time.Sleep(txn.MaxSkew - time.Minute)
		var calls []*submission
		for _, name := range []string{"first", "second", "third"} {
			id := txn.KeyedID(txn.Owner{}, name, r.log.Now().Add(2*time.Minute))
			calls = append(calls, r.submit(background, transfer(id, "b", "a")))
			synctest.Wait()
		}
		r.wantBatched(calls, false, true, true)
	})
}
