package history

import (
	"errors"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// TestKeysAreFoundWhileTheyMoveToTables looks keys up while they are flushed in the background, and
// after a restart. A store that takes itself for huge writes its tables without bloom filters.
func TestKeysAreFoundWhileTheyMoveToTables(t *testing.T) {
	tier.From(t, tier.CI)
	for name, size := range map[string]int64{"with filters": 0, "without filters": 1 << 62} {
		t.Run(name, func(t *testing.T) {
			o := Options{FS: vfs.NewMem(), Dir: "history", Logger: hclog.NewNullLogger(), Fail: func(err error) { t.Error(err) }}
			s, err := Open(o)
			must(t, err)
			s.Bytes()
			s.keyBytes.Store(size) // until it is measured after the first flush
			id := func(n int) txn.TxID {
				return txn.KeyedID(txn.Owner{}, strconv.Itoa(n), txn.Time(n)*txn.Time(time.Millisecond))
			}
			find := func(n int) {
				if runs, err := s.Runs(id(n)); err != nil || !slices.Contains(runs, id(n)) {
					t.Fatalf("key %d has the runs %v, %v", n, runs, err)
				}
			}
			const keys = keysPerFlush * 3 / 2
			for n := 1; n <= keys; n++ {
				must(t, s.Put([]Record{{ID: id(n), Index: uint64(n), Keyed: true, Data: []byte("x")}}, uint64(n)))
				if n%16 == 0 {
					find(n / 2)
				}
			}
			must(t, s.Sync())
			must(t, s.Close())

			s, err = Open(o)
			must(t, err)
			must(t, s.maintainFilter())
			later := Record{ID: id(keys + 1), Index: keys + 1, Keyed: true, Data: []byte("x")}
			must(t, errors.Join(s.Put([]Record{later}, later.Index), s.Sync()))
			for n := keys + 1; n > 0; n -= 97 {
				find(n)
			}
			if s.filter.Load().mayContain(id(keys + 2).KeyHash()) {
				t.Error("the store has no filter, or it matches a key that was never stored")
			}
			must(t, s.Close())
		})
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
