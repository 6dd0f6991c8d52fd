package backup

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestProbeFindsEachFaultAndLeavesNoFile(t *testing.T) {
	for fault, want := range map[string]string{
		"": "", "unlistable": "list ", "full": "no space left", "swapping": "differs from what was written", "append-only": "delete ",
	} {
		dir := t.TempDir()
		l := inDirectory(dir)
		l.inject(fault)
		if err := l.Store.Probe(t.Context()); fault == "" {
			must(t, err)
		} else {
			wantError(t, err, want)
		}
		if left, _ := os.ReadDir(dir); len(left) > 0 && fault != "append-only" {
			t.Errorf("%q: the probe left %v", fault, left)
		}
	}
}

func TestADirectoryReportsFailuresAndOverwritesNothing(t *testing.T) {
	dir := t.TempDir()
	s := NewStore(Location{Path: dir}, nil)
	must(t, s.writeText(t.Context(), "a", "first"))
	err := s.writeText(t.Context(), "a", "second")
	if want := "write " + filepath.Join(dir, "a") + ": file exists"; err == nil || err.Error() != want {
		t.Errorf("got %v, want %s", err, want)
	}
	wantError(t, directory(filepath.Join(dir, "a", "below")).put(t.Context(), "b", strings.NewReader("")), "mkdir")
	wantError(t, directory(dir).put(t.Context(), "b", failAfter([]byte("part"))), errBroken.Error())
	if err := directory(dir).get(t.Context(), "missing", io.Discard); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("reading a missing file: %v", err)
	}
}

func TestAnInterruptedUploadCreatesNoObject(t *testing.T) {
	m := newMemoryS3()
	b := bucket{Location{Bucket: "backups"}, variablesFor(serve(t, m.ServeHTTP)).get}
	for _, size := range []int{10, 2 * smallBytes} {
		wantError(t, b.put(t.Context(), "a", failAfter(make([]byte, size))), errBroken.Error())
		if err := b.get(t.Context(), "a", io.Discard); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("after %d bytes, reading the object returned %v", size, err)
		}
	}
	must(t, b.put(t.Context(), "empty", strings.NewReader("")))
	must(t, b.get(t.Context(), "empty", io.Discard))
}
