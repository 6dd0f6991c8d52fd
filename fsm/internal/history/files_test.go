package history

import (
	"math/rand/v2"
	"strconv"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// The power fails before each write while a store is created, flushed and reopened, which makes
// Pebble start a new manifest. Any part of the unsynced files and directory entries may survive.
func TestTheStoreOpensAfterAPowerCutAtAnyWrite(t *testing.T) {
	tier.From(t, tier.CI)
	const outcomes = 12 // of each power cut
	open := func(disk vfs.FS) (*Store, error) {
		return Open(Options{FS: disk, Dir: "history", Logger: hclog.NewNullLogger(), Fail: func(err error) { t.Error(err) }})
	}
	disk, rng := vfs.NewCrashableMem(), rand.New(rand.NewPCG(1, 2))
	var mu sync.Mutex
	var survivors []vfs.FS
	watched := errorfs.Wrap(disk, errorfs.InjectorFunc(func(op errorfs.Op) error {
		mu.Lock()
		defer mu.Unlock()
		for i := 0; i < outcomes && op.Kind.ReadOrWrite() == errorfs.OpIsWrite; i++ {
			survivors = append(survivors, disk.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 50, RNG: rng}))
		}
		return nil
	}))
	for index := uint64(1); index <= 2; index++ {
		s, err := open(watched)
		must(t, err)
		must(t, s.Put([]Record{{ID: txn.KeyedID(txn.Owner{}, strconv.Itoa(int(index)), 1), Index: index, Data: []byte("x")}}, index))
		must(t, s.Sync())
		must(t, s.Close())
	}
	for i, survivor := range survivors {
		s, err := open(survivor)
		if err != nil {
			t.Fatalf("power cut before write %d of %d: %v", i/outcomes+1, len(survivors)/outcomes, err)
		}
		must(t, s.Close())
	}
}
