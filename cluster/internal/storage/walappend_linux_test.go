package storage

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"
)

// The cases are a file that grows, one whose preallocated space runs out, and one with plenty. Each is also
// reopened.
func TestZeroFillKeepsContentAndSize(t *testing.T) {
	for _, allocated := range []int{0, zerosAhead + 1000, 8 * zerosAhead} {
		path := filepath.Join(t.TempDir(), "file")
		if err := os.WriteFile(path, make([]byte, allocated), 0o600); err != nil {
			t.Fatal(err)
		}
		var want []byte
		for range 2 {
			file, err := os.OpenFile(path, os.O_RDWR, 0)
			if err != nil {
				t.Fatal(err)
			}
			f := newAppendFile(file)
			defer f.Close()
			for i, size := range []int{8, 500, largeAppend - 1, zerosAhead, 8, largeAppend, 500} {
				p := bytes.Repeat([]byte{byte(i + 1)}, size)
				if n, err := f.WriteAt(p, int64(len(want))); n != size || err != nil {
					t.Fatalf("%d of %d bytes: %v", n, size, err)
				}
				want = append(want, p...)
			}
			if err := f.Sync(); err != nil {
				t.Fatal(err)
			}
		}
		want = append(want, make([]byte, max(0, allocated-len(want)))...)
		if got, err := os.ReadFile(path); err != nil || !bytes.Equal(got, want) {
			t.Errorf("with %d allocated: %d bytes are not the %d that were written: %v", allocated, len(got), len(want), err)
		}
	}
}

// A pipe cannot be synced, so this shows that Sync makes the system call and returns its error.
func TestAppendFileReportsSyncError(t *testing.T) {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	defer w.Close()
	if newAppendFile(w).Sync() == nil {
		t.Error("a pipe was synced")
	}
}
