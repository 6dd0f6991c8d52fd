package storage

// These tests use a directory that release 0.1.0 wrote, without checksums. Unlike the data in
// cmd/internal/tests/releasedata, its log comes from raft-wal v0.4.2.

import (
	"archive/zip"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
)

// releasedDir returns a copy of that directory. It has a snapshot at index 123 and entries 60 to 152.
func releasedDir(t *testing.T, kind LogStore) Dir {
	t.Helper()
	archive, err := zip.OpenReader(filepath.Join("testdata", "release-0.1.0.zip"))
	must(t, err)
	defer archive.Close()
	from, err := fs.Sub(archive, string(kind))
	dir := filepath.Join(memoryDir(t), "n1")
	must(t, err, os.CopyFS(dir, from))
	return Dir{dir: dir, kind: kind, segment: 16 << 10, fs: smallFileSystem()}
}

// oldReleaseEntries returns entries without Extensions, as the old release stored them.
func oldReleaseEntries(from, to uint64, size int) []*raft.Log {
	ls := entries(from, to, size)
	for _, l := range ls {
		l.Extensions = nil
	}
	return ls
}

// requireReleasedLog checks that s holds what the old release wrote, followed by more entries.
func requireReleasedLog(t *testing.T, s raftStore, more uint64) {
	t.Helper()
	first, err1 := s.FirstIndex()
	last, err2 := s.LastIndex()
	term, err3 := s.GetUint64(KeyCurrentTerm)
	vote, err4 := s.Get(KeyLastVoteCand)
	must(t, err1, err2, err3, err4)
	if first != 60 || last != 152+more || term != 2 || !strings.HasPrefix(string(vote), "127.0.0.1:") {
		t.Fatalf("entries %d to %d, term %d, vote for %s", first, last, term, vote)
	}
	for i := first; i <= last; i++ {
		var l raft.Log
		must(t, s.GetLog(i, &l))
		n := int(i) - 3 // commands start after the configuration, the leader's no-op and a barrier
		want := strings.Repeat(fmt.Sprintf("entry %d ", n), 1+n%7)
		if i > 152 {
			want = string(testEntry(i, 20).Data)
		}
		if l.Index != i || string(l.Data) != want {
			t.Fatalf("entry %d is %d, %s", i, l.Index, l.Data)
		}
	}
}

func TestOldReleaseLogAcceptsEntries(t *testing.T) {
	onBothLogStores(t, func(t *testing.T, kind LogStore) {
		f := releasedDir(t, kind)
		for more := uint64(0); more < 24; more += 8 {
			s, closeStore := mustOpen(t, f)
			requireReleasedLog(t, s, more)
			must(t, s.StoreLogs(entries(153+more, 160+more, 20)), s.SetUint64(KeyCurrentTerm, 2))
			closeStore()
		}
	})
}

func TestOldReleaseLogMigratesToWAL(t *testing.T) {
	f := releasedDir(t, BoltDB)
	f.kind = WAL
	s, closeStore := mustOpen(t, f)
	requireReleasedLog(t, s, 0)
	closeStore()
}
