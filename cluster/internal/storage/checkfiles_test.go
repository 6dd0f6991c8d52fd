package storage

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestCheckFilesNamesADamagedFile(t *testing.T) {
	tier.From(t, tier.CI)
	damages := map[string]func(path string, data []byte) error{
		"deleted":   func(path string, _ []byte) error { return os.Remove(path) },
		"truncated": func(path string, data []byte) error { return os.Truncate(path, int64(len(data)-1)) },
		"replaced":  func(path string, data []byte) error { return replaceFile(path, append(data, 0)) },
	}
	logs := map[LogStore][]string{BoltDB: {boltFile}, WAL: {"wal/*.wal", "wal/*.db"}}
	onBothLogStores(t, func(t *testing.T, kind LogStore) {
		original := populatedDir(t, kind)
		for _, pattern := range append(logs[kind], IdentityFile, "snapshots/*/meta.json", "snapshots/*/state.bin") {
			paths, err := filepath.Glob(original.path(pattern))
			if len(paths) == 0 {
				t.Fatalf("no file matches %s: %v", pattern, err)
			}
			for _, path := range paths {
				for name, damage := range damages {
					d := original
					d.dir = copyDir(t, original.dir)
					path := d.path(strings.TrimPrefix(path, original.dir))
					s, closeStore := mustOpen(t, d)
					data, err := os.ReadFile(path)
					must(t, err, damage(path, data))
					if err := s.CheckFiles(); err == nil || !strings.Contains(err.Error(), path) {
						t.Errorf("%s was %s: %v", path, name, err)
					}
					closeStore()
				}
			}
		}
	})
}

func TestCheckFilesAcceptsTheStoresOwnChanges(t *testing.T) {
	tier.From(t, tier.CI)
	onBothLogStores(t, func(t *testing.T, kind LogStore) {
		// With WAL, the log is migrated first.
		s, _ := mustOpen(t, Dir{dir: boltLog(t, 1, 20), kind: kind, segment: smallSegment, fs: smallFileSystem()})
		var checker sync.WaitGroup
		var done atomic.Bool
		defer checker.Wait()
		defer done.Store(true)
		checker.Go(func() {
			for !done.Load() && !t.Failed() {
				if err := s.CheckFiles(); err != nil {
					t.Error(err)
				}
			}
		})
		for i := uint64(21); i < 600; i += 20 {
			must(t, s.StoreLogs(entries(i, i+24, 20)), s.DeleteRange(i+20, i+24), takeSnapshot(s, i), s.DeleteRange(i-20, i-1),
				beginSnapshot(t, s, i+1).Cancel(), s.PutIdentity([]byte{byte(i)}), s.CheckFiles())
		}
	})
}

func TestANewSnapshotMakesUpForADeletedOne(t *testing.T) {
	dir := memoryDir(t)
	s, _ := mustOpen(t, inBolt(dir))
	must(t, takeSnapshot(s, 10), os.RemoveAll(filepath.Join(dir, snapshotDir)))
	if s.CheckFiles() == nil {
		t.Error("the deleted snapshot is not reported")
	}
	must(t, takeSnapshot(s, 20), s.CheckFiles())
}

func TestRotationDoesNotHideATruncatedSegment(t *testing.T) {
	dir := memoryDir(t)
	s, _ := mustOpen(t, inWAL(dir))
	must(t, s.StoreLogs(entries(1, 2, 20)))
	paths, err := filepath.Glob(filepath.Join(dir, walDir, "*.wal"))
	must(t, errors.Join(err, os.Truncate(paths[0], 0)), s.StoreLogs(entries(3, 3, 20)), s.StoreLogs(entries(4, 60, 20)), s.StoreLogs(entries(61, 61, 20)))
	if err := s.CheckFiles(); err == nil || !strings.Contains(err.Error(), "truncated") {
		t.Errorf("CheckFiles returned %v", err)
	}
}
