package cluster

import (
	"errors"
	"runtime"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/cluster/internal/storage"
	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// countingLog is an in-memory log that counts reads and records deletions.
type countingLog struct {
	*raft.InmemStore
	reads   int
	deletes [][2]uint64
	fail    int // which deletion fails, counting from 1
}

var errDisk = errors.New("the disk is broken")

func (l *countingLog) GetLog(index uint64, to *raft.Log) error {
	l.reads++
	return l.InmemStore.GetLog(index, to)
}

func (l *countingLog) DeleteRange(from, to uint64) error {
	if len(l.deletes)+1 == l.fail {
		return errDisk
	}
	l.deletes = append(l.deletes, [2]uint64{from, to})
	return l.InmemStore.DeleteRange(from, to)
}

func newCountingCache(keep, limit int64, entries uint64) (*logCache, *countingLog) {
	inner := &countingLog{InmemStore: raft.NewInmemStore()}
	b := newCompaction(Config{TrailingBytes: keep, SnapshotBytes: limit, TrailingLogs: entries}, 0)
	return &logCache{LogStore: inner, compaction: b}, inner
}

// fill appends entries of the given size for an inclusive range of indexes.
func (c *logCache) fill(t *testing.T, from, to uint64, size int) {
	t.Helper()
	for i := from; i <= to; i++ {
		if err := c.StoreLog(&raft.Log{Index: i, Term: 1, Data: make([]byte, size)}); err != nil {
			t.Fatal(err)
		}
	}
}

func (c *logCache) read(t *testing.T, index uint64) *raft.Log {
	t.Helper()
	var l raft.Log
	if err := c.GetLog(index, &l); err != nil || l.Index != index {
		t.Fatalf("entry %d reads as %d: %v", index, l.Index, err)
	}
	return &l
}

// The cache holds cachedEntries small entries, but only as many large ones as fit in cachedBytes (R14).
func TestLogCacheIsBoundedInBytes(t *testing.T) {
	c, inner := newCountingCache(1<<40, 1<<40, 4096)
	c.fill(t, 1, 3000, 100)
	if c.next-c.first != cachedEntries || c.bytes != 100*cachedEntries {
		t.Errorf("%d entries of %d bytes", c.next-c.first, c.bytes)
	}
	const large = 1 << 20
	c.fill(t, 3001, 3100, large)
	if c.next-c.first != cachedBytes/large || c.bytes != cachedBytes {
		t.Errorf("%d entries of %d bytes", c.next-c.first, c.bytes)
	}
	for i := c.first; i < c.next; i++ {
		c.read(t, i)
	}
	if inner.reads != 0 {
		t.Errorf("%d cached entries were read from the disk", inner.reads)
	}
	if c.read(t, c.first-1); inner.reads != 1 {
		t.Errorf("an uncached entry was read %d times", inner.reads)
	}
	c.fill(t, 3101, 3101, cachedBytes+1)
	if c.first != c.next || c.bytes != 0 {
		t.Errorf("an entry that is larger than the cache is in it: %d bytes", c.bytes)
	}
}

// On a leader, an entry is part of Raft's future, which also holds the state machine's response. The cache
// must not keep the future alive (R14).
func TestLogCacheDoesNotRetainFutures(t *testing.T) {
	type future struct {
		log raft.Log
		_   [1 << 10]byte // stands in for the response
	}
	c, _ := newCountingCache(1<<40, 1<<40, 4096)
	f := &future{log: raft.Log{Index: 1, Term: 1}}
	if err := c.StoreLog(&f.log); err != nil {
		t.Fatal(err)
	}
	var gone atomic.Bool
	runtime.AddCleanup(f, func(struct{}) { gone.Store(true) }, struct{}{})
	f = nil
	c.LogStore = nil // the in-memory store also references the entry
	poll.Until(t, "the future to be collected", func() bool {
		runtime.GC()
		return gone.Load()
	})
	c.read(t, 1)
}

// The cache must not serve entries that the log no longer has, after a conflict, a compaction or a gap.
func TestLogCacheEvictsDeletedEntries(t *testing.T) {
	c, _ := newCountingCache(1<<40, 1<<40, 4096)
	c.fill(t, 1, 100, 1)
	if err := c.DeleteRange(90, 100); err != nil {
		t.Fatal(err)
	}
	if err := c.StoreLog(&raft.Log{Index: 90, Term: 2}); err != nil {
		t.Fatal(err)
	}
	if l := c.read(t, 90); l.Term != 2 {
		t.Errorf("an entry of term %d after its replacement", l.Term)
	}
	if err := c.GetLog(91, new(raft.Log)); !errors.Is(err, raft.ErrLogNotFound) {
		t.Errorf("a deleted entry: %v", err)
	}
	if err := c.DeleteRange(1, 50); err != nil {
		t.Fatal(err)
	}
	if err := c.GetLog(50, new(raft.Log)); !errors.Is(err, raft.ErrLogNotFound) {
		t.Errorf("an entry behind the snapshot: %v", err)
	}
	c.fill(t, 500, 510, 1) // as if a snapshot had been installed in the gap
	if c.first != 500 || c.next != 511 || c.bytes != 11 {
		t.Errorf("%d to %d, %d bytes", c.first, c.next, c.bytes)
	}
}

// A prefix is deleted in batches, oldest first, so that appends do not wait long. A range that includes the
// last entry is deleted in one write, because a crash between batches could leave a gap.
func TestLogPrefixIsDeletedInBatches(t *testing.T) {
	c, inner := newCountingCache(1<<40, 1<<40, 4096)
	c.fill(t, 1, 2000, 1)
	if err := c.DeleteRange(1, 1200); err != nil {
		t.Fatal(err)
	}
	if err := c.DeleteRange(1201, 2000); err != nil {
		t.Fatal(err)
	}
	want := [][2]uint64{{1, 512}, {513, 1024}, {1025, 1200}, {1201, 2000}}
	if len(inner.deletes) != len(want) {
		t.Fatalf("%v, want %v", inner.deletes, want)
	}
	for i := range want {
		if inner.deletes[i] != want[i] {
			t.Errorf("%v, want %v", inner.deletes, want)
		}
	}
	c.fill(t, 2001, 4000, 1)
	inner.deletes, inner.fail = nil, 2
	if err := c.DeleteRange(2001, 3900); !errors.Is(err, errDisk) || len(inner.deletes) != 1 {
		t.Errorf("a step failed: %v, and %v was deleted", err, inner.deletes)
	}
}

// Each batch would cost the WAL two syncs, and appends would wait for all of them.
func TestWALPrefixIsDeletedAtOnce(t *testing.T) {
	for steps, log := range map[int]LogStore{1: WAL, 3: BoltDB} {
		store := openStore(t, t.TempDir(), log)
		c, inner := newCountingCache(1<<40, 1<<40, 4096)
		c.deleteAtOnce = storage.IsWAL(store)
		c.fill(t, 1, 2000, 1)
		must(t, c.DeleteRange(1, 1200))
		if len(inner.deletes) != steps {
			t.Errorf("%s: deleted %v, want %d steps", log, inner.deletes, steps)
		}
	}
}

// The log keeps as many entries behind a snapshot as fit in TrailingBytes, but at least minTrailing and at
// most TrailingLogs (R14).
func TestTrailingLogsAreBoundedInBytes(t *testing.T) {
	for name, c := range map[string]struct {
		size, n int
		want    uint64
	}{
		"small entries":        {10, 10_000, 4096},
		"as many as fit":       {1000, 10_000, 1000},
		"large ones":           {1 << 20, 200, minTrailing},
		"fewer than there are": {10, 70, 70},
		"none":                 {0, 0, minTrailing},
	} {
		cache, _ := newCountingCache(1_000_000, 1<<40, 4096)
		cache.fill(t, 1, uint64(c.n), c.size)
		if got := cache.compaction.trailing(); got != c.want {
			t.Errorf("%s: %d entries stay, want %d", name, got, c.want)
		}
	}
	few, _ := newCountingCache(1, 1<<40, 16)
	few.fill(t, 1, 100, 1000)
	if got := few.compaction.trailing(); got != 16 {
		t.Errorf("%d stay of the 16 that the configuration allows", got)
	}
}

// The bytes that a restart replays stay bounded, despite failed snapshots and restarts.
func TestSnapshotIsDueAtByteThreshold(t *testing.T) {
	c, inner := newCountingCache(100, 1000, 4096)
	due := func(want bool, when string) {
		t.Helper()
		if c.compaction.isDue() != want {
			t.Errorf("%s: due is %v", when, !want)
		}
	}
	c.fill(t, 1, 7, 100)
	due(false, "below three quarters of the limit")
	c.fill(t, 8, 10, 100)
	due(true, "at the limit")
	covers := c.compaction.snapshotBegins()
	due(false, "as a snapshot begins")
	c.fill(t, 11, 11, 100)
	c.compaction.snapshotEnds(covers, false)
	due(true, "after the snapshot failed")
	covers = c.compaction.snapshotBegins()
	c.fill(t, 12, 13, 100)
	c.compaction.snapshotEnds(covers, true)
	c.fill(t, 14, 18, 100)
	due(false, "with few bytes after the snapshot")

	c = &logCache{LogStore: inner, compaction: newCompaction(Config{TrailingBytes: 100, SnapshotBytes: 1000, TrailingLogs: 4096}, 11)}
	for range 3 { // Raft reads the last one first, and some more than once
		c.read(t, 18)
		for i := uint64(12); i <= 18; i++ {
			c.read(t, i)
		}
	}
	due(false, "with the same entries read again")
	c.fill(t, 19, 21, 100)
	due(true, "counting the entries from before the restart")
}

// Raft deletes the whole log of a monotonic store when it installs a snapshot. A late duplicate would then
// delete entries that were acknowledged after the first copy.
func TestWALIsNotReportedAsMonotonic(t *testing.T) {
	s := openStore(t, t.TempDir(), WAL)
	g := &failStop{stores: s, limit: DefaultStoreTimeout, appended: func(time.Duration) {}}
	for _, l := range []any{s, g, &logCache{LogStore: g}} {
		if m, ok := l.(raft.MonotonicLogStore); ok && m.IsMonotonic() {
			t.Errorf("%T is monotonic", l)
		}
	}
}
