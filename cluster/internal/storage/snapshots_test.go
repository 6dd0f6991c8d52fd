package storage

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"
)

// beginSnapshot creates a snapshot and writes to it, but does not close it.
func beginSnapshot(t *testing.T, s Store, index uint64) raft.SnapshotSink {
	t.Helper()
	_, transport := raft.NewInmemTransport("")
	sink, err := s.Snapshots().Create(1, index, 1, raft.Configuration{}, 1, transport)
	must(t, err)
	_, err = sink.Write(make([]byte, 1<<16))
	must(t, err)
	return sink
}

// snapshotNames returns the paths of all snapshots, including unfinished ones.
func snapshotNames(t *testing.T, dir string) []string {
	t.Helper()
	names, err := filepath.Glob(filepath.Join(dir, snapshotDir, "*"))
	must(t, err)
	return names
}

func TestUnfinishedSnapshotsAreRemoved(t *testing.T) {
	dir := t.TempDir()
	s, closeStore := mustOpen(t, inBolt(dir))
	must(t, beginSnapshot(t, s, 10).Close())
	complete := snapshotNames(t, dir)
	beginSnapshot(t, s, 20) // never closed, as if the process had died
	closeStore()
	must(t, os.MkdirAll(filepath.Join(dir, snapshotDir, "1-5-0"), 0o700), // a partly deleted snapshot
		os.WriteFile(filepath.Join(dir, snapshotDir, "1-5-0", snapshotState), []byte("the rest"), 0o600))
	if n := len(snapshotNames(t, dir)); n != 3 {
		t.Fatalf("the setup left %d snapshot directories, want 3", n)
	}
	_, closeStore = mustOpen(t, inBolt(dir))
	defer closeStore()
	if left := snapshotNames(t, dir); len(left) != 1 || left[0] != complete[0] {
		t.Errorf("the remaining snapshots are %v, want %v", left, complete)
	}
}

// If there is no other snapshot, one without metadata is damaged rather than partly deleted, and may be the
// only copy of the state.
func TestOnlySnapshotIsKeptWithoutItsMetadata(t *testing.T) {
	dir := t.TempDir()
	s, closeStore := mustOpen(t, inBolt(dir))
	must(t, beginSnapshot(t, s, 10).Close())
	closeStore()
	only := snapshotNames(t, dir)[0]
	must(t, os.Remove(filepath.Join(only, snapshotMeta)))
	_, closeStore = mustOpen(t, inBolt(dir))
	defer closeStore()
	if !exists(filepath.Join(only, snapshotState)) {
		t.Error("the state is gone")
	}
}

// fullDisk is a sink that fails to flush, as the library's does on a full disk.
type fullDisk struct{ raft.SnapshotSink }

var errFull = errors.New("no space left on device")

func (fullDisk) Cancel() error { return errFull }
func (fullDisk) Close() error  { return errFull }

func TestFailedSnapshotFreesItsSpace(t *testing.T) {
	for name, end := range map[string]func(raft.SnapshotSink) error{
		"cancelled": func(s raft.SnapshotSink) error { return s.Cancel() },
		"completed": func(s raft.SnapshotSink) error {
			if err := s.Close(); !errors.Is(err, errFull) {
				return errors.New("Close did not report the full disk")
			}
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			s, closeStore := mustOpen(t, inBolt(dir))
			defer closeStore()
			sink := beginSnapshot(t, s, 10).(*snapshotSink)
			state, err := os.Open(filepath.Join(sink.dir+unfinishedSuffix, snapshotState)) // keep it open, as the library does
			must(t, err)
			defer state.Close()
			sink.SnapshotSink = fullDisk{sink.SnapshotSink}
			must(t, end(sink))
			if info, err := state.Stat(); err != nil || info.Size() != 0 || len(snapshotNames(t, dir)) != 0 {
				t.Errorf("%d bytes and %v are left: %v", info.Size(), snapshotNames(t, dir), err)
			}
		})
	}
}

func TestSnapshotsAreReadableOnlyByOwner(t *testing.T) {
	dir := t.TempDir()
	must(t, os.MkdirAll(filepath.Join(dir, snapshotDir), 0o755), os.Chmod(dir, 0o755))
	s, closeStore := mustOpen(t, inBolt(dir))
	defer closeStore()
	must(t, beginSnapshot(t, s, 10).Close())
	must(t, filepath.WalkDir(filepath.Join(dir, snapshotDir), func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := d.Info()
		if err == nil && info.Mode().Perm()&0o077 != 0 {
			t.Errorf("%s is %s", path, info.Mode())
		}
		return err
	}))
}
