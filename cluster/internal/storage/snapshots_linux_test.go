package storage

import (
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

// The log's syncs wait behind a snapshot's dirty pages, so those must stay few.
func TestSnapshotIsSyncedIncrementally(t *testing.T) {
	dir := t.TempDir()
	s, closeStore := mustOpen(t, inBolt(dir))
	defer closeStore()
	sink := beginSnapshot(t, s, 10)
	defer func() { must(t, sink.Close()) }()
	state, err := os.Open(filepath.Join(snapshotNames(t, dir)[0], snapshotState))
	must(t, err)
	defer state.Close()
	buf := make([]byte, 64<<10)
	for written := 0; written < 8*snapshotSyncBytes; written += len(buf) {
		_, err := sink.Write(buf)
		must(t, err)
		var pages unix.Cachestat_t
		if err := unix.Cachestat(uint(state.Fd()), &unix.CachestatRange{}, &pages, 0); err != nil {
			t.Skipf("the kernel does not tell which pages are dirty, as Linux 6.5 does: %v", err)
		}
		if dirty := int(pages.Dirty) * os.Getpagesize(); dirty > 2*snapshotSyncBytes {
			t.Fatalf("%d bytes of the snapshot are unsynced", dirty)
		}
	}
}
