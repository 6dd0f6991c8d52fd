package storage

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"github.com/google/renameio/v2"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

const (
	// IdentityFile is the file that [Store.PutIdentity] writes.
	IdentityFile = "node.json"
	// HistoryDir belongs to the state machine. This package only moves it during a rebuild.
	HistoryDir = "history"
)

// Contents is what [Dir.Inspect] found in a data directory.
type Contents struct {
	Identity []byte // the last value passed to PutIdentity, or nil
	Used     bool   // the log or the stable store is not empty
	// RolledBack wraps [ErrCorruptDir] if the log or the vote is intact but older than it once was.
	// No node may start with it, but a recovery can use it.
	RolledBack error
}

// logSummary is the result of inspecting a log store.
type logSummary struct {
	used bool // it has an entry, a term or a vote
	progress
}

// Store is an open [Dir]. A write returns nil only once the data is durable. After an error the data may or
// may not have been written, and the caller must not write again.
type Store interface {
	raft.LogStore
	raft.StableStore
	Snapshots() raft.SnapshotStore
	// PutIdentity replaces the identity atomically.
	PutIdentity([]byte) error
	// Close lets another process open the storage.
	Close() error
}

// LogStore selects the store for a node's log, term and vote. The zero value keeps the store that the
// directory already uses, and selects BoltDB for an empty directory.
type LogStore string

const (
	// BoltDB is one bbolt file.
	BoltDB LogStore = "boltdb"
	// WAL is a directory of append-only segment files and a small bbolt metadata file. Opening a directory
	// with it migrates an existing BoltDB log, which cannot be reversed.
	WAL LogStore = "wal"
)

// Dir is a data directory. It holds no resources, and one process at a time can open it.
type Dir struct {
	dir  string
	kind LogStore    // may be zero
	fs   *fileSystem // nil means osFileSystem
	// segment overrides segmentSize in tests.
	segment int
}

// NewDir returns the data directory at path, which need not exist yet. kind may be zero.
func NewDir(path string, kind LogStore) Dir { return Dir{dir: path, kind: kind} }

// LogStore returns the log store that Open would use.
func (d Dir) LogStore() (LogStore, error) {
	state, err := d.readLogState()
	return d.effectiveLogStore(state), err
}

// String returns the directory's path.
func (d Dir) String() string { return d.dir }

// Inspect reads and verifies what an earlier process left, and changes nothing. Its errors wrap
// [ErrCorruptDir], [ErrDirInUse], [ErrLogStore] or [ErrUnfinishedRebuild] where they apply.
func (d Dir) Inspect() (Contents, error) {
	if err := errors.Join(checkNotLocked(d.dir), checkNoRebuild(d.dir)); err != nil {
		return Contents{}, err
	}
	raw, err := os.ReadFile(filepath.Join(d.dir, IdentityFile))
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return Contents{}, err
	}
	if err := inspectSnapshots(d.dir); err != nil {
		return Contents{Identity: raw}, err
	}
	if raw == nil && exists(d.path(HistoryDir)) {
		// Another cluster's records must not become this node's.
		return Contents{}, fmt.Errorf("%w: %s has a transaction history but no %s; use an empty directory for a new node", ErrCorruptDir, d.dir, IdentityFile)
	}
	log, err := d.inspectLog()
	found := Contents{Identity: raw, Used: log.used}
	if err == nil && raw != nil {
		found.RolledBack = d.checkWatermark(log.progress)
	}
	return found, err
}

// inspectLog verifies the active log, whichever store it is in.
func (d Dir) inspectLog() (found logSummary, err error) {
	state, err := d.readLogState()
	if err == nil {
		err = d.checkLogStore(state)
	}
	if err != nil {
		return found, err
	}
	switch state {
	case stateBolt:
		found, missing, err := inspectBolt(d.path(boltFile))
		if err != nil || missing <= d.newestSnapshot() {
			return found, err
		}
		return found, fmt.Errorf("%w: %s is missing entry %d, and no snapshot covers it", ErrCorruptDir, d.path(boltFile), missing)
	case stateMigrating:
		return inspectWAL(d.path(walNew))
	case stateWAL:
		return inspectWAL(d.path(walDir))
	default:
		return found, nil
	}
}

// Open locks the directory and opens it for writing. It creates a missing directory and migrates
// the log if needed. Call it only after Inspect has succeeded.
func (d Dir) Open(log hclog.Logger) (_ Store, err error) {
	if err := d.makeDir(); err != nil {
		return nil, fmt.Errorf("data directory: %w", err)
	}
	lock, err := lockDir(d.dir)
	if err != nil {
		return nil, err
	}
	o := &dirStore{dir: d.dir, lock: lock}
	defer func() {
		if err != nil {
			err = errors.Join(err, o.Close())
		}
	}()
	if o.identity, err = os.ReadFile(d.path(IdentityFile)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	if o.snapshots, err = openSnapshots(d.dir, log); err != nil {
		return nil, fmt.Errorf("snapshots: %w", err)
	}
	o.raftStore, err = d.openLog(o.snapshots, log)
	if err != nil {
		return nil, err
	}
	_ = os.Remove(d.path(undecidedFile)) // it does no harm if it stays
	if o.mark, err = d.openWatermark(o.raftStore); err != nil {
		return nil, fmt.Errorf("watermark: %w", err)
	}
	o.snapshots.mark = o.mark
	return o, nil
}

// Erase deletes a node's data, and keeps all other files. The identity goes last, so that the directory does not
// look unused after a crash.
func (d Dir) Erase() error {
	lock, err := lockDir(d.dir)
	if err != nil {
		return err
	}
	defer lock.Close()
	for _, name := range slices.Backward(nodeFiles) {
		if err := errors.Join(os.RemoveAll(d.path(name)), syncDir(d.dir)); err != nil {
			return err
		}
	}
	return nil
}

// IsWAL reports whether s uses the WAL, which deletes any number of old entries with one metadata write.
func IsWAL(s Store) bool {
	o, ok := s.(*dirStore)
	if ok {
		_, ok = o.raftStore.(*walStore)
	}
	return ok
}

// raftStore is the interface that boltStore and walStore share.
type raftStore interface {
	raft.LogStore
	raft.StableStore
	Close() error
}

// dirStore is the [Store] of a locked directory. Its methods in watermark.go keep the watermark current.
type dirStore struct {
	raftStore
	dir       string
	lock      *os.File
	snapshots snapshotFiles
	mark      *watermark

	identityMu sync.Mutex
	identity   []byte // guarded by identityMu: what IdentityFile should contain, or nil

	applied *os.File // nil until WriteRecord first writes AppliedRecord
}

// Snapshots implements [Store].
func (o *dirStore) Snapshots() raft.SnapshotStore { return o.snapshots }

// Close implements [Store].
func (o *dirStore) Close() error {
	var err error
	if o.raftStore != nil {
		err = o.raftStore.Close()
	}
	return errors.Join(err, o.mark.close(), o.closeRecords(), o.lock.Close())
}

// PutIdentity implements [Store].
func (o *dirStore) PutIdentity(raw []byte) error {
	o.identityMu.Lock()
	defer o.identityMu.Unlock()
	if err := replaceFile(filepath.Join(o.dir, IdentityFile), raw); err != nil {
		return err
	}
	o.identity = slices.Clone(raw)
	return nil
}

// replaceFile replaces a file atomically and durably.
func replaceFile(path string, data []byte) error {
	dir := filepath.Dir(path)
	err := renameio.WriteFile(path, data, 0o600, renameio.WithTempDir(dir))
	if err == nil {
		err = syncDir(dir) // renameio syncs only the file.
	}
	if err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	return nil
}

func writeSynced(path string, data []byte) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	return errors.Join(err, f.Sync(), f.Close())
}

// syncDir makes a directory's entries durable.
func syncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}
