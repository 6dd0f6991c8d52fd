package storage

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/cluster/internal/storage/storagetest"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// Another file takes all free space before each append. The log must keep writing until its reserve is used
// up, and then fail with ENOSPC.
func TestLogWritesIntoReserveOnFullDisk(t *testing.T) {
	tier.From(t, tier.CI)
	for kind, disk := range map[LogStore]int{BoltDB: 24 << 20, WAL: 32 << 20} {
		t.Run(string(kind), func(t *testing.T) {
			writeUntilReserveIsFull(t, Dir{dir: storagetest.Tmpfs(t, disk), kind: kind, segment: 1 << 20})
		})
	}
}

func writeUntilReserveIsFull(t *testing.T, f Dir) {
	const size = 4 << 20
	store, err := f.Open(hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()
	if err := f.Reserve(size); err != nil {
		t.Fatal(err)
	}
	if got, err := f.Reserved(); got < size || err != nil {
		t.Fatalf("%d bytes are reserved, %v", got, err)
	}
	entry := raft.Log{Type: raft.LogCommand, Data: make([]byte, 4<<10)}
	written, acknowledged := 0, uint64(0)
	for {
		// A WAL without spare files tries to create a segment in the background, and frees the partial
		// allocation when that fails, so one pass may not fill the disk.
		for free := int64(1); free > 0; {
			storagetest.FillUp(t, f.path("filler"))
			free, err = f.Free()
			must(t, err)
		}
		entry.Index++
		if err := store.StoreLog(&entry); err != nil {
			if !errors.Is(err, syscall.ENOSPC) {
				t.Fatal(err)
			}
			break
		}
		written, acknowledged = written+len(entry.Data), entry.Index
		if err := store.SetUint64(KeyCurrentTerm, entry.Index); err != nil {
			// The WAL rotates segments in the background, so this write may be the first to report that the
			// reserve is used up.
			if f.kind == WAL && written < size {
				t.Fatalf("no space for the term before the reserve was used up: %v", err)
			}
			break
		}
	}
	if last, err := store.LastIndex(); last != acknowledged || err != nil {
		t.Errorf("the log ends at %d, %d was acknowledged, %v", last, acknowledged, err)
	}
	if written < size/2 { // allow for bbolt's page overhead
		t.Errorf("%d bytes of entries fit in a reserve of %d", written, size)
	}
	t.Logf("%d bytes of entries fit in a reserve of %d", written, size)
}

// Spare files become segments, and a partly created one is replaced.
func TestSpareFilesAreUsed(t *testing.T) {
	// The path is not a pattern, whatever characters it has.
	for _, name := range []string{"n1", "decree [prod]", "decree [old", `back\slash`} {
		t.Run(name, func(t *testing.T) { useSpareFiles(t, inWAL(filepath.Join(t.TempDir(), name))) })
	}
}

func useSpareFiles(t *testing.T, f Dir) {
	s, closeStore := mustOpen(t, f)
	must(t, os.WriteFile(filepath.Join(f.path(walDir), spareNew), []byte("half"), 0o600))
	for range 2 { // the second call must change nothing
		if err := f.Reserve(3 * smallSegment); errors.Is(err, errors.ErrUnsupported) {
			t.Skip(err)
		} else {
			must(t, err)
		}
	}
	spares := func() int64 {
		t.Helper()
		reserved, err := f.Reserved()
		must(t, err)
		return reserved / smallSegment
	}
	if got := spares(); got != 3 {
		t.Fatalf("%d spare files", got)
	}
	for i := uint64(1); spares() > 0; i++ {
		must(t, s.StoreLog(testEntry(i, 20)))
	}
	closeStore()
	s, _ = mustOpen(t, f)
	last, err := s.LastIndex()
	must(t, err, checkEntries(s, 1, last), f.Reserve(1))
	if got := spares(); got != 1 {
		t.Errorf("%d spare files", got)
	}
}

func TestReservingChangesNoContent(t *testing.T) {
	const size = 5<<20 + 12345
	f := Dir{dir: t.TempDir()}
	path := f.path(boltFile)
	if err := os.WriteFile(path, []byte("content"), 0o600); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		if err := f.Reserve(size); errors.Is(err, errors.ErrUnsupported) {
			t.Skipf("the file system of %s reserves nothing: %v", f.dir, err)
		} else if err != nil {
			t.Fatal(err)
		}
	}
	got, err := f.Reserved()
	if content, _ := os.ReadFile(path); err != nil || got < size || got > size+1<<20 || string(content) != "content" {
		t.Errorf("%d bytes are reserved, want %d; the content is %.32q; %v", got, size, content, err)
	}
}
