package storage

// Migration from bbolt to the WAL is atomic. After a crash at any call, with any loss of unsynced changes, the
// next start finds exactly one active log with every entry, the term and the vote (R10, R15).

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

	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestMigrationKeepsLogAndVote(t *testing.T) {
	dir := boltLog(t, 3, 100)
	s, closeStore := mustOpen(t, inWAL(dir))
	requireLog(t, s, 3, 100)
	must(t, s.StoreLog(testEntry(101, 20)))
	closeStore()
	if got, want := names(t, dir), []string{lockFile, "snapshots", walDir, watermarkFile}; !slices.Equal(got, want) {
		t.Errorf("the directory holds %v, want %v", got, want)
	}
	s, closeStore = mustOpen(t, inWAL(dir))
	requireLog(t, s, 3, 101)
	closeStore()
}

// Opening a migrated directory with BoltDB fails with advice, and changes nothing.
func TestMigrationCannotBeReversed(t *testing.T) {
	dir := boltLog(t, 1, 10)
	_, closeStore := mustOpen(t, inWAL(dir))
	closeStore()
	before := names(t, dir)
	_, inspected := inBolt(dir).Inspect()
	_, opened := inBolt(dir).Open(hclog.NewNullLogger())
	for _, err := range []error{inspected, opened} {
		if !errors.Is(err, ErrLogStore) || !strings.Contains(err.Error(), "cannot be reversed") || !strings.Contains(err.Error(), "choose log store wal") {
			t.Errorf("got %v, want ErrLogStore with what to do", err)
		}
	}
	if got := names(t, dir); !slices.Equal(got, before) {
		t.Errorf("the directory holds %v, want %v", got, before)
	}
	s, closeStore := mustOpen(t, inWAL(dir))
	requireLog(t, s, 1, 10)
	closeStore()
}

// The test crashes at each call of a migration, and then again during the next start: at each call if the
// migration was committed, and otherwise at the first few, after which it only repeats itself.
func TestMigrationSurvivesCrash(t *testing.T) {
	tier.From(t, tier.CI)
	const restartCalls = 3 // enough to remove the partial copy and create a new directory
	original := boltLog(t, 3, 40)
	first, step := crashPoints()
	for _, l := range []loss{loseNothing, loseAll, loseSome} {
		for at := first; ; at += step {
			dir := copyDir(t, original)
			if d := newCrashFS(t, at); !migrateWithCrash(t, d, dir, l, uint64(at)) {
				if d.calls < 20 {
					t.Fatalf("the migration made only %d calls, so the test checked too little", d.calls)
				}
				break
			}
			state := requireOneActiveLog(t, dir)
			for again := 1; state != stateBolt || again <= restartCalls; again++ {
				next := copyDir(t, dir)
				if !migrateWithCrash(t, newCrashFS(t, again), next, l, uint64(again)) {
					break
				}
				requireOneActiveLog(t, next)
			}
		}
	}
}

// migrateWithCrash opens dir as a WAL on d, and reports whether d crashed.
func migrateWithCrash(t *testing.T, d *crashFS, dir string, l loss, seed uint64) bool {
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

// requireOneActiveLog checks that opening dir with BoltDB either finds the original log or fails with
// ErrLogStore, and that opening it with WAL completes the migration.
func requireOneActiveLog(t *testing.T, dir string) logState {
	t.Helper()
	asBolt := copyDir(t, dir)
	state, err := inBolt(asBolt).readLogState()
	must(t, err)
	switch state {
	case stateBolt:
		s, closeStore := mustOpen(t, inBolt(asBolt))
		requireLog(t, s, 3, 40)
		closeStore()
		if got := names(t, asBolt); slices.Contains(got, walNew) {
			t.Errorf("the partial WAL was not removed: %v", got)
		}
	case stateMigrating, stateWAL:
		if _, err := inBolt(asBolt).Inspect(); !errors.Is(err, ErrLogStore) {
			t.Errorf("got %v, want ErrLogStore", err)
		}
	default:
		t.Fatal("no log is active")
	}
	asWAL := copyDir(t, dir)
	s, closeStore := mustOpen(t, inWAL(asWAL))
	requireLog(t, s, 3, 40)
	closeStore()
	if got, want := names(t, asWAL), []string{lockFile, "snapshots", walDir, watermarkFile}; !slices.Equal(got, want) {
		t.Errorf("the directory holds %v, want %v", got, want)
	}
	return state
}

// If the disk fills up during a migration, the bbolt log stays active and the partial copy is removed.
func TestFailedMigrationChangesNothing(t *testing.T) {
	dir := boltLog(t, 3, 40)
	full := errors.New("no space left")
	f := inWAL(dir)
	fsys := *osFileSystem
	fsys.create = func(string, int64) error { return full }
	f.fs = &fsys
	if _, err := f.Open(hclog.NewNullLogger()); !errors.Is(err, full) {
		t.Fatalf("got %v", err)
	}
	if got, want := names(t, dir), []string{lockFile, boltFile, "snapshots", watermarkFile}; !slices.Equal(got, want) {
		t.Errorf("the directory holds %v, want %v", got, want)
	}
	requireOneActiveLog(t, dir)
}

// snapshotAt creates an empty snapshot with the given index.
func snapshotAt(t *testing.T, dir string, index uint64) {
	t.Helper()
	s, err := raft.NewFileSnapshotStore(dir, keptSnapshots, io.Discard)
	must(t, err)
	_, transport := raft.NewInmemTransport("")
	sink, err := s.Create(1, index, 1, raft.Configuration{}, 1, transport)
	must(t, err)
	must(t, sink.Close())
}

// Installing a snapshot leaves a gap in a bbolt log, which a WAL cannot hold. Migration drops the entries
// before the gap if a snapshot covers them, and fails otherwise.
func TestMigrationRequiresSnapshotToCoverGap(t *testing.T) {
	dir := boltLog(t, 3, 10)
	s, closeStore := mustOpen(t, inBolt(dir))
	must(t, s.StoreLogs(entries(21, 30, 20)))
	closeStore()
	if _, err := inWAL(dir).Open(hclog.NewNullLogger()); !errors.Is(err, ErrCorruptDir) || !strings.Contains(err.Error(), "20") {
		t.Fatalf("without a snapshot: %v", err)
	}
	snapshotAt(t, dir, 19)
	if _, err := inWAL(dir).Open(hclog.NewNullLogger()); !errors.Is(err, ErrCorruptDir) {
		t.Fatalf("with a snapshot that ends before the gap does: %v", err)
	}
	snapshotAt(t, dir, 20)
	s, closeStore = mustOpen(t, inWAL(dir))
	requireLog(t, s, 21, 30)
	closeStore()
}

// An unknown key cannot be migrated, and may be the corrupted key of a vote.
func TestUnknownStableKeyIsRejected(t *testing.T) {
	dir := boltLog(t, 1, 2)
	s, closeStore := mustOpen(t, inBolt(dir))
	must(t, s.Set([]byte("LastSnapshot"), []byte("x")))
	closeStore()
	if _, err := inWAL(dir).Inspect(); !errors.Is(err, ErrCorruptDir) || !strings.Contains(err.Error(), `"LastSnapshot"`) {
		t.Fatalf("got %v", err)
	}
	if state, err := inWAL(dir).readLogState(); state != stateBolt || err != nil {
		t.Errorf("state %v, %v", state, err)
	}
}

// If no log store is chosen, an empty directory gets bbolt, an existing log keeps its store, and a committed
// migration is finished.
func TestDefaultLogStoreFollowsDirectory(t *testing.T) {
	for name, tt := range map[string]struct {
		make func(dir string) error
		want logState
	}{
		"an empty directory": {os.RemoveAll, stateBolt},
		"a bbolt log":        {func(string) error { return nil }, stateBolt},
		"a wal": {func(dir string) error {
			_, closeStore := mustOpen(t, inWAL(dir))
			closeStore()
			return nil
		}, stateWAL},
		"a committed migration": {func(dir string) error {
			_, closeStore := mustOpen(t, inWAL(dir))
			closeStore()
			return errors.Join(os.Rename(filepath.Join(dir, walDir), filepath.Join(dir, walNew)),
				os.WriteFile(filepath.Join(dir, boltMoved), nil, 0o600))
		}, stateWAL},
	} {
		t.Run(name, func(t *testing.T) {
			dir := boltLog(t, 3, 20)
			must(t, tt.make(dir))
			f := Dir{dir: dir, segment: smallSegment}
			for range 2 {
				s, closeStore := mustOpen(t, f)
				if state, err := f.readLogState(); state != tt.want || err != nil {
					t.Fatalf("unexpected log state %v, %v", state, err)
				}
				if name != "an empty directory" {
					requireLog(t, s, 3, 20)
				}
				closeStore()
			}
		})
	}
}

// A node must not choose between two logs, or treat a missing migrated log as an empty one.
func TestDuplicateOrMissingLogIsRejected(t *testing.T) {
	for name, corrupt := range map[string]func(dir string) error{
		"the bbolt log reappears": func(dir string) error {
			db, err := bbolt.Open(filepath.Join(dir, boltFile), 0o600, nil)
			return errors.Join(err, db.Close())
		},
		"the migrated log is missing": func(dir string) error {
			return errors.Join(os.RemoveAll(filepath.Join(dir, walDir)), os.WriteFile(filepath.Join(dir, boltMoved), nil, 0o600))
		},
	} {
		t.Run(name, func(t *testing.T) {
			dir := boltLog(t, 1, 2)
			_, closeStore := mustOpen(t, inWAL(dir))
			closeStore()
			must(t, corrupt(dir))
			for _, f := range []Dir{inWAL(dir), inBolt(dir)} {
				if _, err := f.Inspect(); !errors.Is(err, ErrCorruptDir) {
					t.Errorf("inspect for %s: %v", f.kind, err)
				}
				if _, err := f.Open(hclog.NewNullLogger()); !errors.Is(err, ErrCorruptDir) {
					t.Errorf("open for %s: %v", f.kind, err)
				}
			}
		})
	}
}

// The lock excludes a second process for every combination of log stores.
func TestOpenDirectoryIsLocked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, first := range []LogStore{BoltDB, WAL} {
			for _, second := range []LogStore{BoltDB, WAL} {
				dir := filepath.Join(t.TempDir(), "n1")
				_, closeStore := mustOpen(t, Dir{dir: dir, kind: first, segment: smallSegment})
				f := Dir{dir: dir, kind: second, segment: smallSegment}
				_, inspected := f.Inspect()
				_, opened := f.Open(hclog.NewNullLogger())
				if !errors.Is(inspected, ErrDirInUse) || !errors.Is(opened, ErrDirInUse) {
					t.Errorf("%s while open as %s: Inspect returned %v and Open %v, want ErrDirInUse", second, first, inspected, opened)
				}
				closeStore()
			}
		}
	})
}

func TestUndecidedRestoreOfAnOlderReleaseOpens(t *testing.T) {
	for selected, want := range map[LogStore]LogStore{"": BoltDB, BoltDB: BoltDB, WAL: WAL} {
		dir := memoryDir(t)
		s, closeStore := mustOpen(t, inBolt(dir))
		must(t, s.SetUint64(KeyCurrentTerm, 7), takeSnapshot(s, 10), s.PutIdentity([]byte("n1")), writeSynced(filepath.Join(dir, undecidedFile), nil))
		closeStore()
		s, _ = mustOpen(t, Dir{dir: dir, kind: selected, segment: smallSegment})
		if term, err := s.GetUint64(KeyCurrentTerm); term != 7 || IsWAL(s) != (want == WAL) || exists(filepath.Join(dir, undecidedFile)) {
			t.Errorf("opened with %q: term %d (%v), files %v", selected, term, err, names(t, dir))
		}
	}
}
