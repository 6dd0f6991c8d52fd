package storage

// This file simulates a crash at any file system call, after which all, some or none of the unsynced changes
// are lost.

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"github.com/hashicorp/raft-wal/types"

	"github.com/decree-tx/decree/participants/participanttest/tier"
)

var errCrashed = errors.New("the machine has crashed")

// loss selects which unsynced changes a crash loses.
type loss int

const (
	loseNothing loss = iota // only the process died
	loseAll
	loseSome
)

// crashFS crashes at a chosen call. Unless that call is a sync, it takes effect first, but is not durable.
type crashFS struct {
	t       *testing.T
	at      int // the call that crashes; 0 for none
	calls   int
	crashed bool
	trash   string

	mu      sync.Mutex // the WAL rotates segments on a background goroutine
	pending []change   // guarded by mu: not synced, oldest first
}

// change is an unsynced change to a file or directory.
type change struct {
	in     string // the file or directory whose sync makes the change durable
	sector bool   // a sector write, which can be lost independently of other changes
	undo   func() error
}

// crashPoints returns the first call to crash in and the distance to the next. Before the tier
// verify it is every eighth call.
func crashPoints() (first, step int) {
	return 1, tier.Size(8, 8, 1)
}

func newCrashFS(t *testing.T, at int) *crashFS {
	return &crashFS{t: t, at: at, trash: filepath.Join(memoryDir(t), "trash")}
}

// memoryDir returns a temporary directory, in memory if possible. crashFS decides what is durable, so real
// syncs would only cost time.
func memoryDir(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp(memoryRoot(), "decree-test-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	return dir
}

// call counts a call, runs it with mu held, and crashes if it is the chosen one.
func (d *crashFS) call(do func() error) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.crashed {
		return errCrashed
	}
	d.calls++
	err := do()
	if d.calls == d.at {
		d.crashed = true
		return errCrashed
	}
	return err
}

func (d *crashFS) system() *fileSystem {
	return &fileSystem{
		mkdir: func(path string) error {
			return d.call(func() error {
				d.recordDirChange(path, func() error { return os.RemoveAll(path) })
				return os.Mkdir(path, 0o700)
			})
		},
		rename: func(from, to string) error {
			return d.call(func() error {
				d.recordDirChange(from, func() error { return os.Rename(to, from) })
				return os.Rename(from, to)
			})
		},
		remove: func(path string) error {
			return d.call(func() error {
				if _, err := os.Lstat(path); errors.Is(err, os.ErrNotExist) {
					return nil
				}
				to := filepath.Join(d.trash, fmt.Sprint(d.calls))
				if err := os.MkdirAll(d.trash, 0o700); err != nil {
					return err
				}
				d.recordDirChange(path, func() error { return os.Rename(to, path) })
				return os.Rename(path, to)
			})
		},
		syncDir:   d.sync,
		syncFile:  d.sync,
		dropCache: func(string) error { return nil },
		create: func(path string, size int64) error {
			return d.call(func() error {
				d.recordDirChange(path, func() error { return os.Remove(path) })
				return os.WriteFile(path, make([]byte, size/256), 0o600) // smaller, to save time
			})
		},
		file: func(f *os.File) types.WritableFile { return &crashFile{File: f, fsys: d} },
	}
}

// recordDirChange records an unsynced change to the directory that contains path. mu must be held.
func (d *crashFS) recordDirChange(path string, undo func() error) {
	d.pending = append(d.pending, change{in: filepath.Dir(path), undo: undo})
}

// sync makes the pending changes to a file or directory durable, unless the call crashes.
func (d *crashFS) sync(what string) error {
	err := d.call(func() error { return nil })
	if err != nil {
		return err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	kept := d.pending[:0]
	for _, c := range d.pending {
		if c.in != what {
			kept = append(kept, c)
		}
	}
	d.pending = kept
	return nil
}

// restart lets a new process use the file system after the last one was killed. Changes that
// were not synced stay readable, and a later crash can still undo them.
func (d *crashFS) restart() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.at, d.crashed = 0, false
}

// unsynced returns the changes that a crash could lose.
func (d *crashFS) unsynced() []change {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Clone(d.pending)
}

// crash undoes unsynced changes. As on a journaling file system, a directory change survives only if all
// earlier ones do.
func (d *crashFS) crash(l loss, rng *rand.Rand) {
	d.t.Helper()
	d.mu.Lock()
	defer d.mu.Unlock()
	from := map[loss]int{loseNothing: len(d.pending)}[l]
	if l == loseSome {
		from = rng.IntN(len(d.pending) + 1)
	}
	for i := len(d.pending) - 1; i >= 0; i-- {
		c := d.pending[i]
		lost := i >= from
		if c.sector && l == loseSome {
			lost = rng.IntN(2) == 0
		}
		if !lost {
			continue
		}
		if err := c.undo(); err != nil && !errors.Is(err, os.ErrNotExist) {
			d.t.Fatal(err)
		}
	}
	d.pending = nil
}

// crashFile is a segment file on a crashFS.
type crashFile struct {
	*os.File
	fsys *crashFS
}

func (f *crashFile) WriteAt(p []byte, at int64) (int, error) {
	err := f.fsys.call(func() error {
		for from := at; from < at+int64(len(p)); from = (from/sectorSize + 1) * sectorSize {
			to := min(at+int64(len(p)), (from/sectorSize+1)*sectorSize)
			old := make([]byte, to-from)
			f.ReadAt(old, from) // past the end of the file, old stays zero
			path := f.Name()
			f.fsys.pending = append(f.fsys.pending, change{in: path, sector: true, undo: func() error {
				again, err := os.OpenFile(path, os.O_RDWR, 0)
				if err != nil {
					return err
				}
				_, err = again.WriteAt(old, from)
				return errors.Join(err, again.Close())
			}})
		}
		_, err := f.File.WriteAt(p, at)
		return err
	})
	if err != nil {
		return 0, err
	}
	return len(p), nil
}

func (f *crashFile) Sync() error { return f.fsys.sync(f.Name()) }

// memoryRoot returns /dev/shm if it exists, and otherwise "" for the default temporary directory.
func memoryRoot() string {
	const shared = "/dev/shm"
	if _, err := os.Stat(shared); err != nil {
		return ""
	}
	return shared
}
