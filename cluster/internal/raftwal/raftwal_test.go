package raftwal

import (
	"errors"
	"fmt"
	"sync/atomic"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/types"
)

const segmentSize = 4 << 10

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func open(t *testing.T, dir string) *WAL {
	t.Helper()
	w, err := Open(dir, &metadb.BoltMetaDB{}, fs.New(), segmentSize, hclog.NewNullLogger())
	must(t, err)
	return w
}

// openLibrary opens the log without this package's corrections.
func openLibrary(t *testing.T, dir string) (w *wal.WAL, closeLog func()) {
	t.Helper()
	meta := &metadb.BoltMetaDB{}
	w, err := wal.Open(dir, wal.WithMetaStore(meta), wal.WithSegmentSize(segmentSize), wal.WithLogger(hclog.NewNullLogger()))
	must(t, err)
	return w, func() { must(t, w.Close(), meta.Close()) }
}

// entries returns entries whose sizes need every amount of padding.
func entries(from, to, term uint64) (ls []*raft.Log) {
	for i := from; i <= to; i++ {
		ls = append(ls, &raft.Log{Index: i, Term: term, Data: fmt.Appendf(nil, "%0*d", 8+i%8, i)})
	}
	return ls
}

// check returns an error unless the log is exactly want.
func check(s raft.LogStore, want []*raft.Log) error {
	first, err1 := s.FirstIndex()
	last, err2 := s.LastIndex()
	if err := errors.Join(err1, err2); err != nil || first != want[0].Index || last != want[len(want)-1].Index {
		return errors.Join(fmt.Errorf("the log has entries %d to %d", first, last), err)
	}
	for _, l := range want {
		var got raft.Log
		if err := s.GetLog(l.Index, &got); err != nil {
			return fmt.Errorf("entry %d: %w", l.Index, err)
		}
		if got.Index != l.Index || got.Term != l.Term || string(got.Data) != string(l.Data) {
			return fmt.Errorf("entry %d is %d, of term %d: %.20q", l.Index, got.Index, got.Term, got.Data)
		}
	}
	return nil
}

// resolveConflicts replaces the end of the log four times, in segments with odd and even numbers of entries.
// It returns the resulting log.
func resolveConflicts(t *testing.T, s raft.LogStore) (want []*raft.Log) {
	t.Helper()
	for term := uint64(1); term <= 4; term++ {
		next := uint64(len(want)) + 1
		last := next + 8 + term
		must(t, s.StoreLogs(entries(next, next+2, term)), s.StoreLogs(entries(next+3, last, term)), s.DeleteRange(last-1, last))
		want = append(want, entries(next, last-2, term)...)
	}
	return want
}

func TestLogIsReadableAfterAConflictAndARestart(t *testing.T) {
	dir := t.TempDir()
	w := open(t, dir)
	want := resolveConflicts(t, w)
	must(t, w.DeleteRange(1, 3)) // commits the list of segments once more
	must(t, check(w, want[3:]), w.Close())
	library, closeLog := openLibrary(t, dir)
	defer closeLog()
	must(t, check(library, want[3:]))
}

func TestLibraryAloneLosesTheLogAfterAConflict(t *testing.T) {
	dir := t.TempDir()
	library, closeLog := openLibrary(t, dir)
	want := resolveConflicts(t, library)
	closeLog()
	library, closeLog = openLibrary(t, dir)
	defer closeLog()
	if check(library, want) == nil {
		t.Error("raft-wal has fixed this, so this package can be removed")
	}
}

// Each round fills a segment and truncates the log at once, while the rotation is still pending.
func TestTruncationWaitsForARotation(t *testing.T) {
	dir := t.TempDir()
	w := open(t, dir)
	var want []*raft.Log
	for i := uint64(1); i <= 20; i++ {
		ls := append(entries(i, i, 1), fullSegment(i+1))
		must(t, w.StoreLogs(ls), w.DeleteRange(i+1, i+1))
		want = append(want, ls[0])
	}
	must(t, check(w, want), w.Close())
	w = open(t, dir)
	must(t, check(w, want), w.Close())
}

// Raft compacts the log on one goroutine while it appends on another.
func TestCompactionRunsBesideAppends(t *testing.T) {
	const last = 400
	dir := t.TempDir()
	w := open(t, dir)
	appended, compacted := make(chan uint64, last), make(chan error)
	go func() {
		var err error
		for index := range appended {
			err = errors.Join(err, w.DeleteRange(1, index-5))
		}
		compacted <- err
	}()
	var err error
	for i := uint64(1); i <= last; i += 10 {
		ls := entries(i, i+9, 1)
		ls[0].Data = make([]byte, segmentSize)
		err = errors.Join(err, w.StoreLogs(ls))
		appended <- i + 9
	}
	close(appended)
	must(t, err, <-compacted, w.Close())
	w = open(t, dir)
	must(t, check(w, entries(last-4, last, 1)), w.Close())
}

func fullSegment(index uint64) *raft.Log {
	return &raft.Log{Index: index, Data: make([]byte, segmentSize)}
}

func TestAppendWorksAfterClosingAFullSegment(t *testing.T) {
	dir := t.TempDir()
	for index := uint64(1); index <= 10; index++ {
		w := open(t, dir)
		must(t, w.StoreLog(fullSegment(index)), w.Close())
	}
}

// failingMeta rejects changes to the segment list while failing is set.
type failingMeta struct {
	metadb.BoltMetaDB
	failing atomic.Bool
}

func (m *failingMeta) CommitState(s types.PersistentState) error {
	if m.failing.Load() {
		return errors.New("no space left")
	}
	return m.BoltMetaDB.CommitState(s)
}

// A failed truncation may have written an index, which the next append would overwrite.
func TestFailedTruncationStopsAllWritesAndIsNotCorruption(t *testing.T) {
	for name, third := range map[string]*raft.Log{"in an open segment": entries(3, 3, 1)[0], "after a failed rotation": fullSegment(3)} {
		t.Run(name, func(t *testing.T) {
			meta, want := &failingMeta{}, append(entries(1, 2, 1), third)
			w, err := Open(t.TempDir(), meta, fs.New(), segmentSize, hclog.NewNullLogger())
			must(t, err)
			meta.failing.Store(true)
			must(t, w.StoreLogs(want))
			failure := w.DeleteRange(3, 3)
			if failure == nil || errors.Is(failure, ErrCorrupt) {
				t.Fatalf("the truncation returned %v", failure)
			}
			meta.failing.Store(false)
			if err := w.StoreLogs(entries(4, 4, 1)); !errors.Is(err, failure) {
				t.Errorf("the next append returned %v, want %v", err, failure)
			}
			must(t, check(w, want), w.Close())
		})
	}
}

type closeRecorder struct {
	metadb.BoltMetaDB
	closed bool
}

func (c *closeRecorder) Close() error {
	c.closed = true
	return c.BoltMetaDB.Close()
}

func TestCloseClosesTheMetadata(t *testing.T) {
	meta := &closeRecorder{}
	w, err := Open(t.TempDir(), meta, fs.New(), segmentSize, hclog.NewNullLogger())
	must(t, err)
	must(t, w.Close())
	if !meta.closed {
		t.Error("the metadata store is still open")
	}
}
