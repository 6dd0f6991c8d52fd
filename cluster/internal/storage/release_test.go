package storage

// These tests use a directory that release 0.1.0 wrote, without checksums. Upgrades and downgrades must keep
// every entry, the term and the vote.

import (
	"archive/zip"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	walfs "github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/metadb"

	"github.com/decree-tx/decree/cluster/internal/raftwal"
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

// openAsOldRelease opens the log without checksums, as the old release did.
func openAsOldRelease(t *testing.T, f Dir) raftStore {
	t.Helper()
	if f.kind == BoltDB {
		s, err := raftboltdb.NewBoltStore(f.path(boltFile))
		must(t, err)
		return s
	}
	s, err := raftwal.Open(f.path(walDir), &metadb.BoltMetaDB{}, walfs.New(), f.segment, hclog.NewNullLogger())
	must(t, err)
	return s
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

func TestLogSurvivesUpgradeAndDowngrade(t *testing.T) {
	onBothLogStores(t, func(t *testing.T, kind LogStore) {
		f := releasedDir(t, kind)
		more := uint64(0)
		for range 3 {
			s, closeStore := mustOpen(t, f)
			requireReleasedLog(t, s, more)
			must(t, s.StoreLogs(entries(153+more, 160+more, 20)), s.SetUint64(KeyCurrentTerm, 2))
			more += 8
			closeStore()
			o := openAsOldRelease(t, f)
			requireReleasedLog(t, o, more)
			must(t, o.StoreLogs(oldReleaseEntries(153+more, 160+more, 20)), o.SetUint64(KeyCurrentTerm, 2))
			more += 8
			must(t, o.Close())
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
