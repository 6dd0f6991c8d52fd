package delivery

import (
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

// The abort of a former member would use the only slot until its timeout, because the batch has its marker row.
func TestAbortOfABatchGoesFirstAfterAnOutage(t *testing.T) {
	s := Scheduler{Config: Config{Slots: 4, Timeout: 5 * time.Second, Backoff: Backoff{time.Second, 8 * time.Second, func(n time.Duration) time.Duration { return n - 1 }}}}
	abort, batch := txn.Work{Kind: txn.AbortBranch, Branch: 1}, txn.BatchID(0, 1)
	for i := range byte(txn.MaxMembers) {
		s.Add(Delivery{ID: txn.TxID{1, i}, Work: abort}, start)
	}
	s.Add(Delivery{ID: batch, Work: abort}, start)
	for now := start; now.Sub(start) < time.Minute; now = now.Add(100 * time.Millisecond) {
		for _, c := range s.Dispatch(now).Calls {
			result := Result{Outcome: Acknowledged}
			if now.Sub(start) < 10*time.Second {
				result.Outcome = Failed
			} else if c.ID != batch && s.entries[batch] != nil {
				t.Fatal("a member's abort was sent before that of its batch")
			}
			s.Finish(c, result, now)
		}
	}
	if len(s.entries) > 0 {
		t.Errorf("%d aborts were never delivered", len(s.entries))
	}
}
