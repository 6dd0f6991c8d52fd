package storage

// The WAL behaves like the bbolt store, and keeps every acknowledged write after a crash at any call (R10). A
// corrupt or missing file is reported, not mistaken for the end of the log (R15). A control subtest shows the
// raft-wal defect behind a workaround; when it fails, the workaround can be removed.

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/types"
	"pgregory.net/rapid"

	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// contentsOf returns a store's entries, term and vote as text.
func contentsOf(s raftStore) (string, error) {
	first, err1 := s.FirstIndex()
	last, err2 := s.LastIndex()
	var b strings.Builder
	for i := first; i <= last && i > 0; i++ {
		var l raft.Log
		if err := s.GetLog(i, &l); err != nil {
			return "", fmt.Errorf("entry %d of %d to %d: %w", i, first, last, err)
		}
		fmt.Fprintf(&b, "%d:%d:%d:%.9s/%d ", l.Index, l.Term, l.Type, l.Data, len(l.Data))
	}
	for _, beyond := range []uint64{first - 1, last + 1} {
		if err := s.GetLog(beyond, new(raft.Log)); !errors.Is(err, raft.ErrLogNotFound) {
			return "", fmt.Errorf("entry %d, beyond %d to %d: %w", beyond, first, last, err)
		}
	}
	term, err3 := s.GetUint64(KeyCurrentTerm)
	vote, err4 := s.Get(KeyLastVoteCand)
	for _, err := range []error{err3, err4} {
		if err != nil && !errors.Is(err, raftboltdb.ErrKeyNotFound) {
			return "", err
		}
	}
	fmt.Fprintf(&b, "term %d vote %s", term, vote)
	return b.String(), errors.Join(err1, err2)
}

// step is one operation that Raft performs on its stores.
type step struct {
	what string
	do   func(raftStore) error
}

// nextStep draws a random operation that Raft could perform on s in its current state.
func nextStep(draw func(what string, from, to uint64) uint64, s raftStore) (step, error) {
	first, err1 := s.FirstIndex()
	last, err2 := s.LastIndex()
	if err := errors.Join(err1, err2); err != nil {
		return step{}, err
	}
	appended := func(from uint64) step {
		// Some entries fill half a segment or more than a whole one.
		size := int([]uint64{0, 1, 3, 20, 20, 20, 500, 1500}[draw("size", 0, 7)])
		ls := entries(from, from+draw("more", 0, 5), size)
		return step{fmt.Sprintf("append %d to %d", ls[0].Index, ls[len(ls)-1].Index), func(s raftStore) error { return s.StoreLogs(ls) }}
	}
	switch draw("step", 0, 9) {
	case 0:
		term := draw("term", 0, 9)
		return step{"term", func(s raftStore) error { return s.SetUint64(KeyCurrentTerm, term) }}, nil
	case 1:
		vote := fmt.Sprint("n", draw("vote", 1, 9))
		return step{"vote", func(s raftStore) error { return s.Set(KeyLastVoteCand, []byte(vote)) }}, nil
	case 2: // compaction
		to := draw("to", first, last)
		return step{fmt.Sprintf("delete up to %d", to), func(s raftStore) error { return s.DeleteRange(first, to) }}, nil
	case 3: // a conflict
		from := draw("from", first, last)
		return step{fmt.Sprintf("delete from %d", from), func(s raftStore) error { return s.DeleteRange(from, last) }}, nil
	case 4: // after a snapshot was installed
		if last == 0 {
			return appended(draw("first", 1, 50)), nil
		}
		gap := appended(last + 1 + draw("gap", 1, 20))
		return step{gap.what + " after a gap", func(s raftStore) error {
			if _, isBolt := s.(*raftboltdb.BoltStore); isBolt { // bbolt would keep the entries before the gap
				if err := s.DeleteRange(first, last); err != nil {
					return err
				}
			}
			return gap.do(s)
		}}, nil
	default:
		return appended(last + 1), nil
	}
}

func rapidDraw(t *rapid.T) func(string, uint64, uint64) uint64 {
	return func(what string, from, to uint64) uint64 { return rapid.Uint64Range(from, max(from, to)).Draw(t, what) }
}

func TestWALBehavesLikeBbolt(t *testing.T) {
	tier.From(t, tier.CI)
	rapid.Check(t, func(t *rapid.T) {
		dir, err := os.MkdirTemp(memoryRoot(), "wal")
		if err != nil {
			t.Fatal(err)
		}
		defer os.RemoveAll(dir)
		bolt, err := raftboltdb.New(raftboltdb.Options{Path: filepath.Join(dir, "bbolt"), NoSync: true})
		if err != nil {
			t.Fatal(err)
		}
		defer bolt.Close()
		f := inWAL(filepath.Join(dir, "n1"))
		f.fs = smallFileSystem()
		s, err := f.Open(hclog.NewNullLogger())
		if err != nil {
			t.Fatal(err)
		}
		defer func() { s.Close() }()
		for range rapid.IntRange(1, 40).Draw(t, "steps") {
			if rapid.IntRange(0, 7).Draw(t, "reopen") == 0 {
				if err := s.Close(); err != nil {
					t.Fatal(err)
				}
				if _, err := f.Inspect(); err != nil {
					t.Fatalf("after a close: %v", err)
				}
				if s, err = f.Open(hclog.NewNullLogger()); err != nil {
					t.Fatal(err)
				}
			}
			next, err := nextStep(rapidDraw(t), bolt)
			if err != nil {
				t.Fatal(err)
			}
			s.(*dirStore).raftStore.(*walStore).snapshots = nil // allow gaps without a snapshot
			if errA, errB := next.do(s), next.do(bolt); errA != nil || errB != nil {
				t.Fatalf("%s: %v in the wal, %v in bbolt", next.what, errA, errB)
			}
			got, errA := contentsOf(s.(*dirStore))
			want, errB := contentsOf(bolt)
			if got != want || errA != nil || errB != nil {
				t.Fatalf("%s:\n got %s (%v)\nwant %s (%v)", next.what, got, errA, want, errB)
			}
		}
	})
}

// smallFileSystem is the real file system, but preallocates much less.
func smallFileSystem() *fileSystem {
	fsys := *osFileSystem
	fsys.create = func(path string, size int64) error { return createSegment(path, size/256) }
	return &fsys
}

// The test crashes at each call of a workload that appends, rotates segments, compacts, resolves conflicts,
// installs snapshots and votes.
func TestWALKeepsWhatItAcknowledged(t *testing.T) {
	tier.From(t, tier.CI)
	const steps = 60
	crashes := 0
	first, step := crashPoints()
	for _, l := range []loss{loseNothing, loseAll, loseSome} {
		for at := first; ; at += step {
			d := newCrashFS(t, at)
			dir := filepath.Join(memoryDir(t), "n1")
			before, after := runUntilCrash(t, d, dir, steps)
			if !d.crashed {
				break
			}
			crashes++
			d.crash(l, rand.New(rand.NewPCG(uint64(at), uint64(l))))
			if _, err := inWAL(dir).Inspect(); err != nil {
				t.Fatalf("crash in call %d (loss %d): %v", at, l, err)
			}
			s, closeStore := mustOpen(t, inWAL(dir))
			got, err := contentsOf(s)
			must(t, err)
			if !slices.Contains(append(after, before), got) {
				t.Fatalf("crash in call %d (loss %d):\n   got %s\nbefore %s\n after %s", at, l, got, before, after)
			}
			last, err := s.LastIndex()
			must(t, err, s.StoreLogs(entries(last+1, last+40, 20))) // enough to rotate to a new segment
			closeStore()
		}
	}
	if crashes < 3*steps/step {
		t.Errorf("only %d crashes, so the test checked too little", crashes)
	}
}

// runUntilCrash runs a fixed sequence of steps until d crashes. It returns the store's contents before the
// interrupted step, and the other contents that the step may have left.
func runUntilCrash(t *testing.T, d *crashFS, dir string, steps int) (before string, after []string) {
	t.Helper()
	rng := rand.New(rand.NewPCG(1, 2))
	draw := func(_ string, from, to uint64) uint64 { return from + rng.Uint64N(max(to, from)-from+1) }
	bolt, err := raftboltdb.New(raftboltdb.Options{Path: filepath.Join(memoryDir(t), "bbolt"), NoSync: true})
	must(t, err)
	defer bolt.Close()
	before, err = contentsOf(bolt)
	must(t, err)
	f := inWAL(dir)
	f.fs = d.system()
	s, err := f.Open(hclog.NewNullLogger())
	if d.crashed {
		if err == nil {
			must(t, s.Close())
		}
		return before, nil
	}
	must(t, err)
	w := s.(*dirStore).raftStore.(*walStore)
	w.snapshots = nil
	defer s.Close()
	for range steps {
		next, err := nextStep(draw, bolt)
		must(t, err)
		stepErr := next.do(s)
		must(t, next.do(bolt))
		done, err := contentsOf(bolt)
		must(t, err)
		if stepErr != nil {
			if !d.crashed {
				t.Fatalf("%s: %v", next.what, stepErr)
			}
			// An append after a gap first deletes the whole log, so the log may also be empty.
			term := before[strings.LastIndex(before, "term"):]
			return before, []string{done, term}
		}
		before = done
	}
	return before, nil
}

// failingMetaStore rejects changes to the segment list once failing is set.
type failingMetaStore struct {
	metadb.BoltMetaDB
	failing bool
}

func (m *failingMetaStore) CommitState(s types.PersistentState) error {
	if m.failing {
		return errCrashed
	}
	return m.BoltMetaDB.CommitState(s)
}

// crashWithFullSegment creates a WAL whose process died after filling a segment and before listing the next.
// If inside is true, it died during the append that filled the segment.
func crashWithFullSegment(t *testing.T, inside bool) (dir string, last uint64) {
	t.Helper()
	dir = filepath.Join(t.TempDir(), "n1")
	must(t, os.MkdirAll(filepath.Join(dir, walDir), 0o700))
	m := &failingMetaStore{}
	w, err := wal.Open(filepath.Join(dir, walDir), wal.WithMetaStore(m), wal.WithSegmentSize(smallSegment), wal.WithLogger(hclog.NewNullLogger()))
	must(t, err)
	m.failing = true
	for err == nil {
		last++
		err = w.StoreLog(oldReleaseEntries(last, last, 20)[0])
	}
	last--
	must(t, w.Close(), m.Close())
	if !inside {
		return dir, last
	}
	// Erase the last batch's commit frame.
	path := filepath.Join(dir, walDir, "00000000000000000001-0000000000000000.wal")
	raw, err := os.ReadFile(path)
	must(t, err)
	end := len(raw)
	for raw[end-1] == 0 {
		end--
	}
	must(t, zeroRange(path, int64(end-8), int64(end)))
	return dir, last - 1
}

func zeroRange(path string, from, to int64) error {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(make([]byte, to-from), from)
	return errors.Join(err, f.Close())
}

// raft-wal rejects all appends after a crash during or just after the append that fills a segment. Without
// repair, such a node could never rejoin (R10).
func TestAppendWorksAfterCrashAtSegmentEnd(t *testing.T) {
	for name, inside := range map[string]bool{"after the append": false, "inside the append": true} {
		t.Run(name, func(t *testing.T) {
			dir, last := crashWithFullSegment(t, inside)
			s, closeStore := mustOpen(t, inWAL(dir))
			if got, err := s.LastIndex(); got != last || err != nil {
				t.Fatalf("the log ends at %d, not %d (%v)", got, last, err)
			}
			must(t, s.StoreLogs(entries(last+1, last+50, 20)))
			closeStore()
			s, closeStore = mustOpen(t, inWAL(dir))
			must(t, checkEntries(s, 1, last+50))
			closeStore()
		})
		t.Run(name+", control", func(t *testing.T) {
			dir, _ := crashWithFullSegment(t, inside)
			m := &metadb.BoltMetaDB{}
			defer m.Close()
			w, err := wal.Open(filepath.Join(dir, walDir), wal.WithMetaStore(m), wal.WithSegmentSize(smallSegment), wal.WithLogger(hclog.NewNullLogger()))
			must(t, err)
			defer w.Close()
			last, err := w.LastIndex()
			must(t, err)
			if err := w.StoreLog(testEntry(last+1, 20)); !errors.Is(err, wal.ErrSealed) {
				t.Errorf("got %v, want ErrSealed; if raft-wal has fixed this, the workaround can be removed", err)
			}
		})
	}
}

func checkEntries(s raft.LogStore, from, to uint64) error {
	for i := from; i <= to; i++ {
		var got raft.Log
		if err := s.GetLog(i, &got); err != nil {
			return err
		}
		if string(got.Data) != string(testEntry(i, 20).Data) {
			return fmt.Errorf("entry %d is %.20q", i, got.Data)
		}
	}
	return nil
}

// Raft deletes the whole log of a monotonic store when it installs a snapshot, so a delayed duplicate snapshot
// would lose acknowledged entries.
func TestWALIsNotMonotonic(t *testing.T) {
	s, _ := mustOpen(t, inWAL(filepath.Join(t.TempDir(), "n1")))
	for _, l := range []any{s.raftStore, s} {
		if m, ok := l.(raft.MonotonicLogStore); ok && m.IsMonotonic() {
			t.Errorf("%T is monotonic", l)
		}
	}
}

// An append that leaves a gap is accepted only if a snapshot covers the gap. That happens after a crash
// between installing a snapshot and deleting the entries that it replaces.
func TestGapNeedsASnapshot(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "n1")
	s, closeStore := mustOpen(t, inWAL(dir))
	must(t, s.StoreLogs(entries(1, 10, 20)))
	if err := s.StoreLogs(entries(21, 30, 20)); err == nil {
		t.Fatal("a gap without a snapshot was accepted")
	}
	must(t, checkEntries(s, 1, 10))
	snapshotAt(t, dir, 20)
	must(t, s.StoreLogs(entries(21, 30, 20)), checkEntries(s, 21, 30))
	if first, err := s.FirstIndex(); first != 21 || err != nil {
		t.Errorf("the log begins at %d, %v", first, err)
	}
	closeStore()
}

func TestWALCorruptionErrorNamesTheFile(t *testing.T) {
	tier.From(t, tier.CI)
	file := func(dir string, n int) string {
		all, _ := filepath.Glob(filepath.Join(dir, walDir, "*.wal"))
		return all[n]
	}
	last := func(dir string) string {
		all, _ := filepath.Glob(filepath.Join(dir, walDir, "*.wal"))
		return all[len(all)-1]
	}
	flip := func(path string, at int64) error {
		raw, err := os.ReadFile(path)
		raw[at] ^= 0x40
		return errors.Join(err, os.WriteFile(path, raw, 0o600))
	}
	for name, corrupt := range map[string]func(dir string) error{
		"a bit in the first file":        func(dir string) error { return flip(file(dir, 0), 300) },
		"a bit in the last file":         func(dir string) error { return flip(last(dir), 60) },
		"a bit in a frame's length":      func(dir string) error { return flip(last(dir), 32+4) },
		"a bit in a frame's kind":        func(dir string) error { return flip(last(dir), 32) },
		"zeros in the last file":         func(dir string) error { return zeroRange(last(dir), 40, 100) },
		"the last file is missing":       func(dir string) error { return os.Remove(last(dir)) },
		"the first file is missing":      func(dir string) error { return os.Remove(file(dir, 0)) },
		"the first file is truncated":    func(dir string) error { return os.Truncate(file(dir, 0), 500) },
		"the metadata file is missing":   func(dir string) error { return os.Remove(filepath.Join(dir, walDir, metadb.FileName)) },
		"the metadata file is truncated": func(dir string) error { return os.Truncate(filepath.Join(dir, walDir, metadb.FileName), 9000) },
		"the metadata file is empty":     func(dir string) error { return os.Truncate(filepath.Join(dir, walDir, metadb.FileName), 0) },
		"the metadata file is some other file": func(dir string) error {
			return os.WriteFile(filepath.Join(dir, walDir, metadb.FileName), []byte("hello"), 0o600)
		},
		"two files are swapped": func(dir string) error {
			a, b := file(dir, 0), file(dir, 1)
			return errors.Join(os.Rename(a, a+"x"), os.Rename(b, a), os.Rename(a+"x", b))
		},
	} {
		t.Run(name, func(t *testing.T) {
			dir := filepath.Join(t.TempDir(), "n1")
			s, closeStore := mustOpen(t, inWAL(dir))
			for i := uint64(1); i <= 110; i++ { // the last segment holds entries 101 to 110
				must(t, s.StoreLog(testEntry(i, 20)))
			}
			closeStore()
			must(t, corrupt(dir))
			if _, err := inWAL(dir).Inspect(); !errors.Is(err, ErrCorruptDir) || !strings.Contains(err.Error(), walDir+"/") {
				t.Errorf("got %v, want ErrCorruptDir with the file", err)
			}
		})
	}
}

// skipZeros must add the blocks that it skips to the checksum, or a valid batch after the corruption would go
// unnoticed.
func TestCorruptionBeforeZeroFilledEntryIsDetected(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "n1")
	f := Dir{dir: dir, kind: WAL, segment: 128 << 10}
	s, closeStore := mustOpen(t, f)
	zeros := &raft.Log{Index: 2, Term: 1, Data: make([]byte, 10*len(zeroBlock)+3)}
	must(t, s.StoreLog(testEntry(1, 20)), s.StoreLog(zeros))
	closeStore()
	_, err := f.Inspect()
	must(t, err)
	path := filepath.Join(dir, walDir, "00000000000000000001-0000000000000000.wal")
	must(t, zeroRange(path, segmentHeader, segmentHeader+1)) // the first frame's type
	if _, err := f.Inspect(); !errors.Is(err, ErrCorruptDir) {
		t.Errorf("got %v, want ErrCorruptDir", err)
	}
}

func TestEveryAppendOfAWALIsSynced(t *testing.T) {
	d := newCrashFS(t, 0)
	f := inWAL(filepath.Join(t.TempDir(), "n1"))
	f.fs = d.system()
	s, err := f.Open(hclog.NewNullLogger())
	must(t, err)
	defer s.Close()
	for i := uint64(1); i <= 100; i++ {
		must(t, s.StoreLog(testEntry(i, 20)))
		for _, c := range d.unsynced() {
			if c.sector {
				t.Fatalf("entry %d was acknowledged with %s not synced", i, c.in)
			}
		}
	}
}

// A conflict seals the tail segment however little it holds. Unless its preallocated space is freed, conflicts
// would soon fill the disk.
func TestLogConflictsDoNotWasteSpace(t *testing.T) {
	f := Dir{dir: filepath.Join(t.TempDir(), "n1"), kind: WAL}
	s, closeStore := mustOpen(t, f)
	totalSize := func() int64 {
		t.Helper()
		sum := int64(0)
		all, err := filepath.Glob(filepath.Join(f.path(walDir), "*.wal"))
		must(t, err)
		for _, path := range all {
			info, err := os.Stat(path)
			must(t, err)
			sum += info.Size()
		}
		return sum
	}
	must(t, s.StoreLogs(entries(1, 10, 20)))
	before := totalSize()
	for i := uint64(10); i < 20; i++ {
		must(t, s.StoreLog(testEntry(i+1, 20)), s.DeleteRange(i+1, i+1), s.StoreLog(testEntry(i+1, 20)))
	}
	if grown := totalSize() - before; grown > 64<<10 {
		t.Errorf("ten conflicts took %d bytes", grown)
	}
	must(t, checkEntries(s, 1, 20))
	closeStore()
	s, _ = mustOpen(t, f)
	must(t, checkEntries(s, 1, 20))
}
