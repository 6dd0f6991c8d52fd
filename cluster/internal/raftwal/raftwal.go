// Package raftwal makes hashicorp/raft-wal v0.4.0 safe to truncate and to close. Later versions need none of
// this, but not every module proxy serves them. The files have the same format with either.
//
// The package imports nothing from decree, because scripts/release-source.sh copies it into earlier releases.
package raftwal

import (
	"errors"
	"sync"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"
)

// The library's errors.
var (
	ErrCorrupt = wal.ErrCorrupt
	ErrClosed  = wal.ErrClosed
)

// WAL is a [raft.LogStore] and a [raft.StableStore]. It is safe for concurrent use.
type WAL struct {
	*wal.WAL
	meta types.MetaStore

	// writeMu is held during an append, a truncation and Close, so that no append can start a rotation
	// between awaitRotation and the truncation that follows it.
	writeMu sync.Mutex
	failed  error // guarded by writeMu: the first error of an append or a truncation
}

// Open opens the log in dir. If it succeeds, Close also closes meta. After a crash, the caller must first
// zero the remains of a torn append, and complete the rotation of a tail segment that has an index.
func Open(dir string, meta types.MetaStore, files types.VFS, segmentSize int, log hclog.Logger) (*WAL, error) {
	w, err := wal.Open(dir,
		wal.WithMetaStore(&indexingMeta{MetaStore: meta, dir: dir, files: files}),
		wal.WithSegmentFiler(segment.NewFiler(dir, files)),
		wal.WithSegmentSize(segmentSize), wal.WithLogger(log))
	if err != nil {
		return nil, err
	}
	return &WAL{WAL: w, meta: meta}, nil
}

// StoreLog implements [raft.LogStore].
func (w *WAL) StoreLog(l *raft.Log) error { return w.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements [raft.LogStore].
func (w *WAL) StoreLogs(ls []*raft.Log) error {
	return w.write(func() error { return w.WAL.StoreLogs(ls) })
}

// DeleteRange implements [raft.LogStore].
func (w *WAL) DeleteRange(from, to uint64) error {
	return w.write(func() error {
		if err := w.awaitRotation(); err != nil {
			return err
		}
		return w.WAL.DeleteRange(from, to)
	})
}

// write rejects all writes after the first failure, because the library then no longer knows where the tail
// segment ends.
func (w *WAL) write(do func() error) error {
	w.writeMu.Lock()
	defer w.writeMu.Unlock()
	if w.failed == nil {
		w.failed = do()
	}
	return w.failed
}

// awaitRotation waits until the library has replaced a full tail segment, which it does in the background.
// If a truncation came first, the rotation would seal the wrong segment. Only an append waits for the
// rotation, so this function appends an index that the log already has, which the library then rejects.
func (w *WAL) awaitRotation() error {
	last, err := w.LastIndex()
	if err != nil || last == 0 { // an empty log has no full segment
		return err
	}
	if w.WAL.StoreLog(&raft.Log{Index: last}) == nil {
		return errors.New("raft-wal accepted a second entry with the same index")
	}
	return nil
}

// Close waits for a pending rotation, and closes the segments and the metadata store.
func (w *WAL) Close() error {
	w.writeMu.Lock()
	defer w.writeMu.Unlock()
	_ = w.awaitRotation() // this fails if the log is already closed
	return errors.Join(w.WAL.Close(), w.meta.Close())
}
