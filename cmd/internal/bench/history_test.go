package bench

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestDirectorySizeCountsHardLinksOnce(t *testing.T) {
	dir := t.TempDir()
	a := filepath.Join(dir, "a")
	if err := errors.Join(
		os.WriteFile(a, make([]byte, 100), 0o600),
		os.WriteFile(filepath.Join(dir, "b"), make([]byte, 100), 0o600),
		os.Link(a, filepath.Join(dir, "link")),
	); err != nil {
		t.Fatal(err)
	}
	for path, want := range map[string]int64{dir: 200, filepath.Join(dir, "missing"): 0} {
		if got, err := directorySize(path); got != want || err != nil {
			t.Errorf("%s has %d bytes, %v; want %d", path, got, err, want)
		}
	}
}
