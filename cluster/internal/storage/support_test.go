package storage

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// onBothLogStores runs test as a parallel subtest for each log store.
func onBothLogStores(t *testing.T, test func(t *testing.T, kind LogStore)) {
	t.Helper()
	for _, kind := range []LogStore{BoltDB, WAL} {
		t.Run(string(kind), func(t *testing.T) {
			t.Parallel() // the tests mostly wait for the disk
			test(t, kind)
		})
	}
}

// smallSegment is a segment size that holds only a few entries.
const smallSegment = 2 << 10

func inWAL(dir string) Dir { return Dir{dir: dir, kind: WAL, segment: smallSegment} }

func inBolt(dir string) Dir { return Dir{dir: dir, kind: BoltDB} }

// mustOpen inspects and opens a directory. It stays open until closeStore is called or the test ends.
func mustOpen(t *testing.T, f Dir) (_ *dirStore, closeStore func()) {
	t.Helper()
	if _, err := f.Inspect(); err != nil {
		t.Fatal(err)
	}
	s, err := f.Open(hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	closed := false
	closeStore = func() {
		if closed {
			return
		}
		closed = true
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	}
	t.Cleanup(closeStore)
	return s.(*dirStore), closeStore
}

// testEntry returns a deterministic entry for index i that uses every field.
func testEntry(i uint64, size int) *raft.Log {
	return &raft.Log{
		Index: i, Term: i/5 + 1, Type: []raft.LogType{raft.LogCommand, raft.LogNoop, raft.LogConfiguration}[i%3],
		Data: []byte(strings.Repeat(fmt.Sprint(i), size)), Extensions: []byte(strings.Repeat("x", int(i%4))),
		AppendedAt: time.Unix(int64(i), 7).UTC(),
	}
}

// entries returns the test entries in an inclusive range.
func entries(from, to uint64, size int) []*raft.Log {
	var ls []*raft.Log
	for i := from; i <= to; i++ {
		ls = append(ls, testEntry(i, size))
	}
	return ls
}

// must fails the test on an error.
func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// boltLog creates a directory with a bbolt log, a term and a vote.
func boltLog(t *testing.T, from, to uint64) string {
	t.Helper()
	dir := filepath.Join(memoryDir(t), "n1")
	s, closeStore := mustOpen(t, inBolt(dir))
	must(t, s.StoreLogs(entries(from, to, 20)), s.SetUint64(KeyCurrentTerm, 77), s.SetUint64(KeyLastVoteTerm, 76),
		s.Set(KeyLastVoteCand, []byte("n2:7000")))
	closeStore()
	return dir
}

// requireLog checks that s holds the given entries, and the term and vote that boltLog wrote.
func requireLog(t *testing.T, s raftStore, from, to uint64) {
	t.Helper()
	first, err1 := s.FirstIndex()
	last, err2 := s.LastIndex()
	term, err3 := s.GetUint64(KeyCurrentTerm)
	voted, err4 := s.GetUint64(KeyLastVoteTerm)
	candidate, err5 := s.Get(KeyLastVoteCand)
	must(t, err1, err2, err3, err4, err5)
	if first != from || last != to || term != 77 || voted != 76 || string(candidate) != "n2:7000" {
		t.Fatalf("entries %d to %d, term %d, vote in %d for %s", first, last, term, voted, candidate)
	}
	for i := from; i <= to; i++ {
		var got raft.Log
		must(t, s.GetLog(i, &got))
		want := testEntry(i, 20)
		if got.Index != i || got.Term != want.Term || got.Type != want.Type || string(got.Data) != string(want.Data) ||
			string(got.Extensions) != string(want.Extensions) || !got.AppendedAt.Equal(want.AppendedAt) {
			t.Fatalf("entry %d is %+v, want %+v", i, got, want)
		}
	}
}

// names lists a directory.
func names(t *testing.T, dir string) []string {
	t.Helper()
	list, err := os.ReadDir(dir)
	must(t, err)
	var ns []string
	for _, e := range list {
		ns = append(ns, e.Name())
	}
	return ns
}

func copyDir(t *testing.T, from string) string {
	t.Helper()
	to := filepath.Join(memoryDir(t), "copy")
	must(t, os.CopyFS(to, os.DirFS(from)))
	return to
}
