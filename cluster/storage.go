package cluster

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// Storage is where a node keeps what must outlive its process. Other log stores go here,
// and tests crash, wipe and break disks here. One process at a time holds it open.
type Storage interface {
	// Sync makes everything that Inspect and Open will read durable. A process that was killed
	// inside a write leaves data that can be read and that a power cut would still lose. Call
	// Sync first, so that the node never acknowledges or builds on such data. Its error wraps
	// [ErrDirInUse] if another process has the storage open.
	Sync() error
	// Inspect reads what an earlier process left, and changes nothing. Its errors wrap
	// [ErrCorruptDir] or [ErrDirInUse] where they apply.
	Inspect() (Contents, error)
	// Open opens it for writing, and creates it on first use. Call it only after Inspect
	// has found no fault.
	Open(hclog.Logger) (Store, error)
	// String names the place in errors, for people.
	String() string
}

// Contents is what an earlier process left.
type Contents struct {
	Identity []byte // what PutIdentity was given last, nil where it never was
	Used     bool   // the log or the stable store holds something
}

// Store is an open [Storage]. A method that writes returns nil once the data survives a
// power loss. After an error the data may or may not be there, and the node does not write
// again.
type Store interface {
	raft.LogStore
	raft.StableStore
	Snapshots() raft.SnapshotStore
	// PutIdentity replaces the identity as a whole: a crash leaves the old one or
	// the new one.
	PutIdentity([]byte) error
	// Close lets another process open the storage.
	Close() error
}

// LogStore is what holds a node's log, term and vote, in its directory. The zero value stands
// for what is there, and for WAL in an empty directory.
type LogStore string

const (
	// BoltDB is one bbolt file.
	BoltDB LogStore = "boltdb"
	// WAL is a directory of files that are only appended to, with a small bbolt file. When
	// it is opened, a bbolt log in the directory is moved to it, and there is no way back.
	WAL LogStore = "wal"
)

// files is the [Storage] in a directory: node.json, the log with the vote, and a
// directory a snapshot.
type files struct {
	dir string
	log LogStore    // may be zero
	fs  *fileSystem // nil: the machine's
	// segment is the size at which a file of the wal ends; zero is segmentSize.
	segment int
}

func (f files) String() string { return f.dir }

// Inspect implements [Storage].
func (f files) Inspect() (Contents, error) {
	if err := errors.Join(checkNotLocked(f.dir), checkNoRebuild(f.dir)); err != nil {
		return Contents{}, err
	}
	raw, err := os.ReadFile(filepath.Join(f.dir, identityFile))
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return Contents{}, err
	}
	if err := inspectSnapshots(f.dir); err != nil {
		return Contents{}, err
	}
	if raw == nil && exists(f.path(HistoryDir)) {
		// Another cluster's records must not become this node's.
		return Contents{}, fmt.Errorf("%w: %s has a transaction history but no %s; use an empty directory for a new node", ErrCorruptDir, f.dir, identityFile)
	}
	used, err := f.inspectLog()
	return Contents{Identity: raw, Used: used}, err
}

// inspectLog reads the log that is in force, whichever it is.
func (f files) inspectLog() (used bool, err error) {
	is, err := f.currentLog()
	if err == nil {
		err = f.mayRead(is)
	}
	if err != nil {
		return false, err
	}
	switch is {
	case holdsBolt:
		used, missing, err := inspectBolt(f.path(boltFile))
		if err != nil || missing <= f.newestSnapshot() {
			return used, err
		}
		return false, fmt.Errorf("%w: %s lacks entry %d, and no snapshot has it", ErrCorruptDir, f.path(boltFile), missing)
	case holdsMoved:
		return inspectWAL(f.path(walNew))
	case holdsWAL:
		return inspectWAL(f.path(walDir))
	default:
		return false, nil
	}
}

// Open implements [Storage].
func (f files) Open(log hclog.Logger) (_ Store, err error) {
	if err := f.makeDir(); err != nil {
		return nil, fmt.Errorf("data directory: %w", err)
	}
	lock, err := lockDir(f.dir)
	if err != nil {
		return nil, err
	}
	o := &openFiles{dir: f.dir, lock: lock}
	defer func() {
		if err != nil {
			err = errors.Join(err, o.Close())
		}
	}()
	if o.snapshots, err = openSnapshots(f.dir, log); err != nil {
		return nil, fmt.Errorf("snapshots: %w", err)
	}
	o.logAndVote, err = f.openLog(o.snapshots, log)
	if err != nil {
		return nil, err
	}
	return o, nil
}

// isWAL reports whether a store's log is a wal, which is cut by noting where it begins.
func isWAL(s Store) bool {
	o, ok := s.(*openFiles)
	if ok {
		_, ok = o.logAndVote.(*walStore)
	}
	return ok
}

// logAndVote is what a log store is to a node.
type logAndVote interface {
	stores
	Close() error
}

// openFiles is the directory while this process holds it.
type openFiles struct {
	logAndVote
	dir       string
	lock      *os.File
	snapshots snapshotFiles
}

// Snapshots implements [Store].
func (o *openFiles) Snapshots() raft.SnapshotStore { return o.snapshots }

// Close implements [Store].
func (o *openFiles) Close() error {
	var err error
	if o.logAndVote != nil {
		err = o.logAndVote.Close()
	}
	return errors.Join(err, o.lock.Close())
}

// PutIdentity implements [Store].
func (o *openFiles) PutIdentity(raw []byte) error {
	return replaceFile(filepath.Join(o.dir, identityFile), raw)
}

// replaceFile writes a file as a whole: a crash leaves the old one or the new one.
func replaceFile(path string, data []byte) error {
	err := writeSynced(path+".new", data)
	if err == nil {
		err = errors.Join(os.Rename(path+".new", path), syncDir(filepath.Dir(path)))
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

// syncDir makes the names in a directory durable.
func syncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}
