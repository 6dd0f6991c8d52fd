package storage

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"strings"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

const (
	// keptSnapshots is 1 because the log is compacted up to the newest snapshot, so an older one is useless.
	keptSnapshots = 1
	// snapshotDir is where raft.FileSnapshotStore keeps a directory for each snapshot, with
	// its metadata, its state, and a checksum of the state.
	snapshotDir  = "snapshots"
	snapshotMeta = "meta.json"
	// snapshotMetaCRC holds decree's checksum of the metadata. Snapshots of older releases have none.
	snapshotMetaCRC = "meta.crc"
	// The library adds unfinishedSuffix to a snapshot's directory until the snapshot is complete.
	unfinishedSuffix = ".tmp"
	snapshotState    = "state.bin"
	// snapshotSyncBytes is how much of a snapshot is written between two syncs.
	snapshotSyncBytes = 1 << 20
)

// snapshotFiles adds verification of the metadata to raft.FileSnapshotStore. The library silently skips a
// snapshot whose metadata it cannot parse, and trusts any that it can, including the index and members.
type snapshotFiles struct {
	*raft.FileSnapshotStore
	dir    string
	mark   *watermark
	newest *expectedSnapshot
}

// openSnapshots opens the snapshot store, and removes snapshots that a crash left partly written or partly
// deleted. The directory must be locked.
func openSnapshots(dir string, log hclog.Logger) (snapshotFiles, error) {
	s, err := raft.NewFileSnapshotStoreWithLogger(dir, keptSnapshots, log.Named("snapshot"))
	if err != nil {
		return snapshotFiles{}, err
	}
	// Snapshots contain payloads, and the library makes them world-readable.
	if err := os.Chmod(filepath.Join(dir, snapshotDir), 0o700); err != nil {
		log.Warn("other users of this machine may be able to read the snapshots", "error", err)
	}
	newest := &expectedSnapshot{store: s, dir: filepath.Join(dir, snapshotDir)}
	err = newest.update(func() error { return removeUnfinished(dir) })
	return snapshotFiles{FileSnapshotStore: s, dir: dir, newest: newest}, err
}

func removeUnfinished(dir string) error {
	complete, err := readSnapshots(dir)
	if err != nil {
		return err
	}
	names, err := os.ReadDir(filepath.Join(dir, snapshotDir))
	for _, name := range names {
		path := filepath.Join(dir, snapshotDir, name.Name())
		unfinished := strings.HasSuffix(path, unfinishedSuffix)
		if !unfinished && len(complete) > 0 { // a deletion starts only once a newer snapshot exists
			_, statErr := os.Lstat(filepath.Join(path, snapshotMeta))
			unfinished = errors.Is(statErr, os.ErrNotExist)
		}
		if name.IsDir() && unfinished {
			err = errors.Join(err, os.RemoveAll(path))
		}
	}
	return err
}

// List implements [raft.SnapshotStore].
func (s snapshotFiles) List() ([]*raft.SnapshotMeta, error) {
	if err := inspectSnapshots(s.dir); err != nil {
		return nil, err
	}
	return s.FileSnapshotStore.List()
}

// Create implements [raft.SnapshotStore].
func (s snapshotFiles) Create(version raft.SnapshotVersion, index, term uint64, configuration raft.Configuration,
	configurationIndex uint64, trans raft.Transport,
) (raft.SnapshotSink, error) {
	sink, err := s.FileSnapshotStore.Create(version, index, term, configuration, configurationIndex, trans)
	if err != nil {
		return nil, err
	}
	wrapped := &snapshotSink{SnapshotSink: sink, dir: filepath.Join(s.dir, snapshotDir, sink.ID()), index: index, mark: s.mark, newest: s.newest}
	unfinished := wrapped.dir + unfinishedSuffix
	_ = os.Chmod(unfinished, 0o700) // openSnapshots has already warned if chmod does not work here
	_ = os.Chmod(filepath.Join(unfinished, snapshotMeta), 0o600)
	_ = os.Chmod(filepath.Join(unfinished, snapshotState), 0o600)
	return wrapped, nil
}

type snapshotSink struct {
	raft.SnapshotSink
	dir      string // the final path, without unfinishedSuffix
	index    uint64
	mark     *watermark
	newest   *expectedSnapshot
	ended    bool
	unsynced int // bytes
}

// Write implements [io.Writer]. It syncs incrementally, because one large sync at the end would stall the
// log's writes to the same disk.
func (s *snapshotSink) Write(p []byte) (int, error) {
	n, err := s.SnapshotSink.Write(p)
	if s.unsynced += n; err != nil || s.unsynced < snapshotSyncBytes {
		return n, err
	}
	s.unsynced = 0
	state, err := os.OpenFile(filepath.Join(s.dir+unfinishedSuffix, snapshotState), os.O_WRONLY, 0) // the library does not expose its file
	if err != nil {
		return n, err
	}
	return n, errors.Join(state.Sync(), state.Close())
}

// Close implements [io.Closer]. A crash before the checksum is written leaves a snapshot without one, which is
// valid, like those of older releases.
func (s *snapshotSink) Close() error {
	if s.ended {
		return nil
	}
	s.ended = true
	// The library's Close deletes the previous snapshot. It syncs the new files but not their directory
	// entries, so those must be synced first.
	err := syncDir(s.dir + unfinishedSuffix)
	if err == nil {
		err = s.newest.update(s.SnapshotSink.Close)
	}
	if err != nil {
		return errors.Join(err, s.discard())
	}
	if err := s.mark.recordSnapshot(s.index); err != nil {
		return err
	}
	meta, err := os.ReadFile(filepath.Join(s.dir, snapshotMeta))
	if err != nil {
		return err
	}
	return replaceFile(filepath.Join(s.dir, snapshotMetaCRC), binary.BigEndian.AppendUint32(nil, crc32.Checksum(meta, castagnoli)))
}

// Cancel implements [raft.SnapshotSink].
func (s *snapshotSink) Cancel() error {
	if s.ended {
		return nil
	}
	s.ended = true
	// On a full disk the library fails to flush, and returns without removing the files.
	_ = s.SnapshotSink.Cancel()
	return s.discard()
}

// discard removes an incomplete snapshot. It truncates the state file first, because the library may still
// have it open, and unlinking an open file frees no space.
func (s *snapshotSink) discard() error {
	unfinished := s.dir + unfinishedSuffix
	err := os.Truncate(filepath.Join(unfinished, snapshotState), 0)
	if errors.Is(err, os.ErrNotExist) {
		err = nil
	}
	return errors.Join(err, os.RemoveAll(unfinished))
}

// inspectSnapshots returns ErrCorruptDir if any snapshot's metadata is corrupt.
func inspectSnapshots(dir string) error {
	_, err := readSnapshots(dir)
	return err
}

// newestSnapshot returns the index of the newest snapshot, or 0 if there is none or they cannot be read.
func (d Dir) newestSnapshot() (index uint64) {
	list, _ := readSnapshots(d.dir) // Inspect has already reported any error
	for _, s := range list {
		index = max(index, s.Index)
	}
	return index
}

func readSnapshots(dir string) (list []raft.SnapshotMeta, err error) {
	names, err := os.ReadDir(filepath.Join(dir, snapshotDir))
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	for _, name := range names {
		if !name.IsDir() || strings.HasSuffix(name.Name(), unfinishedSuffix) {
			continue
		}
		s, err := readSnapshot(filepath.Join(dir, snapshotDir, name.Name()))
		if errors.Is(err, os.ErrNotExist) {
			continue // the snapshot was being deleted
		}
		if err != nil {
			return nil, err
		}
		list = append(list, s)
	}
	return list, nil
}

// readSnapshot reads a snapshot's metadata. It verifies it against the checksum, if there is one, and against
// the directory's name, which contains the term and index.
func readSnapshot(dir string) (s raft.SnapshotMeta, err error) {
	path := filepath.Join(dir, snapshotMeta)
	raw, err := os.ReadFile(path)
	if err != nil {
		return s, err
	}
	sum, err := os.ReadFile(filepath.Join(dir, snapshotMetaCRC))
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return s, err
	}
	if err == nil && (len(sum) != crc32.Size || binary.BigEndian.Uint32(sum) != crc32.Checksum(raw, castagnoli)) {
		return s, fmt.Errorf("%w: %s: checksum mismatch", ErrCorruptDir, path)
	}
	if err := json.Unmarshal(raw, &s); err != nil {
		return s, fmt.Errorf("%w: %s: %w", ErrCorruptDir, path, err)
	}
	if name := filepath.Base(dir); s.ID != name || !strings.HasPrefix(name, fmt.Sprintf("%d-%d-", s.Term, s.Index)) {
		return s, fmt.Errorf("%w: %s does not belong to snapshot %s", ErrCorruptDir, path, name)
	}
	return s, nil
}
