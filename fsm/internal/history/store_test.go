package history

import (
	"strconv"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// A caller must not get the old size because another one is still measuring the new size.
func TestConcurrentCallersSeeTheSizeAfterAFlush(t *testing.T) {
	tier.From(t, tier.CI)
	for n := range 100 {
		s, err := Open(Options{FS: vfs.NewMem(), Dir: "history", Logger: hclog.NewNullLogger(), Fail: func(err error) { t.Error(err) }})
		must(t, err)
		must(t, s.Put([]Record{{ID: txn.KeyedID(txn.Owner{}, strconv.Itoa(n), 1), Index: 1, Data: []byte("x")}}, 1))
		must(t, s.Sync())
		s.measuring.Lock()
		s.recordBytes.Store(0) // as if the store had not been measured since the flush
		s.keyBytes.Store(0)
		s.health.stale.Store(true)
		s.measuring.Unlock()
		var callers sync.WaitGroup
		for range 4 {
			callers.Go(func() {
				if s.Bytes() == 0 {
					t.Error("the size is 0 after a flush")
				}
			})
		}
		callers.Wait()
		must(t, s.Close())
	}
}
