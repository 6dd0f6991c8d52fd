package cluster

// These tests fill a real file system.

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
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// A spare segment is larger than a small reserve, so it must not be created if it would not leave the
// headroom. Each attempt would otherwise fill the disk, or make the node reject transactions.
func TestReservingLeavesTheHeadroom(t *testing.T) {
	tier.From(t, tier.CI)
	const size = 4 << 20
	for disk, reserved := range map[int]int64{32 << 20: 0, 43 << 20: 0, 48 << 20: size} {
		f := storage.NewDir(storagetest.Tmpfs(t, disk), WAL)
		store, err := f.Open(hclog.NewNullLogger())
		must(t, err)
		s := newDiskSpace(f, Config{DiskHeadroom: size, DiskReserve: size, Logger: hclog.NewNullLogger()})
		s.check()
		if got := s.disk(); got.Low || got.Reserve != reserved || s.reserveFailed {
			t.Errorf("a disk of %d MiB: %+v; reserving failed: %t", disk>>20, got, s.reserveFailed)
		}
		must(t, store.Close())
	}
}

// A node exits when a write finds the disk full. Once space is freed, it restarts with every entry that it
// acknowledged (R10).
func TestFullDiskStopsNodeWithoutLosingEntries(t *testing.T) {
	tier.From(t, tier.CI)
	onBothLogStores(t, fullDiskStopsNode)
}

func fullDiskStopsNode(t *testing.T, log LogStore) {
	// The WAL needs space for a whole segment.
	dir := storagetest.Tmpfs(t, map[LogStore]int{BoltDB: 24 << 20, WAL: 48 << 20}[log])
	cfg, exits := singleNodeConfig(t, log)
	cfg.Dir = filepath.Join(dir, "n1")
	if log == WAL {
		cfg.Storage = unboundedStorage{storage.NewDir(cfg.Dir, WAL)} // otherwise it would create a spare segment
	}
	cfg.DiskHeadroom, cfg.DiskReserve = 1, 1 // effectively no headroom and no reserve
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
	poll.NoError(t, "a write after freeing space", func() error { // A new leader may be too busy to take the first one.
		_, _, err := again.Apply(entry).Wait(context.Background())
		return err
	})
}

// unboundedStorage hides the Bounded methods, so the node reserves no space.
type unboundedStorage struct{ Storage }
