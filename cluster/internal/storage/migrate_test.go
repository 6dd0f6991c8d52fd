package storage

// A log moves from bbolt's file to a wal once, wholly, or not at all: whatever call
// the process dies in, and whatever of what was not synced is lost then, the next start
// finds one log in force, with every entry, the term and the vote (R10, R15). The way
// back is refused.

import (
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"go.etcd.io/bbolt"
)

func TestLogMovesToAWAL(t *testing.T) {
	dir := boltLog(t, 3, 100)
	s, closeIt := mustOpen(t, inWAL(dir))
	holdsLog(t, s, 3, 100)
	must(t, s.StoreLog(written(101, 20)))
	closeIt()
	if got, want := names(t, dir), []string{lockFile, "snapshots", walDir, watermarkFile}; !slices.Equal(got, want) {
		t.Errorf("the directory holds %v, want %v", got, want)
	}
	s, closeIt = mustOpen(t, inWAL(dir))
	holdsLog(t, s, 3, 101)
	closeIt()
}

// The way back is refused in words, and changes nothing.
func TestNoWayBackFromAWAL(t *testing.T) {
	dir := boltLog(t, 1, 10)
	_, closeIt := mustOpen(t, inWAL(dir))
	closeIt()
	before := names(t, dir)
	_, inspected := inBolt(dir).Inspect()
	_, opened := inBolt(dir).Open(hclog.NewNullLogger())
	for _, err := range []error{inspected, opened} {
		if !errors.Is(err, ErrLogStore) || !strings.Contains(err.Error(), "cannot be reversed") || !strings.Contains(err.Error(), "choose log store wal") {
			t.Errorf("got %v, want ErrLogStore with what to do", err)
		}
	}
	if got := names(t, dir); !slices.Equal(got, before) {
		t.Errorf("the directory holds %v, and held %v", got, before)
	}
	s, closeIt := mustOpen(t, inWAL(dir))
	holdsLog(t, s, 1, 10)
	closeIt()
}

// A crash in each of the calls that a move is made of, and in those by which the next
// start goes on with it: all that complete a move which is decided, and the first where
// it begins anew.
func TestCrashWhileMoving(t *testing.T) {
	const anew = 3 // what is left is taken away, and a directory made
	made := boltLog(t, 3, 40)
	first, step := crashPoints()
	for _, l := range []loss{loseNothing, loseAll, loseSome} {
		for at := first; ; at += step {
			dir := copyDir(t, made)
			if d := newCrashFS(t, at); !crashIn(t, d, dir, l, uint64(at)) {
				if d.calls < 20 {
					t.Fatalf("the move took %d calls: this has shown nothing", d.calls)
				}
				break
			}
			is := oneLogIsInForce(t, dir)
			for again := 1; is != holdsBolt || again <= anew; again++ {
				next := copyDir(t, dir)
				if !crashIn(t, newCrashFS(t, again), next, l, uint64(again)) {
					break
				}
				oneLogIsInForce(t, next)
			}
		}
	}
}

// crashIn opens a directory as a wal on a crashFS, and reports whether that
// crashed.
func crashIn(t *testing.T, d *crashFS, dir string, l loss, seed uint64) bool {
	t.Helper()
	f := inWAL(dir)
	f.fs = d.system()
	s, err := f.Open(hclog.NewNullLogger())
	if err == nil {
		err = s.Close()
	}
	if !d.crashed {
		must(t, err)
		return false
	}
	if err != nil && !errors.Is(err, errCrashed) && !strings.Contains(err.Error(), errCrashed.Error()) {
		t.Fatalf("call %d: %v", d.at, err)
	}
	d.crash(l, rand.New(rand.NewPCG(seed, 1)))
	return true
}

// oneLogIsInForce holds that bbolt's log opens as it was, or is refused for good, and
// that the move then comes to its end.
func oneLogIsInForce(t *testing.T, dir string) logKind {
	t.Helper()
	back := copyDir(t, dir)
	is, err := inBolt(back).currentLog()
	must(t, err)
	switch is {
	case holdsBolt:
		s, closeIt := mustOpen(t, inBolt(back))
		holdsLog(t, s, 3, 40)
		closeIt()
		if got := names(t, back); slices.Contains(got, walNew) {
			t.Errorf("half a wal stays behind: %v", got)
		}
	case holdsMoved, holdsWAL:
		if _, err := inBolt(back).Inspect(); !errors.Is(err, ErrLogStore) {
			t.Errorf("got %v, want ErrLogStore", err)
		}
	default:
		t.Fatal("no log is in force")
	}
	there := copyDir(t, dir)
	s, closeIt := mustOpen(t, inWAL(there))
	holdsLog(t, s, 3, 40)
	closeIt()
	if got, want := names(t, there), []string{lockFile, "snapshots", walDir, watermarkFile}; !slices.Equal(got, want) {
		t.Errorf("the directory holds %v, want %v", got, want)
	}
	return is
}

// A disk that is full in the midst of it leaves bbolt's log as it was, and nothing
// else.
func TestMoveThatFailsChangesNothing(t *testing.T) {
	dir := boltLog(t, 3, 40)
	full := errors.New("no space left")
	f := inWAL(dir)
	on := *osFileSystem
	on.create = func(string, int64) error { return full }
	f.fs = &on
	if _, err := f.Open(hclog.NewNullLogger()); !errors.Is(err, full) {
		t.Fatalf("got %v", err)
	}
	if got, want := names(t, dir), []string{lockFile, boltFile, "snapshots", watermarkFile}; !slices.Equal(got, want) {
		t.Errorf("the directory holds %v, want %v", got, want)
	}
	oneLogIsInForce(t, dir)
}

// snapshotAt makes a snapshot in a directory.
func snapshotAt(t *testing.T, dir string, index uint64) {
	t.Helper()
	s, err := raft.NewFileSnapshotStore(dir, keptSnapshots, io.Discard)
	must(t, err)
	_, transport := raft.NewInmemTransport("")
	sink, err := s.Create(1, index, 1, raft.Configuration{}, 1, transport)
	must(t, err)
	must(t, sink.Close())
}

// bbolt's log has a gap where a snapshot was installed; a wal holds none. What is
// before the gap goes, if the snapshot stands for it, and else the log is not moved.
func TestMoveOfALogWithAGap(t *testing.T) {
	dir := boltLog(t, 3, 10)
	s, closeIt := mustOpen(t, inBolt(dir))
	must(t, s.StoreLogs(entries(21, 30, 20)))
	closeIt()
	if _, err := inWAL(dir).Open(hclog.NewNullLogger()); !errors.Is(err, ErrCorruptDir) || !strings.Contains(err.Error(), "20") {
		t.Fatalf("without a snapshot: %v", err)
	}
	snapshotAt(t, dir, 19)
	if _, err := inWAL(dir).Open(hclog.NewNullLogger()); !errors.Is(err, ErrCorruptDir) {
		t.Fatalf("with one that ends too early: %v", err)
	}
	snapshotAt(t, dir, 20)
	s, closeIt = mustOpen(t, inWAL(dir))
	holdsLog(t, s, 21, 30)
	closeIt()
}

// A value whose type is not known can't be moved, and is perhaps a vote whose name has changed.
func TestValueThatNobodyKnows(t *testing.T) {
	dir := boltLog(t, 1, 2)
	s, closeIt := mustOpen(t, inBolt(dir))
	must(t, s.Set([]byte("LastSnapshot"), []byte("x")))
	closeIt()
	if _, err := inWAL(dir).Inspect(); !errors.Is(err, ErrCorruptDir) || !strings.Contains(err.Error(), `"LastSnapshot"`) {
		t.Fatalf("got %v", err)
	}
	if is, err := inWAL(dir).currentLog(); is != holdsBolt || err != nil {
		t.Errorf("state %v, %v", is, err)
	}
}

// Where nobody has chosen a log store, an empty directory gets a wal, and a log that is there stays
// what it is. A move that was decided goes on.
func TestNobodyChoosesTheLogStore(t *testing.T) {
	for name, tt := range map[string]struct {
		make func(dir string) error
		want logKind
	}{
		"an empty directory": {os.RemoveAll, holdsWAL},
		"bbolt's":            {func(string) error { return nil }, holdsBolt},
		"a wal": {func(dir string) error {
			_, closeIt := mustOpen(t, inWAL(dir))
			closeIt()
			return nil
		}, holdsWAL},
		"half moved": {func(dir string) error {
			_, closeIt := mustOpen(t, inWAL(dir))
			closeIt()
			return errors.Join(os.Rename(filepath.Join(dir, walDir), filepath.Join(dir, walNew)),
				os.WriteFile(filepath.Join(dir, boltMoved), nil, 0o600))
		}, holdsWAL},
	} {
		t.Run(name, func(t *testing.T) {
			dir := boltLog(t, 3, 20)
			must(t, tt.make(dir))
			f := Dir{dir: dir, segment: smallSegment}
			for range 2 {
				s, closeIt := mustOpen(t, f)
				if is, err := f.currentLog(); is != tt.want || err != nil {
					t.Fatalf("it holds %v, %v", is, err)
				}
				if name != "an empty directory" {
					holdsLog(t, s, 3, 20)
				}
				closeIt()
			}
		})
	}
}

// Two logs in one directory are nobody's to choose from, and a copy that is gone is
// not an empty log.
func TestTwoLogsAreRefused(t *testing.T) {
	for name, meddle := range map[string]func(dir string) error{
		"an old one comes back": func(dir string) error {
			db, err := bbolt.Open(filepath.Join(dir, boltFile), 0o600, nil)
			return errors.Join(err, db.Close())
		},
		"the new one is gone": func(dir string) error {
			return errors.Join(os.RemoveAll(filepath.Join(dir, walDir)), os.WriteFile(filepath.Join(dir, boltMoved), nil, 0o600))
		},
	} {
		t.Run(name, func(t *testing.T) {
			dir := boltLog(t, 1, 2)
			_, closeIt := mustOpen(t, inWAL(dir))
			closeIt()
			must(t, meddle(dir))
			for _, f := range []Dir{inWAL(dir), inBolt(dir)} {
				if _, err := f.Inspect(); !errors.Is(err, ErrCorruptDir) {
					t.Errorf("inspect for %s: %v", f.log, err)
				}
				if _, err := f.Open(hclog.NewNullLogger()); !errors.Is(err, ErrCorruptDir) {
					t.Errorf("open for %s: %v", f.log, err)
				}
			}
		})
	}
}

// One process at a time, whichever its log store is, also while there is no log yet.
func TestOneProcessAtATime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, first := range []LogStore{BoltDB, WAL} {
			for _, second := range []LogStore{BoltDB, WAL} {
				dir := filepath.Join(t.TempDir(), "n1")
				_, closeIt := mustOpen(t, Dir{dir: dir, log: first, segment: smallSegment})
				f := Dir{dir: dir, log: second, segment: smallSegment}
				_, inspected := f.Inspect()
				_, opened := f.Open(hclog.NewNullLogger())
				if !errors.Is(inspected, ErrDirInUse) || !errors.Is(opened, ErrDirInUse) {
					t.Errorf("%s beside %s: inspect says %v, open %v", second, first, inspected, opened)
				}
				closeIt()
			}
		}
	})
}
