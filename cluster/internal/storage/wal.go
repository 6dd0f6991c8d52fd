package storage

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"sync"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"
	"go.etcd.io/bbolt"
)

const (
	// segmentSize is where a file of the wal ends, but for the append that reaches it. A
	// new file costs some five fsyncs, which a thousand full entries share, and what is
	// compacted away is freed in pieces of this size.
	segmentSize = 16 << 20
	// segmentSlack is allocated beyond that, for the last append and the index: both may
	// come when the disk is full.
	segmentSlack = 4 << 20
	// maxAppend bounds an append so that it fits into the slack. A larger single entry is
	// appended alone. A follower that catches up is sent more at once.
	maxAppend = segmentSlack / 2
)

// walStore is hashicorp/raft-wal as a node's log and vote, with the precautions that
// DESIGN.md lists.
type walStore struct {
	*wal.WAL
	meta      *walMeta
	snapshots raft.SnapshotStore // nil: no entries are there yet
}

// openWAL repairs what a crash has left in a wal, and opens it.
func (d Dir) openWAL(dir string, log hclog.Logger) (_ *walStore, err error) {
	defer ExplainPanic(dir, &err)()
	segs := d.segments()
	segs.dir = dir
	meta, err := openMeta(segs)
	if err != nil {
		return nil, err
	}
	if err := meta.repair(dir); err != nil {
		return nil, errors.Join(err, meta.Close())
	}
	w, err := wal.Open(dir,
		wal.WithMetaStore(meta), wal.WithSegmentFiler(segment.NewFiler(dir, segs)),
		wal.WithSegmentSize(segs.size), wal.WithLogger(log.Named("wal")))
	if err != nil {
		return nil, errors.Join(classifyWALError(dir, err), meta.Close())
	}
	return &walStore{WAL: w, meta: meta}, nil
}

func (d Dir) segmentSize() int {
	if d.segment == 0 {
		return segmentSize
	}
	return d.segment
}

// classifyWALError says what an error of the library means here.
func classifyWALError(dir string, err error) error {
	if errors.Is(err, wal.ErrCorrupt) {
		return fmt.Errorf("%w: %s: %w", ErrCorruptDir, dir, err)
	}
	return err
}

// IsMonotonic is false, for Raft deletes the whole log of a monotonic store whenever it has
// installed a snapshot. One that arrives a second time, late, would cost entries that were
// acknowledged since the first.
func (w *walStore) IsMonotonic() bool { return false }

// GetLog implements [raft.LogStore]. The library goes on answering with an entry that
// was deleted from the beginning of the file that it appends to.
func (w *walStore) GetLog(index uint64, l *raft.Log) error {
	first, err := w.FirstIndex()
	if err != nil {
		return err
	}
	if index < first {
		return raft.ErrLogNotFound
	}
	err = w.WAL.GetLog(index, l)
	var pathErr *fs.PathError
	switch {
	case err == nil && stripChecksum(l, index):
		return nil
	case errors.Is(err, raft.ErrLogNotFound), errors.Is(err, wal.ErrClosed), errors.As(err, &pathErr):
		return err
	default:
		return fmt.Errorf("%w: %s: entry %d: %w", ErrCorruptDir, w.meta.segments.dir, index, errors.Join(errEntryChecksum, err))
	}
}

// StoreLog implements [raft.LogStore].
func (w *walStore) StoreLog(l *raft.Log) error { return w.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements [raft.LogStore]. What it stores before a crash may be the
// beginning of ls.
func (w *walStore) StoreLogs(ls []*raft.Log) error {
	if len(ls) == 0 {
		return nil
	}
	if err := w.deleteBeforeGap(ls[0].Index); err != nil {
		return err
	}
	ls = withChecksums(ls)
	for len(ls) > 0 {
		n, size := 0, 0
		for n < len(ls) && (n == 0 || size+entrySize(ls[n]) <= maxAppend) {
			size += entrySize(ls[n])
			n++
		}
		if err := w.WAL.StoreLogs(ls[:n]); err != nil {
			return w.meta.withCause(err)
		}
		ls = ls[n:]
	}
	return nil
}

// entrySize is an entry in a file of either log store, or a little more.
func entrySize(l *raft.Log) int { return len(l.Data) + len(l.Extensions) + 96 }

// deleteBeforeGap deletes the log where the next entry does not directly follow it. Raft appends
// with a gap after it has installed a snapshot, which stands for all before the gap; a wal
// can't hold one.
func (w *walStore) deleteBeforeGap(next uint64) error {
	last, err := w.LastIndex()
	if err != nil || last == 0 || next <= last+1 {
		return err
	}
	if err := w.checkSnapshotCovers(next - 1); err != nil {
		return err
	}
	first, err := w.FirstIndex()
	if err != nil {
		return err
	}
	return w.DeleteRange(first, last)
}

// checkSnapshotCovers fails where no snapshot stands for the log up to an index.
func (w *walStore) checkSnapshotCovers(index uint64) error {
	if w.snapshots == nil {
		return nil
	}
	list, err := w.snapshots.List()
	if err != nil {
		return err
	}
	if len(list) == 0 || list[0].Index < index {
		return fmt.Errorf("cannot append after entry %d, which is in neither the log nor a snapshot", index)
	}
	return nil
}

// DeleteRange implements [raft.LogStore].
func (w *walStore) DeleteRange(from, to uint64) error {
	return w.meta.withCause(w.WAL.DeleteRange(from, to))
}

// Close implements [Store]. It notes where the log ends: what is missing there at the next
// start was not lost by a crash.
func (w *walStore) Close() error {
	if last, err := w.LastIndex(); err == nil && last > 0 {
		// Where this fails, the next start knows less, and nothing is lost.
		_ = w.meta.write(func() error {
			return w.meta.put(metadb.MetaBucket, lastIndexKey, binary.BigEndian.AppendUint64(nil, last))
		})
	}
	return w.WAL.Close()
}

// walMeta holds the list of the wal's files, and the vote, in the library's own form
// ([types.MetaStore]).
type walMeta struct {
	checkedDB
	segments segments

	mu     sync.Mutex
	failed error // guarded by mu: of the first write that failed; there is no other after it
}

// lastIndexKey is the key under which a process that is stopped notes its last entry. It is
// deleted when the list of files changes, as it does whenever the log is cut.
var lastIndexKey = []byte("end")

func openMeta(segs segments) (*walMeta, error) {
	db, err := openChecked(filepath.Join(segs.dir, metadb.FileName), metadb.StableBucket, metadb.MetaBucket)
	if err != nil {
		return nil, err
	}
	m := &walMeta{checkedDB: db, segments: segs}
	current := false
	err = db.View(func(tx *bbolt.Tx) error {
		current = hasCurrentChecksum(tx, tx.Bucket([]byte(metadb.StableBucket)))
		return nil
	})
	if err == nil && !current { // an older release may have cut the log
		err = m.put(metadb.MetaBucket, lastIndexKey, nil)
	}
	if err != nil {
		return nil, errors.Join(err, db.Close())
	}
	return m, nil
}

// Load implements [types.MetaStore].
func (m *walMeta) Load(string) (state types.PersistentState, err error) {
	raw, err := m.value(metadb.MetaBucket, []byte(metadb.MetaKey))
	if err != nil || raw == nil {
		return state, err
	}
	return state, json.Unmarshal(raw, &state)
}

// CommitState implements [types.MetaStore]. The file that entries go to next is there
// before the wal knows of it, so that a file that is not there is always a loss.
func (m *walMeta) CommitState(s types.PersistentState) error {
	return m.write(func() error {
		if n := len(s.Segments); n > 0 && s.Segments[n-1].SealTime.IsZero() {
			if err := m.segments.ensure(segment.FileName(s.Segments[n-1])); err != nil {
				return err
			}
		}
		raw, err := json.Marshal(s)
		if err != nil {
			return err
		}
		err = m.update(func(tx *bbolt.Tx) error {
			meta := tx.Bucket([]byte(metadb.MetaBucket))
			return errors.Join(meta.Put([]byte(metadb.MetaKey), raw), meta.Delete(lastIndexKey))
		})
		if err != nil {
			return err
		}
		for _, info := range s.Segments {
			if !info.SealTime.IsZero() {
				m.segments.trim(segment.FileName(info))
			}
		}
		return nil
	})
}

// GetStable implements [types.MetaStore].
func (m *walMeta) GetStable(key []byte) ([]byte, error) {
	return m.value(metadb.StableBucket, key)
}

// SetStable implements [types.MetaStore].
func (m *walMeta) SetStable(key, value []byte) error {
	return m.write(func() error { return m.put(metadb.StableBucket, key, value) })
}

// write runs one write at a time, and none after one that has failed. The wal itself only
// logs a failure to begin the next file.
func (m *walMeta) write(do func() error) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.failed == nil {
		m.failed = do()
	}
	return m.failed
}

// withCause adds the first write that failed to an error of the wal.
func (m *walMeta) withCause(err error) error {
	if err == nil {
		return nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.failed != nil && !errors.Is(err, m.failed) {
		return fmt.Errorf("%w: %w", err, m.failed)
	}
	return err
}
