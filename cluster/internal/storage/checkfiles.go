package storage

import (
	"bytes"
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/fsm/support/filewatch"
)

// CheckFiles returns an error if the log, the identity or the newest snapshot is no longer in the directory as
// this process left it. It may be called concurrently with all other methods.
func (o *dirStore) CheckFiles() error {
	return cmp.Or(o.checkLogFiles(), o.checkIdentity(), o.snapshots.newest.check())
}

func (o *dirStore) checkLogFiles() error {
	if w, ok := o.raftStore.(*walStore); ok {
		return w.meta.segments.watched.Check()
	}
	return o.raftStore.(*boltStore).watched.Check()
}

func (o *dirStore) checkIdentity() error {
	o.identityMu.Lock()
	defer o.identityMu.Unlock()
	if o.identity == nil {
		return nil
	}
	path := filepath.Join(o.dir, IdentityFile)
	raw, err := os.ReadFile(path)
	if err == nil && !bytes.Equal(raw, o.identity) {
		return fmt.Errorf("%s was changed", path)
	}
	return filewatch.Explain(path, err)
}

// expectedSnapshot remembers the snapshot from which the node would restart.
type expectedSnapshot struct {
	// Set once by openSnapshots.
	store *raft.FileSnapshotStore
	dir   string

	mu   sync.Mutex
	meta *raft.SnapshotMeta // guarded by mu; nil if there has never been a snapshot
}

// update runs change, which may add and delete snapshots, and then expects the newest one.
func (e *expectedSnapshot) update(change func() error) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	err := change()
	if list, _ := e.store.List(); len(list) > 0 { // Otherwise check reports what happened to the previous one.
		e.meta = list[0]
	}
	return err
}

func (e *expectedSnapshot) check() error {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.meta == nil {
		return nil
	}
	dir := filepath.Join(e.dir, e.meta.ID)
	if _, err := readSnapshot(dir); err != nil {
		return filewatch.Explain(filepath.Join(dir, snapshotMeta), err)
	}
	path := filepath.Join(dir, snapshotState)
	info, err := os.Stat(path)
	if err == nil && info.Size() != e.meta.Size {
		return fmt.Errorf("%s has %d bytes, expected %d", path, info.Size(), e.meta.Size)
	}
	return filewatch.Explain(path, err)
}
