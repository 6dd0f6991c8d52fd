package storage

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/go-hclog"
)

// The process is killed in each of its calls to the file system. Whatever the next process
// reads must still be there after a power cut.
func TestLogSurvivesPowerCutAfterKill(t *testing.T) {
	unsynced := 0
	first, step := crashPoints()
	for at := first; ; at += step {
		d := newCrashFS(t, at)
		f := inWAL(filepath.Join(memoryDir(t), "n1"))
		runUntilCrash(t, d, f.dir, 30)
		if !d.crashed {
			break
		}
		if slices.ContainsFunc(d.unsynced(), func(c change) bool { return c.sector }) {
			unsynced++
		}
		d.restart()
		f.fs = d.system()
		must(t, f.Sync())
		s, closeStore := mustOpen(t, f)
		want, err := contentsOf(s)
		must(t, err)
		d.crashed = true // The power fails before the store is closed.
		closeStore()
		d.crash(loseAll, nil)

		if _, err := inWAL(f.dir).Inspect(); err != nil {
			t.Fatalf("killed in call %d: %v", at, err)
		}
		s, closeStore = mustOpen(t, inWAL(f.dir))
		got, err := contentsOf(s)
		must(t, err)
		closeStore()
		if got != want {
			t.Fatalf("killed in call %d:\nafter the restart   %s\nafter the power cut %s", at, want, got)
		}
	}
	if unsynced == 0 {
		t.Error("no kill left an unsynced append")
	}
}

// recordingFileSystem is the real file system, and lists the paths that it syncs and evicts.
func recordingFileSystem(synced, evicted *[]string) *fileSystem {
	record := func(list *[]string, do func(string) error) func(string) error {
		return func(path string) error {
			*list = append(*list, path)
			return do(path)
		}
	}
	fsys := smallFileSystem()
	fsys.syncFile, fsys.syncDir, fsys.dropCache = record(synced, syncFile), record(synced, syncDir), record(evicted, dropCache)
	return fsys
}

func TestSyncCoversLogVoteIdentityAndSnapshots(t *testing.T) {
	for _, store := range []LogStore{BoltDB, WAL} {
		t.Run(string(store), func(t *testing.T) {
			var synced, evicted []string
			f := Dir{dir: t.TempDir(), kind: store, fs: recordingFileSystem(&synced, &evicted)}
			s, closeStore := mustOpen(t, f)
			must(t, s.PutIdentity([]byte("{}")), s.SetUint64(KeyCurrentTerm, 1), s.StoreLogs(entries(1, 3, 1)), beginSnapshot(t, s, 2).Close())
			closeStore()

			synced = nil
			must(t, f.Sync())
			must(t, filepath.WalkDir(f.dir, func(path string, e fs.DirEntry, err error) error {
				if err != nil || e.Name() == lockFile {
					return err
				}
				if !slices.Contains(synced, path) {
					t.Errorf("%s was not synced", path)
				}
				isLog := e.Name() == boltFile || filepath.Dir(path) == f.path(walDir)
				if got := slices.Contains(evicted, path); got != isLog {
					t.Errorf("%s: evicted from the page cache is %t, want %t", path, got, isLog)
				}
				return nil
			}))
		})
	}
}

func TestSyncReportsFailureAndLockedDirectory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := Dir{dir: t.TempDir(), kind: BoltDB, fs: smallFileSystem()}
		_, closeStore := mustOpen(t, f)
		if err := f.Sync(); !errors.Is(err, ErrDirInUse) {
			t.Errorf("while the directory is open: got %v, want ErrDirInUse", err)
		}
		closeStore()
		f.fs.syncFile = func(string) error { return syscall.EIO }
		if err := f.Sync(); !errors.Is(err, syscall.EIO) {
			t.Errorf("on a failing disk: got %v, want EIO", err)
		}
	})
}

func TestNewDataDirectoryHasDurablePath(t *testing.T) {
	var synced, evicted []string
	root := t.TempDir()
	f := Dir{dir: filepath.Join(root, "a", "b"), fs: recordingFileSystem(&synced, &evicted)}
	must(t, f.Sync())
	if _, err := os.Stat(f.dir); !errors.Is(err, fs.ErrNotExist) {
		t.Fatalf("Sync created the directory: %v", err)
	}
	s, err := f.Open(hclog.NewNullLogger())
	must(t, err)
	must(t, s.Close())
	for _, dir := range []string{root, filepath.Join(root, "a")} {
		if !slices.Contains(synced, dir) {
			t.Errorf("%s was not synced; these were:\n%s", dir, strings.Join(synced, "\n"))
		}
	}
}

// An acknowledged write must survive a power loss (R10). Only a real power cut would reveal a missing sync, so
// this test reads bbolt's settings.
func TestEveryWriteOfTheLogIsSynced(t *testing.T) {
	s, _ := mustOpen(t, inBolt(t.TempDir()))
	file := reflect.ValueOf(s.raftStore.(*boltStore).BoltStore).Elem().FieldByName("conn").Elem()
	for _, setting := range []string{"NoSync", "NoGrowSync"} {
		if file.FieldByName(setting).Bool() {
			t.Errorf("%s is set", setting)
		}
	}
}
