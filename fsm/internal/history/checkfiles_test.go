package history

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestCheckFilesNamesADamagedFile(t *testing.T) {
	tier.From(t, tier.CI)
	t.Chdir(t.TempDir())
	f := newFixture(t, vfs.Default)
	defer func() { must(t, f.Close()) }()
	f.fill(3)
	reported := func(path string) {
		t.Helper()
		if err := f.CheckFiles(); err == nil || !strings.Contains(err.Error(), path) {
			t.Errorf("%s is not reported: %v", path, err)
		}
	}
	for range 2 { // The files are new at first, and then those of an earlier process.
		for path, data := range readTree(t, f.fs) {
			if filepath.Base(path) == "LOCK" {
				continue
			}
			must(t, errors.Join(f.CheckFiles(), os.Rename(path, "original")))
			reported(path)
			must(t, os.WriteFile(path, make([]byte, len(data)), 0o600))
			reported(path)
			must(t, os.Rename("original", path))
		}
		must(t, errors.Join(f.Close(), f.open()))
	}
	f.fill(3) // This starts a new manifest.
	manifests, err := filepath.Glob("history/keys/MANIFEST-*")
	must(t, errors.Join(err, os.Remove(manifests[0]), f.CheckFiles(), os.Truncate(manifests[1], 1)))
	f.fill(3)
	reported(manifests[1])
}

func TestCheckFilesAcceptsACompactionDuringTheCheck(t *testing.T) {
	var f *fixture
	var armed atomic.Bool
	f = newFixture(t, errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpStat && strings.HasSuffix(op.Path, ".sst") && armed.Swap(false) {
			must(t, f.Store.records.Compact(t.Context(), []byte{}, []byte{0xff, 0xff}, false))
			f.Store.records.TestOnlyWaitForCleaning()
		}
		return nil
	})))
	f.fill(3)
	f.fill(3)
	armed.Store(true)
	must(t, errors.Join(f.CheckFiles(), f.CheckFiles(), f.Close()))
}
