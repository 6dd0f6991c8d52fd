package cluster

// A real disk that is full: the reserve is the log's and nobody else's, and a node whose write finds
// no room after all exits as for any failed write, leaves a sound directory behind,
// and goes on from there once there is room.

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/cluster/internal/storage"
	"github.com/decree-tx/decree/cluster/internal/storage/storagetest"
)

// A spare file is larger than a small reserve. One that does not fit would fill the disk
// at each try, and one that just fits would make the node refuse transactions.
func TestReservingLeavesTheHeadroom(t *testing.T) {
	const size = 4 << 20
	for disk, reserved := range map[int]int64{32 << 20: 0, 43 << 20: 0, 48 << 20: size} {
		f := storage.NewDir(storagetest.Tmpfs(t, disk), WAL)
		store, err := f.Open(hclog.NewNullLogger())
		must(t, err)
		s := newDiskSpace(f, Config{DiskHeadroom: size, DiskReserve: size, Logger: hclog.NewNullLogger()})
		s.check()
		if got := s.disk(); got.Low || got.Reserve != reserved || s.reserveFailed {
			t.Errorf("a disk of %d MiB: %+v; tried in vain: %t", disk>>20, got, s.reserveFailed)
		}
		must(t, store.Close())
	}
}

// R10: what was acknowledged before the disk was full is there after it.
func TestFullDiskStopsNodeWithoutLosingEntries(t *testing.T) { onBothLogStores(t, fullDiskStopsNode) }

func fullDiskStopsNode(t *testing.T, log LogStore) {
	// A wal goes on where there is room for a whole file.
	dir := storagetest.Tmpfs(t, map[LogStore]int{BoltDB: 24 << 20, WAL: 48 << 20}[log])
	cfg, exits := singleNodeConfig(t, log)
	cfg.Dir = filepath.Join(dir, "n1")
	if log == WAL {
		cfg.Storage = unboundedStorage{storage.NewDir(cfg.Dir, WAL)} // else a spare file would be taken
	}
	cfg.DiskHeadroom, cfg.DiskReserve = 1, 1 // nothing is kept for decisions
	n, _ := openFaulty(t, cfg)
	filler := filepath.Join(dir, "stranger")
	acknowledged := uint64(0)
	entry := make([]byte, 64<<10)
	for len(exits) == 0 {
		index, _, err := n.Apply(entry).Wait(context.Background())
		if err == nil {
			acknowledged = index
			storagetest.FillUp(t, filler)
		}
	}
	if err := <-exits; !errors.Is(err, syscall.ENOSPC) {
		t.Fatalf("exit: %v", err)
	}
	if err := n.Close(context.Background()); err != nil {
		t.Fatal(err)
	}
	if err := os.Remove(filler); err != nil {
		t.Fatal(err)
	}
	again, _ := openFaulty(t, cfg)
	if last := again.Status().LastIndex; last < acknowledged {
		t.Errorf("the log ends at %d, and %d was acknowledged", last, acknowledged)
	}
	if _, _, err := again.Apply(entry).Wait(context.Background()); err != nil {
		t.Errorf("with room again: %v", err)
	}
}

// unboundedStorage is a storage that knows no bounds, and so has no reserve.
type unboundedStorage struct{ Storage }
