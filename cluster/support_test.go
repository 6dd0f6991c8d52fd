package cluster

import (
	"errors"
	"fmt"
	"io"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/cluster/internal/storage"
)

// must fails the test on an error.
func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// fixedFSM is a state machine whose state never changes.
type fixedFSM string

func (fixedFSM) Apply(*raft.Log) any { return nil }

func (f fixedFSM) Snapshot() (raft.FSMSnapshot, error) { return f, nil }

func (fixedFSM) Restore(io.ReadCloser) error { return nil }

func (fixedFSM) Release() {}

func (f fixedFSM) Persist(sink raft.SnapshotSink) error {
	_, err := io.WriteString(sink, string(f))
	return errors.Join(err, sink.Close())
}

// openStore opens a data directory until the test ends.
func openStore(t *testing.T, dir string, log LogStore) Store {
	t.Helper()
	s, err := storage.NewDir(dir, log).Open(hclog.NewNullLogger())
	must(t, err)
	t.Cleanup(func() { must(t, s.Close()) })
	return s
}

// memberDir returns the directory of a stopped member in term 77, with entries 1 to 40.
func memberDir(t *testing.T, log LogStore) string {
	t.Helper()
	dir := t.TempDir()
	s, err := storage.NewDir(dir, log).Open(hclog.NewNullLogger())
	must(t, err)
	me := newIdentity("n1")
	me.Phase = phaseMember
	raw, err := me.encode()
	must(t, err)
	var entries []*raft.Log
	for i := uint64(1); i <= 40; i++ {
		entries = append(entries, &raft.Log{Index: i, Term: 77, Data: entryData(i)})
	}
	must(t, s.PutIdentity(raw), s.SetUint64(storage.KeyCurrentTerm, 77), s.StoreLogs(entries), s.Close())
	return dir
}

func entryData(index uint64) []byte { return fmt.Appendf(nil, "the data of entry %d.", index) }
