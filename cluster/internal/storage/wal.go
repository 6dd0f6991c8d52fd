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
	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"
	"go.etcd.io/bbolt"

	"github.com/decree-tx/decree/cluster/internal/raftwal"
)

const (
	// segmentSize is the size at which a segment is sealed; the append that reaches it may exceed it. A new
	// segment costs about five fsyncs, spread over a thousand full entries. Compaction frees whole segments.
	segmentSize = 16 << 20
	// segmentSlack is allocated in addition, so that the last append and the index fit even on a full disk.
	segmentSlack = 4 << 20
	// maxAppend limits one append so that it fits in the slack. Larger batches, such as those sent to a
	// follower that is catching up, are split. A single larger entry is appended on its own.
	maxAppend = segmentSlack / 2
)

// walStore stores the log, term and vote in hashicorp/raft-wal, with the workarounds that cluster/DESIGN.md
// lists.
type walStore struct {
	*raftwal.WAL
	meta      *walMeta
	snapshots raft.SnapshotStore // if nil, gaps are not checked
}

// openWAL opens the WAL in dir, after repairing the effects of a crash.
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
	w, err := raftwal.Open(dir, meta, segs, segs.size, log.Named("wal"))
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

// classifyWALError wraps raft-wal's corruption error in ErrCorruptDir.
func classifyWALError(dir string, err error) error {
	if errors.Is(err, raftwal.ErrCorrupt) {
		return fmt.Errorf("%w: %s: %w", ErrCorruptDir, dir, err)
	}
	return err
}

// IsMonotonic returns false, because Raft deletes the whole log of a monotonic store after it installs a
// snapshot. A delayed duplicate of a snapshot would then delete entries acknowledged since the first copy.
func (w *walStore) IsMonotonic() bool { return false }

// GetLog implements [raft.LogStore]. It checks the first index itself, because raft-wal still returns entries
// that were deleted from the start of the tail segment.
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
	case errors.Is(err, raft.ErrLogNotFound), errors.Is(err, raftwal.ErrClosed), errors.As(err, &pathErr):
		return err
	default:
		return fmt.Errorf("%w: %s: entry %d: %w", ErrCorruptDir, w.meta.segments.dir, index, errors.Join(errEntryChecksum, err))
	}
}

// StoreLog implements [raft.LogStore].
func (w *walStore) StoreLog(l *raft.Log) error { return w.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements [raft.LogStore]. It is not atomic: a crash may leave only a prefix of ls.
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

// entrySize returns a slight overestimate of an entry's size on disk.
func entrySize(l *raft.Log) int { return len(l.Data) + len(l.Extensions) + 96 }

// deleteBeforeGap deletes the whole log if appending index next would leave a gap, which a WAL cannot hold.
// Raft appends after a gap once it has installed a snapshot that covers the missing entries.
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

// checkSnapshotCovers returns an error unless a snapshot covers the log up to index.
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

// Close implements [Store]. It records the last index, so that the next start can recognize a shorter log as
// corruption instead of a torn write.
func (w *walStore) Close() error {
	if last, err := w.LastIndex(); err == nil && last > 0 {
		// If this fails, the next start only skips that check.
		_ = w.meta.write(func() error {
			return w.meta.put(metadb.MetaBucket, lastIndexKey, binary.BigEndian.AppendUint64(nil, last))
		})
	}
	return w.WAL.Close()
}

// walMeta is the WAL's [types.MetaStore]. It stores the segment list, term and vote in raft-wal's own format.
type walMeta struct {
	checkedDB
	segments segments

	mu     sync.Mutex
	failed error // guarded by mu: the first write error, which all later writes return
}

// lastIndexKey is the key under which Close records the last index. It is deleted whenever the segment list
// changes, which includes every truncation of the log.
var lastIndexKey = []byte("end")

func openMeta(segs segments) (*walMeta, error) {
	db, err := openChecked(filepath.Join(segs.dir, metadb.FileName), metadb.StableBucket, metadb.MetaBucket)
	if err != nil {
		return nil, err
	}
	segs.watched.Add(db.Path())
	m := &walMeta{checkedDB: db, segments: segs}
	current := false
	err = db.View(func(tx *bbolt.Tx) error {
		current = hasCurrentChecksum(tx, tx.Bucket([]byte(metadb.StableBucket)))
		return nil
	})
	if err == nil && !current { // an older release wrote last, and may have truncated the log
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

// CommitState implements [types.MetaStore]. It creates the tail segment's file before it commits the list that
// names it, so a listed file that is missing always means data loss and never a crash.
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

// write serializes writes, and rejects all of them after the first failure. raft-wal only logs a failure to
// rotate to the next segment, and would keep writing.
func (m *walMeta) write(do func() error) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.failed == nil {
		m.failed = do()
	}
	return m.failed
}

// withCause adds the first metadata write error, if there was one, to an error from raft-wal.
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
