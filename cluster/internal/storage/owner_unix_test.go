//go:build unix

package storage

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
)

func TestOnlyTheNodesOwnFilesChangeOwner(t *testing.T) {
	dir, outside := t.TempDir(), t.TempDir()
	in := func(name string) string { return filepath.Join(dir, name) }
	other := filepath.Join(outside, "other")
	for _, path := range []string{other, in("lock"), in("notes"), in("history/1.sst"), in("replaced-1/raft.db"), in("lost+found/1")} {
		must(t, os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, nil, 0o600))
	}
	must(t, os.Symlink(outside, in("snapshots")), os.Symlink("notes", in("roster")), os.Link(other, in("applied")),
		os.Link(in("history/1.sst"), in("replaced-1/1.sst")))
	me := uint32(os.Geteuid())
	for uid, want := range map[uint32][]string{
		me:     {in("history"), in("lock"), in("replaced-1"), in("replaced-1/1.sst"), in("replaced-1/raft.db")},
		me + 1: nil,
	} {
		var got []string
		must(t, eachFileOf(uid, dir, func(f *os.File) error { got = append(got, f.Name()); return nil }))
		if !slices.Equal(got, want) {
			t.Errorf("user %d: got %v, want %v", uid, got, want)
		}
	}
}
